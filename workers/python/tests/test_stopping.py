"""The sockets that `disconnect_sockets` reaches while a worker stops."""

import asyncio
import json
from unittest.mock import Mock

import pytest

from flotilla_worker import Worker
from flotilla_worker.link.link_core import Node
from flotilla_worker.link.outbox import Outbox

WELCOME = {"node": "a", "settled": 0}
SOCKETS = [(1, "/", []), (2, "/", ["staff"]), (3, "/chat", [])]


class LinkedWorker:
    """Has the connected `SOCKETS`."""

    def __init__(self):
        self.worker = Worker()
        self.worker.on("say", namespace="/chat")(print)
        self.worker._nodes = Mock()
        self.outbox = Outbox(2**20, wake=lambda: None, outbound=self.worker._outbound, calling_job=Mock())
        self.worker._outbound.begin_link(WELCOME, self.outbox)
        self.dispatcher = self.worker._open(Node("ws://a:6001/v1/workers", "127.0.0.1", WELCOME), self.outbox)
        asyncio.run(self.connect())

    async def connect(self):
        for number, namespace, rooms in SOCKETS:
            login = {"check": None, "session": f"t{number}"}
            self.dispatcher.receive(
                ["connect", number, number, f"s{number}", namespace, 1, {}, {}, rooms, {}, {}, login]
            )
        await asyncio.gather(*self.worker._uplink._tasks)
        self.outbox.take_messages(0)

    def disconnect(self, **options):
        """Returns the frames for the node, without their sequence numbers."""
        self.worker.disconnect_sockets(**options)
        items = [item for message, _size in self.outbox.take_messages(0) for item in json.loads(message[0])[1:]]
        return [item for item in items if isinstance(item, list)]


@pytest.fixture
def stopping():
    linked = LinkedWorker()
    linked.worker.stop()
    return linked


def test_running_worker_disconnects_the_whole_namespace(caplog):
    assert LinkedWorker().disconnect() == [["sockets_disconnect", "/", [], [], False]]
    assert "is stopping" not in caplog.text


@pytest.mark.parametrize(
    ("options", "frames"),
    [
        ({}, [["disconnect", 1, False], ["disconnect", 2, False]]),
        ({"skip": "staff"}, [["disconnect", 1, False]]),
        ({"skip": "s1"}, [["disconnect", 2, False]]),
        ({"namespace": "/chat", "close": True}, [["disconnect", 3, True]]),
    ],
)
def test_stopping_worker_disconnects_only_its_own_sockets(stopping, options, frames):
    assert stopping.disconnect(**options) == frames


def test_released_sockets_are_spared_while_handlers_still_run(stopping):
    stopping.dispatcher.note_release(is_stopping=True)
    assert stopping.disconnect() == []


def test_stopping_worker_warns_once(stopping, caplog):
    stopping.disconnect()
    stopping.disconnect()
    assert caplog.text.count("is stopping") == 1


def test_room_or_filter_still_reaches_the_cluster(stopping, caplog):
    assert stopping.disconnect(to="staff") == [["sockets_disconnect", "/", ["staff"], [], False]]
    assert stopping.disconnect(session={"team": 7}) == [
        ["where", {"team": 7}, "sockets_disconnect", "/", [], [], False]
    ]
    assert "is stopping" not in caplog.text
