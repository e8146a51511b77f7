"""The parts of `Outbound` that only Python has: frames, threads and forks. See also `test_transcripts.py`."""

import json
import os
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context

import pytest

from flotilla_socketio.sockets.socket import Socket, current
from flotilla_worker.calls.handler_runs import Run, run_context
from flotilla_worker.calls.outbound import Outbound
from flotilla_worker.data.session import filtered
from flotilla_worker.link.connect_frame import Connect
from flotilla_worker.link.outbox import Outbox
from flotilla_worker.link.payload import DIRECT, emit_frame, encode_args, encode_frame
from flotilla_worker.settings import log
from flotilla_worker.sockets.life import Cause, Life, Origin

MIB = "x" * 2**20


class Process:
    def __init__(self):
        self.outbound = Outbound(True, log)
        self.link(settled=0)

    def link(self, settled, max_bytes=2**24):
        self.hello = self.outbound.next_hello()
        self.outbox = Outbox(max_bytes, wake=lambda: None, outbound=self.outbound, calling_job=lambda: 0)
        self.outbound.begin_link({"settled": settled}, self.outbox)

    def relink(self, settled, **options):
        self.outbox.close()
        self.link(settled, **options)

    def emit(self, *args, flags=0, ask=0):
        self.outbound.send(emit_frame("/", [], [], encode_args(args), flags, ask))

    def take(self):
        """Returns the numbers and frames for the node."""
        return [item for message, _size in self.outbox.take_messages(0) for item in json.loads(message[0])[1:]]

    def take_kinds(self):
        return [item if isinstance(item, int) else item[0] for item in self.take()]


def socket(process, stage=1, reconnects=False, **login):
    connect = Connect.read(["connect", 7, 1, "sid7", "/7", stage, {}, {}, [], {}, {}, login])
    return connect.ref(process.outbox, reconnects)


@pytest.fixture
def process():
    return Process()


def test_repeated_call_names_its_socket_and_keeps_its_attachments(process):
    process.outbox.write(socket(process, claim="c").send_frame(encode_args([7, b"7"]), 0, 0))
    for _ in range(2):
        process.relink(settled=0)
    [([text, attachment], _size)] = process.outbox.take_messages(0)
    assert json.loads(text) == [1, 1, ["send", ["/7", "sid7", "c"], [7, {"_placeholder": True, "num": 0}], 1, 0, 0]]
    assert attachment == b"7"


@pytest.mark.parametrize(
    ("frame", "is_kept"),
    [
        (emit_frame("/", [], [], encode_args([]), flags=8), True),
        (emit_frame("/", [], [], encode_args([]), flags=4), False),
        (emit_frame("/", [], [], encode_args([]), flags=DIRECT), False),
        (emit_frame("/", [], [], encode_args([]), flags=0, ask=1), False),
        (filtered(encode_frame("sockets_join", "/", [], [], ["a"]), {"team": 1}), True),
        (filtered(encode_frame("fetch", "/", [], [], 1), {"team": 1}), False),
    ],
)
def test_only_replicated_broadcasts_get_a_number(process, frame, is_kept):
    process.outbound.send(frame)
    assert process.take()[:-1] == [1] * is_kept


@pytest.mark.parametrize(
    ("connect", "make_frame", "is_kept"),
    [
        ({}, lambda ref: ref.frame("set_session", {}, []), True),
        ({}, lambda ref: ref.frame("accept"), False),
        ({"stage": 0}, lambda ref: ref.frame("join", ["a"]), False),
        ({"stage": 2, "check": "required"}, lambda ref: ref.frame("join", ["a"]), False),
        ({"stage": 0}, lambda ref: ref.frame("disconnect", False), True),
        ({"reconnects": True, "recovery": True}, lambda ref: ref.data_frame("{}"), True),
        ({"reconnects": True, "recovery": True}, lambda ref: ref.data_frame(None), True),
        ({"reconnects": True}, lambda ref: ref.data_frame("{}"), False),
        ({"recovery": True}, lambda ref: ref.data_frame("{}"), False),
    ],
)
def test_only_replicated_calls_for_a_socket_get_a_number(process, connect, make_frame, is_kept):
    process.outbox.write(make_frame(socket(process, **connect)))
    assert process.take()[:-1] == [1] * is_kept


def test_numbers_of_several_threads_are_in_the_order_of_the_wire(process):
    with ThreadPoolExecutor(4) as pool:
        for _ in range(4):
            pool.submit(lambda: [process.emit("tick") for _ in range(2000)])
        items = process.take()
    assert (items + process.take())[::2] == [*range(1, 8001)]


def test_numbers_count_for_the_size_of_a_message(process):
    process.relink(settled=0, max_bytes=200)
    for _ in range(100):
        process.emit()
    assert max(len(message[0]) for message, _size in process.outbox.take_messages(0)) <= 200


def test_call_that_exceeds_the_limit_of_the_next_node_is_dropped(process, caplog):
    process.emit(MIB)
    process.emit("small")
    process.relink(settled=0, max_bytes=1000)
    assert process.take_kinds() == [2, "emit"]
    assert "too large" in caplog.text


def test_forked_child_is_another_process_without_calls(process, monkeypatch, caplog):
    process.emit()
    process.outbound.fail_link()
    parent = process.hello["process"]
    monkeypatch.setattr(os, "getpid", lambda: -1)
    process.outbound.note_stop()
    process.relink(settled=0)
    assert process.hello["process"] != parent
    assert (process.hello["link"], process.hello["sent"], process.take(), caplog.text) == (1, 0, [], "")


@pytest.mark.parametrize("has_ended", [False, True])
def test_write_on_a_closed_link_is_resent_unless_its_socket_has_ended_for_good(process, has_ended):
    life = Life(socket(process), Origin.UNSERVED, is_placed=False)
    process.outbox.close()
    if has_ended:
        life.end(Cause.LINK_LOST)
    process.outbox.write(life.ref.frame("set_session", {"role": "guest"}, []))
    process.link(settled=0)
    assert process.take_kinds() == ([] if has_ended else [1, "set_session"])


def test_repeated_handler_drops_only_the_session_writes_of_its_own_socket(process):
    connect = Connect.read(["connect", 7, 1, "sid7", "/", 1, {}, {"id": "c1"}, [], {}, {}, {}])
    own, other = (Socket(process.outbox, connect, frozenset(["role"]), [], False, False) for _ in range(2))
    own.session["role"], other.session["role"] = "own", "other"

    def flush():
        run_context.set(Run(False, 0, is_running=True, is_repeated=True))
        current.set(own)
        own.share_session()
        other.share_session()

    Context().run(flush)
    assert process.take() == [1, ["set_session", 7, {"role": "other"}, []]]
