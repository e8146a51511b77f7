"""Runs the transcripts against `Outbound`. `workers/test/link/transcripts.test.mjs` describes their format."""

import json
import math
import time
from pathlib import Path

import pytest

from flotilla_worker.calls.handler_runs import Run, run_context
from flotilla_worker.calls.outbound import Outbound
from flotilla_worker.link import payload
from flotilla_worker.link.outbox import Outbox
from flotilla_worker.settings import log
from flotilla_worker.sockets.life import Cause, Life, Origin

TRANSCRIPTS = json.loads((Path(__file__).parents[2] / "test/link/transcripts.json").read_text())
CALLS = {
    "emit": "effect",
    "send": "effect",
    "join": "effect",
    "leave": "removal",
    "sockets_leave": "removal",
    "disconnect": "removal",
}


def assert_contain(texts, parts):
    assert len(texts) == len(parts), texts
    assert all(part in text for text, part in zip(texts, parts, strict=True)), texts


class Player:
    def __init__(self):
        self.outbound = Outbound(True, log)
        self.link = None
        self.sockets = {}
        self.runs = {}
        self.done = 0

    def take_frames(self):
        messages = self.link.take_messages(self.done) if self.link else []
        self.done = 0
        frames, words = [], []
        for item in [item for message, _size in messages for item in json.loads(message[0])[1:]]:
            words += [item] if isinstance(item, int) else item[:-1] or item
            if isinstance(item, list):
                frames.append(" ".join(",".join(word) if isinstance(word, list) else str(word) for word in words))
                words = []
        return frames

    def call(self, name, step):
        number = step.get("socket")
        if number and number not in self.sockets:
            self.sockets[number] = payload.SocketRef(self.link, number, ("/", f"s{number}", "claim"), True, False)
        text = payload.to_json(
            [name, *([number] if number else []), step[name], "x" * step.get("mebibytes", 0) * 2**20]
        )
        kind = getattr(payload, step.get("kind", CALLS[name]).upper())
        run_context.set(self.runs.get(step.get("run")))
        self.outbound.send(payload.Payload(text, (), kind, self.sockets.get(number)), step.get("immediate", False))

    def state(self, effect, cause, step):
        """Ends a recoverable socket, and returns its state for an effect."""
        ref = payload.SocketRef(self.link, 1, ("/", "s1", "claim"), True, False, has_recovery=True)
        life = Life(ref, Origin.NEW, is_placed=False)
        life.open()
        life.is_in_connection_handler = step.get("interrupted", False)
        life.running_handlers += ["work"] * step.get("busy", False)
        life.end(Cause[cause])
        life.finish()
        self.outbound.overdue_at = time.monotonic() + 600 if step.get("stopping") else math.inf
        return life.state(effect)

    def play(self, step):
        outbound = self.outbound
        match next(iter(step.items())):
            case name, _ if name in CALLS:
                self.call(name, step)
            case "hello", fields:
                assert outbound.next_hello().items() >= fields.items()
            case "welcome", welcome:
                self.link = Outbox(2**30, wake=lambda: None, outbound=outbound, calling_job=lambda: 0)
                outbound.begin_link(welcome, self.link)
            case "settled", sequence:
                outbound.acknowledge(sequence)
            case "begin", name:
                self.runs[name] = Run(step.get("local", False), 0, is_running=True)
                outbound.follow(self.runs[name])
            case "return", name:
                self.runs[name].is_running = False
            case "done", _:
                self.done = 1
            case "fenced", _:
                outbound.fence(step.get("passes done", False))
            case "lose link", _:
                self.link.close()
                outbound.fail_link()
            case "end socket", number:
                self.sockets[number].is_stale = True
            case "event", event:
                outbound.change_role(event)
            case "losses", parts:
                assert_contain(outbound.losses(), parts)
            case "state", [effect, cause, state]:
                assert self.state(effect, cause, step) == state, step
            case "decide", [*facts, decision]:
                assert outbound.decide(*facts) == decision, facts
            case _:
                pytest.fail(f"unknown step: {step}")


@pytest.mark.parametrize("name", TRANSCRIPTS)
def test_transcript(name, caplog):
    player = Player()
    for step in TRANSCRIPTS[name]:
        caplog.clear()
        player.play(step)
        assert player.take_frames() == step.get("frames", []), step
        assert_contain(caplog.messages, step.get("warnings", []))
        assert player.outbound.role == step.get("role", player.outbound.role), step
        assert player.outbound.dropped == step.get("dropped", player.outbound.dropped), step
