"""An application's manager on the cluster: the stand-in for its queue, the route of its calls, and its rooms."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import socketio

from flotilla_socketio import ConfigurationError, Server
from flotilla_socketio.adapters.queues import MANAGERS, attach, warn_of_member
from flotilla_socketio.adapters.replaced_manager import ServerCalls, choose_route, route_calls, show_through
from flotilla_socketio.sockets.registry import Registry

# No test connects to these addresses.
QUEUE_URL = "redis://127.0.0.1:1"
NODE_URL = "http://127.0.0.1:1"


@pytest.fixture
def server():
    manager = socketio.Manager()
    return Mock(manager=manager, environ={}, bridge=Mock(is_started=True))


@pytest.fixture
def queue(monkeypatch):
    monkeypatch.setenv("FLOTILLA_URL", NODE_URL)
    return MANAGERS["RedisManager"](QUEUE_URL, channel="shop")


def test_stand_in_has_the_options_of_the_queue(queue):
    assert queue.redis_url == QUEUE_URL
    assert queue.channel == "shop"
    assert queue.write_only is False
    assert queue.redis_options == {}


def test_stand_in_warns_once_of_a_member_that_needs_the_queue(queue, caplog):
    warn_of_member.cache_clear()
    assert not hasattr(queue, "redis")
    assert not hasattr(queue, "redis")
    assert caplog.text.count("the manager has no attribute redis") == 1


def test_stand_in_shows_the_sockets_of_its_server(queue, server):
    server.manager.basic_enter_room("sid", "/", None, eio_sid="eio")
    assert queue.rooms == {}
    attach(queue, server)
    assert queue.is_connected("sid", "/")


def test_manager_of_the_server_shows_the_members_of_the_queue(queue, server):
    attach(queue, server)
    show_through(server, queue)
    assert server.manager.channel == "shop"
    assert not hasattr(server.manager, "unknown")


def test_calls_of_a_manager_reach_the_server_in_its_order_of_arguments(queue, server):
    route_calls(server)
    show_through(server, queue)
    server.manager.enter_room("sid", "/shop", "room")
    server.enter_room.assert_called_once_with("sid", "room", "/shop")
    server.manager.leave_room("sid", "/shop", "room")
    server.leave_room.assert_called_once_with("sid", "room", "/shop")
    server.manager.emit("news", 1, "/shop", "room")
    targets = {"to": None, "room": "room", "skip_sid": None, "namespace": "/shop"}
    server.emit.assert_called_once_with("news", 1, callback=None, **targets)


@pytest.mark.parametrize(
    ("push_url", "is_started", "options", "uses_server"),
    [
        ("", True, {}, True),
        ("", False, {}, False),
        (NODE_URL, True, {}, False),
        (NODE_URL, True, {"callback": print}, True),
        (NODE_URL, True, {"ignore_queue": True}, True),
    ],
)
def test_started_server_takes_only_calls_that_the_emitter_cannot_make(
    monkeypatch, queue, server, push_url, is_started, options, uses_server
):
    monkeypatch.setenv("FLOTILLA_PUSH_URL", push_url)
    server.bridge.is_started = is_started
    attach(queue, server)
    assert isinstance(choose_route(queue, "the emitter", options), ServerCalls) is uses_server


def test_kept_manager_that_is_set_late_gets_the_rooms_and_replaces_the_earlier_one(server):
    registry = Registry(server)
    earlier = socketio.Manager()
    registry.mirror_into(earlier)
    socket = SimpleNamespace(sid="sid", eio_sid="eio", namespace="/", rooms={}, environ={}, origin=None)
    socket.first_rooms = ["sid", "lobby"]
    registry.add(socket)

    later = socketio.Manager()
    registry.mirror_into(later)
    registry.enter(socket, "game")
    assert sorted(later.get_rooms("sid", "/")) == ["game", "lobby", "sid"]
    assert "game" not in earlier.get_rooms("sid", "/")


@pytest.mark.parametrize("room", [7, ("game", 7)])
def test_room_that_is_no_string_is_found_by_its_name(server, room):
    registry = Registry(server)
    sockets = [Mock(sid=sid, eio_sid=sid, namespace="/", rooms={}, first_rooms=[], environ={}) for sid in "abc"]
    for socket in sockets:
        registry.add(socket)
    registry.enter(sockets[0], room)
    registry.enter(sockets[1], str(room))
    assert {*registry.participants("/", [str(room)])} == {*sockets[:2]}
    registry.remove(sockets[0])
    assert registry.participants("/", [room]) == [sockets[1]]
    assert not registry._other_keys


@pytest.mark.parametrize("method", ["emit", "leave_room", "basic_leave_room", "close_room", "connect", "disconnect"])
@pytest.mark.parametrize("base", [socketio.Manager, MANAGERS["RedisManager"]])
def test_server_refuses_only_a_manager_that_can_choose_recipients(monkeypatch, base, method):
    monkeypatch.setenv("FLOTILLA_URL", NODE_URL)
    monkeypatch.setattr("flotilla_socketio.base_server.launch", Mock())
    filtering = type("Filtering", (base,), {method: Mock(), "__module__": "app"})
    with pytest.raises(ConfigurationError, match=f"Filtering has its own {method}"):
        Server(client_manager=filtering(), async_mode="threading")
    harmless = type("Harmless", (base,), {"_publish": Mock(), "_handle_emit": Mock(), "__module__": "app"})
    server = Server(client_manager=harmless(), async_mode="threading")
    with pytest.raises(ConfigurationError, match=f"Filtering has its own {method}"):
        server.manager = filtering()
