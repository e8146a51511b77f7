"""The frames that a socket sends when a value in `socket.data` is not JSON."""

import contextlib
import json
from unittest.mock import Mock

import pytest

from flotilla_worker.calls.outbound import Outbound
from flotilla_worker.link.connect_frame import Connect
from flotilla_worker.link.outbox import Outbox
from flotilla_worker.sockets.socket import LinkParts, Socket

NOT_JSON = object()
UNSAVED = ["data_unsaved", 1]


class Client:
    def __init__(self, data):
        self.outbox = Outbox(2**20, wake=lambda: None, outbound=Outbound(True, Mock()), calling_job=Mock())
        link = LinkParts(self.outbox, Mock(), Mock(), note_emit=Mock(), is_placed=False)
        self.socket = Socket(Connect.read(["connect", 1, 1, "sid", "/", 0, {}, {}, [], data, {}, {}]), link)

    def save(self, **changes):
        """Returns the frames for the node."""
        self.socket.data.update(changes)
        with contextlib.suppress(TypeError, ValueError):
            self.socket.save_data()
        return [frame for message, _size in self.outbox.take_messages(0) for frame in json.loads(message[0])[1:]]


def test_save_data_raises_the_error_of_the_encoder():
    socket = Client({}).socket
    socket.data["file"] = NOT_JSON
    with pytest.raises(TypeError):
        socket.save_data()


@pytest.mark.parametrize("last", ["ann", {"role": "admin"}, ["admin"]])
def test_unsavable_key_loses_its_last_value(last):
    client = Client({"user": last})
    assert client.save(user=[NOT_JSON], count=1) == [["data", 1, {"count": 1}]]
    assert client.save() == []


def test_key_that_was_never_saved_is_left_out():
    assert Client({}).save(file=NOT_JSON, count=1) == [["data", 1, {"count": 1}]]


def test_value_that_is_json_again_is_sent_even_if_it_equals_the_last_one():
    client = Client({"roles": ["admin"]})
    client.save(roles=[NOT_JSON])
    assert client.save(roles=["admin"]) == [["data", 1, {"roles": ["admin"]}]]


def test_data_that_exceeds_a_message_is_reported_once_as_unsaved():
    client = Client({})
    assert client.save(text="x" * 2**20) == [UNSAVED]
    assert client.save() == []
