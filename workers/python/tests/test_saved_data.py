"""The frames that a socket sends when a value in `socket.data` is not JSON."""

import contextlib
import json

import pytest

from flotilla_worker.outbox import Outbox
from flotilla_worker.questions import Questions
from flotilla_worker.socket import LinkParts, Socket

NOT_JSON = object()
UNSAVED = ["data_unsaved", 1]


class Client:
    def __init__(self, data, features=("data_copies",), leaves_keys_out=False, compatibility=None):
        self.outbox = Outbox(2**20, wake=lambda: None)
        link = LinkParts(self.outbox, note_emit=lambda _target: None)
        link.note_welcome({"features": features, "compatibility": compatibility})
        link.leaves_keys_out = leaves_keys_out
        frame = ["connect", 1, 1, "sid", "/", 0, {}, {}, [], data]
        self.socket = Socket(self.outbox, Questions(), frame, has_sessions=False, link=link)

    def save(self, **changes):
        """Returns the frames for the node."""
        self.socket.data.update(changes)
        with contextlib.suppress(TypeError):
            self.socket.save_data()
        return [frame for message, _size in self.outbox.take_messages(0) for frame in json.loads(message[0])[1:]]


def test_save_data_raises_the_error_of_the_encoder():
    socket = Client({}).socket
    socket.data["file"] = NOT_JSON
    with pytest.raises(TypeError):
        socket.save_data()


def test_unsavable_key_keeps_its_last_plain_value():
    assert Client({"name": "ann"}).save(name=NOT_JSON, count=1) == [["data", 1, {"name": "ann", "count": 1}]]


def test_key_that_was_never_saved_is_left_out():
    assert Client({}).save(file=NOT_JSON, count=1) == [["data", 1, {"count": 1}]]


@pytest.mark.parametrize("last", [{"role": "admin"}, ["admin"]])
def test_last_value_of_a_collection_is_reported_once_as_outdated(last):
    client = Client({"user": last})
    assert client.save(user=[NOT_JSON]) == [["data", 1, {"user": last}], UNSAVED]
    assert client.save() == []


def test_each_change_beside_an_outdated_value_repeats_the_report():
    client = Client({"roles": ["admin"]})
    client.save(roles=[NOT_JSON])
    assert client.save(count=1) == [["data", 1, {"roles": ["admin"], "count": 1}], UNSAVED]


def test_value_that_is_json_again_is_sent_even_if_it_equals_the_last_one():
    client = Client({"roles": ["admin"]})
    client.save(roles=[NOT_JSON])
    assert client.save(roles=["admin"]) == [["data", 1, {"roles": ["admin"]}]]


def test_node_without_copies_gets_no_report():
    assert UNSAVED not in Client({"roles": ["admin"]}, features=()).save(roles=[NOT_JSON])


def test_node_that_would_end_the_socket_at_each_reconnect_gets_no_report():
    assert UNSAVED not in Client({"roles": ["admin"]}, compatibility="0.1.9").save(roles=[NOT_JSON])


def test_key_that_is_left_out_is_not_outdated():
    assert Client({"roles": ["admin"]}, leaves_keys_out=True).save(roles=[NOT_JSON]) == [["data", 1, {}]]
