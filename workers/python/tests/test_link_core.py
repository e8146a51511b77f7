"""The size and the order of a link's turns, and the frame `move`."""

import json
from unittest.mock import Mock

import pytest

from flotilla_worker.calls.outbound import Outbound
from flotilla_worker.link.link_core import REPORT_SECONDS, RESTART_SECONDS, LinkCore, Node


class Link:
    """A core with a clock that only the handlers and the test advance."""

    def __init__(self, **welcome):
        self.now = 100.0
        self.receiver = Mock()
        host = Mock(is_stopping=False, submitted_jobs=0, open_receiver=self.open_receiver)
        node = Node("ws://a:6001/v1/workers", "127.0.0.1", {"max_message_bytes": 2**20, "settled": 0, **welcome})
        self.core = LinkCore(
            host, Mock(outbound=Outbound(True, Mock())), node, wake=lambda: None, clock=lambda: self.now
        )

    def open_receiver(self, _node, outbox):
        self.outbox = outbox
        return self.receiver

    def run_turn(self, handler_seconds=0.0):
        """Returns the number of frames in the turn."""
        self.receiver.reset_mock()
        self.core.begin_turn()
        size = self.receiver.receive.call_count
        self.now += size * handler_seconds
        self.core.end_turn()
        return size

    def run_burst(self, events, handler_seconds=0.0):
        """Returns the size of each turn."""
        self.core.receive([["event", 1]] * events)
        sizes = []
        while self.core.has_frames:
            sizes.append(self.run_turn(handler_seconds))
        return sizes


@pytest.fixture
def link():
    return Link()


def test_fast_turns_double_up_to_the_limit(link):
    assert link.run_burst(200) == [8, 16, 32, 64, 64, 16]


def test_turns_that_are_not_full_do_not_raise_the_limit(link):
    for _ in range(10):
        link.run_burst(7)
    assert link.run_burst(24) == [8, 16]


def test_slow_turn_shrinks_the_next_one_to_the_time_between_reports(link):
    assert link.run_burst(16, handler_seconds=0.3 * REPORT_SECONDS) == [8, 4, 4]
    assert link.core.turn_seconds == pytest.approx(1.2 * REPORT_SECONDS)


def test_very_slow_handlers_run_one_in_each_turn(link):
    assert link.run_burst(11, handler_seconds=10 * REPORT_SECONDS) == [8, 1, 1, 1]


def test_turns_grow_again_when_the_handlers_become_fast(link):
    link.run_burst(9, handler_seconds=10 * REPORT_SECONDS)
    assert link.run_burst(15) == [1, 2, 4, 8]


@pytest.mark.parametrize(("pause", "first_turn"), [(0.9 * RESTART_SECONDS, 64), (1.1 * RESTART_SECONDS, 8)])
def test_slow_start_begins_again_only_after_a_pause(link, pause, first_turn):
    link.run_burst(200)
    link.now += pause
    assert link.run_burst(200)[0] == first_turn


def test_single_events_do_not_delay_the_next_slow_start(link):
    link.run_burst(200)
    for _ in range(3):
        link.now += 0.4 * RESTART_SECONDS
        link.run_burst(1)
    assert link.run_burst(200)[0] == 8


@pytest.mark.parametrize("kind", ["connected", "disconnected"])
def test_turn_that_ends_early_does_not_raise_the_limit(link, kind):
    link.run_burst(8)
    link.core.receive([["event", 1], [kind, 1]])
    assert link.run_turn() == 1
    assert link.run_burst(100)[0] == 16


def turns_of(link, frames):
    """Yields the frames of each turn, and the number of frames that are done after it."""
    link.core.receive(frames)
    while link.core.has_frames:
        link.run_turn()
        sent = [frame for message in link.core.take_messages() for frame in json.loads(message[0])[1:]]
        done = sum(frame[1] for frame in sent if frame[0] == "done")
        yield [call.args[0] for call in link.receiver.receive.call_args_list], done


def test_handshakes_overtake_a_backlog_and_are_done_in_order(link):
    events = [["event", 1]] * 20
    requests = [["request", number, {}] for number in range(10)]
    assert list(turns_of(link, events + requests)) == [
        (requests[:8], 0),
        (requests[8:], 0),
        (events[:8], 8),
        (events[8:], 16),
        ([], 6),
    ]


def test_handshake_without_a_backlog_keeps_its_place(link):
    frames = [["event", 1], ["request", 1, {}], ["event", 1]]
    assert list(turns_of(link, frames)) == [(frames, 3)]


def test_slow_handshakes_run_one_in_each_turn(link):
    link.core.receive([["event", 1]] * 20 + [["request", number, {}] for number in range(11)])
    assert [link.run_turn(10 * REPORT_SECONDS) for _ in range(4)] == [8, 1, 1, 1]


def test_handshake_waits_until_a_standby_is_active():
    link = Link(placement="single")
    frames = [*[["connect", 1]] * 30, ["request", 1, {}]]
    assert [handled for handled, _ in turns_of(link, frames)][:2] == [frames[:8], frames[-1:]]


@pytest.mark.parametrize(("details", "is_return"), [([], False), (["preferred"], True), (["unknown"], False)])
def test_move_says_whether_it_is_a_return_to_the_preferred_node(link, details, is_return):
    assert link.core.receive([["move", "ticket", *details]]) == "ticket"
    assert link.core.is_return is is_return


def test_move_after_a_failed_return_may_go_to_any_node(link):
    link.core.receive([["move", "first", "preferred"]])
    link.core.stay()
    assert link.core.receive([["move", "second"]]) == "second"
    assert not link.core.is_return


def test_move_applies_the_recovery_window_of_the_new_node(link):
    welcome = {"max_message_bytes": 2**20, "arrival": "1", "recovery_window_ms": 5000}
    link.core.switch(Node("ws://b:6001/v1/workers", "127.0.0.1", welcome))
    assert link.outbox.recovery_seconds == 5
