"""The calls that a worker numbers, keeps and sends again, and their limits."""

import json
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from flotilla_worker.data.session import filtered
from flotilla_worker.link.connect_frame import Connect
from flotilla_worker.link.outbox import Outbox
from flotilla_worker.link.payload import DIRECT, emit_frame, encode_args, encode_frame
from flotilla_worker.settings import log
from flotilla_worker.standby.standby_emits import StandbyEmits

MIB = "x" * 2**20


class Process:
    def __init__(self):
        self.emits = StandbyEmits(log)
        self.calls = self.emits.calls
        self.link(settled=0)

    def link(self, settled, max_bytes=2**24):
        self.hello = self.calls.hello(is_move=False)
        self.outbox = Outbox(max_bytes, wake=lambda: None, calls=self.calls, calling_job=lambda: 0)
        self.outbox.resend(settled)
        self.emits.note_link({}, self.outbox)

    def relink(self, settled, **options):
        self.outbox.close()
        self.link(settled, **options)

    def emit(self, *args, flags=0, ask=0):
        self.emits.write(emit_frame("/", [], [], encode_args(args), flags, ask))

    def close_room(self, room):
        self.emits.write(encode_frame("sockets_leave", "/", [], [], [room]))

    def take(self):
        """Returns the numbers and frames for the node."""
        return [item for message, _size in self.outbox.take_messages(0) for item in json.loads(message[0])[1:]]

    def take_kinds(self):
        return [item if isinstance(item, int) else item[0] for item in self.take()]


def socket(stage=1, reconnects=False, **login):
    return Connect.read(["connect", 7, 1, "sid7", "/7", stage, {}, {}, [], {}, {}, login]).ref(reconnects)


@pytest.fixture
def process():
    return Process()


def test_unsettled_and_unsent_calls_precede_the_backlog(process):
    process.emit("settled")
    process.emit("sent")
    process.take()
    process.emit("unsent")
    process.outbox.close()
    process.emit("backlog")
    process.link(settled=1)
    items = process.take()
    assert items[::2] == [2, 3, 4]
    assert [frame[4] for frame in items[1::2]] == [["sent"], ["unsent"], ["backlog"]]
    assert (process.hello["link"], process.hello["sent"]) == (2, 3)


def test_repeated_call_names_its_socket_and_keeps_its_attachments(process):
    process.outbox.write(socket(claim="c").send_frame(encode_args([7, b"7"]), 0, 0))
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
        (socket().frame("set_session", {}, []), True),
        (socket().frame("accept"), False),
        (socket(stage=0).frame("join", ["a"]), False),
        (socket(stage=2, check="required").frame("join", ["a"]), False),
        (socket(stage=0).frame("disconnect", False), True),
        (socket(reconnects=True, recovery=True).data_frame("{}"), True),
        (socket(reconnects=True, recovery=True).data_frame(None), True),
        (socket(reconnects=True).data_frame("{}"), False),
        (socket(recovery=True).data_frame("{}"), False),
    ],
)
def test_only_replicated_calls_get_a_number(process, frame, is_kept):
    process.outbox.write(frame)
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


def test_healthy_link_has_no_limit(process, caplog):
    for _ in range(21):
        process.emit(MIB)
    assert process.take()[::2] == [*range(1, 22)]
    assert not process.emits.is_full
    assert not caplog.text


def test_backlog_shares_the_limit_and_has_a_reserve_for_removals(process, caplog):
    for _ in range(10):
        process.emit(MIB)
    process.outbox.close()
    for _ in range(10):
        process.emit(MIB)
    for _ in range(5):
        process.close_room(MIB)
    process.link(settled=0)
    assert process.take_kinds()[1::2] == ["emit"] * 16 + ["sockets_leave"] * 4
    assert process.outbox.dropped == 5
    assert [record.getMessage()[:6] for record in caplog.records] == ["16 MiB", "20 MiB"]


def test_fenced_link_numbers_only_removals_beyond_the_limit(process, caplog):
    process.calls.note_fenced()
    for _ in range(17):
        process.emit(MIB)
    process.emit()
    process.close_room("a")
    process.outbox.settle(0)
    process.emit()
    assert process.take_kinds()[30:] == [16, "emit", "emit", "emit", 17, "sockets_leave", 18, "emit"]
    assert caplog.text.count("16 MiB of calls") == 1


def test_forked_child_is_another_process_without_calls(process, monkeypatch, caplog):
    process.emit()
    process.calls.has_failed = True
    parent = process.hello["process"]
    monkeypatch.setattr(os, "getpid", lambda: -1)
    process.calls.note_stop()
    process.relink(settled=0)
    assert process.hello["process"] != parent
    assert (process.hello["link"], process.hello["sent"], process.take(), caplog.text) == (1, 0, [], "")
