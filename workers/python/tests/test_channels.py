"""A manager that only publishes reaches the cluster, unless its channel is that of another application."""

import asyncio
import inspect
from unittest.mock import AsyncMock, Mock

import pytest
import socketio

from flotilla_socketio import AsyncServer, ConfigurationError, Emitter, Server
from flotilla_socketio.adapters import queues
from flotilla_socketio.adapters.queues import MANAGERS
from flotilla_socketio.flask import SocketIO
from flotilla_socketio.process import process
from flotilla_worker.emitter.push import PushClient, PushError

# No test connects to these addresses.
QUEUE_URL = "redis://127.0.0.1:1"
NODE_URL = "http://127.0.0.1:1"
REAL_CALL = Emitter._call
Manager, AsyncManager = MANAGERS["RedisManager"], MANAGERS["AsyncRedisManager"]


class Subclass(Manager):
    pass


SENDERS = {
    "write-only": lambda channel: Manager(QUEUE_URL, channel, True),
    "asyncio": lambda channel: AsyncManager(QUEUE_URL, channel, True),
    "without a server": lambda channel: Manager(QUEUE_URL, channel),
    "subclass": lambda channel: Subclass(QUEUE_URL, channel, True),
    "Flask-SocketIO": lambda channel: SocketIO(message_queue=QUEUE_URL, channel=channel, async_mode="threading"),
    "server for asyncio": lambda channel: AsyncServer(AsyncManager(QUEUE_URL, channel, True), async_mode="asgi"),
    "server with a subclass": lambda channel: Server(Subclass(QUEUE_URL, channel, True), async_mode="threading"),
}


@pytest.fixture
def destinations(monkeypatch):
    """Gets "cluster" or "queue" for each call that leaves the process."""
    monkeypatch.setenv("FLOTILLA_URL", NODE_URL)
    monkeypatch.setenv("FLOTILLA_PUSH_URL", NODE_URL)
    monkeypatch.setattr(process, "servers", [])
    monkeypatch.setattr("flotilla_socketio.base_server.launch", Mock(add=process.servers.append))
    calls = []
    monkeypatch.setattr(Emitter, "_call", lambda *_args, **_options: calls.append("cluster"))
    for kind, mock in (socketio.RedisManager, Mock), (socketio.AsyncRedisManager, AsyncMock):
        monkeypatch.setattr(kind, "_publish", mock(side_effect=lambda _message: calls.append("queue")))
    return calls


@pytest.mark.parametrize("create", SENDERS.values(), ids=SENDERS)
@pytest.mark.parametrize(("own_channel", "expected"), [("shop", "queue"), ("staff", "cluster"), (None, "cluster")])
def test_calls_stay_on_the_queue_if_the_application_has_another_channel(destinations, create, own_channel, expected):
    sender = create("staff")
    Server(own_channel and Manager(QUEUE_URL, own_channel), async_mode="threading")
    for call in lambda: sender.emit("order", 1), lambda: sender.close_room("orders", "/"):
        if inspect.iscoroutine(result := call()):
            asyncio.run(result)
    assert destinations == [expected, expected]


@pytest.fixture
def shop_cluster(destinations, monkeypatch):
    """Stands in for a node whose application has the channel "shop"."""

    def attempt(_client, _node, _name, _body, headers, _deadline):
        if headers.get("Flotilla-Channel", "shop") != "shop":
            raise PushError("the application has a different channel", "OtherChannel", "no", 409)
        destinations.append("cluster")
        return {}

    monkeypatch.setattr(Emitter, "_call", REAL_CALL)
    monkeypatch.setattr(PushClient, "_attempt", attempt)
    monkeypatch.setattr(queues, "refused_channels", set())


@pytest.mark.usefixtures("shop_cluster")
@pytest.mark.parametrize("create", SENDERS.values(), ids=SENDERS)
@pytest.mark.parametrize("first", ["emit", "close_room"])
@pytest.mark.parametrize(("channel", "expected"), [("staff", "queue"), ("shop", "cluster")])
def test_job_without_a_server_publishes_if_the_nodes_refuse_its_channel(destinations, create, first, channel, expected):
    sender = create(channel)
    for name in first, "emit":
        if inspect.iscoroutine(result := getattr(sender, name)("orders", "/")):
            asyncio.run(result)
    assert destinations == [expected, expected]


SERVERS = {
    "threads": lambda channel: Server(Manager(QUEUE_URL, channel, True), async_mode="threading"),
    "Flask-SocketIO": lambda channel: SENDERS["Flask-SocketIO"](channel).server,
    "asyncio": SENDERS["server for asyncio"],
    "subclass": SENDERS["server with a subclass"],
}


@pytest.mark.usefixtures("shop_cluster")
@pytest.mark.parametrize("create", SERVERS.values(), ids=SERVERS)
@pytest.mark.parametrize("first", ["emit", "close_room", "enter_room", "leave_room", "disconnect"])
@pytest.mark.parametrize(("channel", "expected"), [("staff", "queue"), ("shop", "cluster")])
def test_server_of_a_job_publishes_whichever_call_the_nodes_refuse(destinations, create, first, channel, expected):
    server = create(channel)
    for name in first, "emit":
        if inspect.iscoroutine(result := getattr(server, name)("orders", "/")):
            asyncio.run(result)
    assert destinations == [expected, expected]


@pytest.mark.usefixtures("shop_cluster")
def test_each_refused_channel_causes_one_warning(monkeypatch):
    monkeypatch.setattr(queues, "log", log := Mock())
    for channel in "socketio", "shop", "socketio", "staff":
        Manager(QUEUE_URL, channel, True).emit("order", 1)
    assert [call.args for call in log.warning.call_args_list] == [
        (queues.OTHER_CHANNEL, "socketio"),
        (queues.OTHER_CHANNEL, "staff"),
    ]


@pytest.mark.usefixtures("shop_cluster")
def test_refused_call_that_the_queue_cannot_take_raises(destinations):
    with pytest.raises(PushError, match="OtherChannel"):
        Emitter(QUEUE_URL, "staff").emit("order", 1)
    manager = Manager(QUEUE_URL, "staff", True)
    with pytest.raises(PushError, match="OtherChannel"), manager.batch():
        manager.emit("order", 1)
    with pytest.raises(ConfigurationError, match="session filter"):
        manager.emit("order", 1, session={"user": "7"})
    assert destinations == []


@pytest.mark.parametrize("kind", [Manager, Subclass])
def test_filter_is_refused_because_the_queue_would_ignore_it(destinations, kind):
    Server(Manager(QUEUE_URL, "shop"), async_mode="threading")
    with pytest.raises(ConfigurationError, match="session filter"):
        kind(QUEUE_URL, "staff", True).emit("order", 1, session={"user": "7"})
    assert destinations == []
