"""Stands in for the message queues of python-socketio, which the cluster replaces."""

import functools
import inspect
import uuid
from collections.abc import Awaitable, Callable
from typing import Any

import socketio  # type: ignore[import-untyped]
from socketio.async_pubsub_manager import AsyncPubSubManager  # type: ignore[import-untyped]

from flotilla_worker import AsyncEmitter, ConfigurationError, Emitter, PushError
from flotilla_worker.emitter.batch import Batch, is_collecting

from ..process import process
from ..settings import has_cluster, has_push, keeps_adapter, log
from .bridged_manager import is_queue
from .replaced_manager import choose_route

NAMES = ("RedisManager", "KombuManager", "KafkaManager", "ZmqManager", "AsyncRedisManager", "AsyncAioPikaManager")
# The methods of a manager that publish, and those of an emitter that replace them.
CALLS = {name: name for name in ("emit", "enter_room", "leave_room", "close_room", "disconnect")}
CALLS["can_disconnect"] = "disconnect"
# The members of managers that exist only with a connection to the queue.
CONNECTION_MEMBERS = ("redis", "pubsub", "connected", "thread", "producer", "consumer", "publisher_connection")
UNREAD_QUEUE = (
    "%s publishes to a queue that the workers may no longer read. Use flotilla_socketio.Emitter in its place. If all "
    "workers still have the queue, you can also run this job without FLOTILLA_URL and FLOTILLA_PUSH_URL"
)
FILTER_ON_QUEUE = (
    "A session filter cannot be sent to the channel %r, which is not the channel of this application. Use "
    "flotilla_socketio.Emitter to reach the clients of the cluster"
)
OTHER_CHANNEL = (
    "a client manager has the channel %r, and your application has a different channel, so the manager publishes to "
    "its message queue and reaches no client of this cluster. If it is meant for these clients, give it the "
    "application's channel"
)

# The channels that the nodes have refused. A job without a server learns the difference only from them.
refused_channels = set[str]()


@functools.cache
def warn_of_member(name: str) -> None:
    log.warning(
        "the manager has no attribute %s, because the cluster replaces its message queue. Open a connection of your "
        "own, or set FLOTILLA_ADAPTER=keep",
        name,
    )


def has_other_channel(manager: Any) -> bool:
    """Whether the manager publishes to another application. The process's own server can be created after it."""
    given = (server._given_manager for server in process.servers)
    own = [it.channel for it in given if hasattr(it, "channel") and not getattr(it, "write_only", False)]
    channel = getattr(manager, "channel", None)
    return channel in refused_channels or (bool(own) and channel not in own)


def note_refusal(manager: Any, error: PushError) -> None:
    """Raises `error` unless the manager's queue can take the call, because the cluster serves another application."""
    if error.code != "OtherChannel" or manager is None or is_collecting():
        raise error
    if manager.channel not in refused_channels:
        refused_channels.add(manager.channel)
        log.warning(OTHER_CHANNEL, manager.channel)


def unrouted(emitter: Emitter, name: str) -> Callable[..., object]:
    """Returns the emitter's own method. That of a write-only manager would repeat a refused call without the server."""
    return functools.partial(getattr(type(emitter), name), emitter)


def retrying_on_queue(manager: Any, call: Callable[[], Any]) -> object:
    """Repeats `call` if the nodes refuse the manager's channel. `call` must choose its route each time."""

    async def finish(result: Awaitable[object]) -> object:
        try:
            return await result
        except PushError as error:
            note_refusal(manager, error)
        return await call()

    try:
        result = call()
    except PushError as error:
        note_refusal(manager, error)
    else:
        return finish(result) if inspect.iscoroutine(result) else result
    return call()


def check_no_filter(manager: Any, options: dict[str, object]) -> None:
    """python-socketio ignores unknown options, so the call would reach all clients of the other application."""
    if options.get("session") is not None and has_other_channel(manager):
        raise ConfigurationError(FILTER_ON_QUEUE % manager.channel)


class ManagerMembers:
    """Has the options of a manager, and shows the sockets of its server. It needs neither the queue nor its package."""

    batch = Batch

    def _take_options(self, original: Any, args: tuple[object, ...], options: dict[str, object]) -> None:
        defaults = {name: each.default for name, each in inspect.signature(original).parameters.items()}
        values = defaults | dict(zip(defaults, args, strict=False)) | options
        values |= {name: value or {} for name, value in values.items() if name.endswith("_options")}
        values["redis_url" if "Redis" in original.__name__ else "url"] = values.pop("url")
        values.pop("json", None)
        self._create_original = functools.partial(original, *args, **options)
        vars(self).update(values, name=original.name, host_id=uuid.uuid4().hex)
        self._empty = socketio.AsyncManager() if issubclass(original, socketio.AsyncManager) else socketio.Manager()

    @functools.cached_property
    def _original(self) -> Any:
        """The manager of python-socketio, for a channel that the cluster does not replace."""
        return self._create_original()

    def _route_calls(self, emitter: Emitter | AsyncEmitter) -> None:
        manager: object = self

        def routed(name: str) -> Callable[..., object]:
            # A write-only manager is its own emitter, so its method is read before it is replaced.
            emitter_method = getattr(emitter, CALLS[name])

            def attempt(*args: object, **options: object) -> Any:
                if has_other_channel(self):
                    check_no_filter(self, options)
                    return getattr(self._original, name)(*args, **options)
                route = emitter if emitter is manager else choose_route(self, emitter, options)
                return (emitter_method if route is emitter else getattr(route, CALLS[name]))(*args, **options)

            def call(*args: object, **options: object) -> Any:
                return retrying_on_queue(self, functools.partial(attempt, *args, **options))

            async def call_async(*args: object, **options: object) -> object:
                return await call(*args, **options)

            return call_async if isinstance(emitter, AsyncEmitter) else call

        vars(self).update({name: routed(name) for name in CALLS})

    def set_server(self, server: Any) -> None:
        self.server = server
        # The argument can be a wrapper of the server.
        if bridge := getattr(server, "bridge", None):
            attach(self, bridge.server)

    def __getattr__(self, name: str) -> Any:
        if name in CONNECTION_MEMBERS:
            warn_of_member(name)
        server = vars(self).get("_flotilla_server")
        # `getattr` would come back here, because the server's manager asks this one for the members that it lacks.
        return object.__getattribute__(server.manager if server else vars(self).get("_empty"), name)


class UnusedQueue(ManagerMembers):
    """For a server on the cluster. A job may also use it, without `write_only`."""


class WriteOnlyQueue(ManagerMembers, Emitter):
    pass


class AsyncWriteOnlyQueue(ManagerMembers, AsyncEmitter):
    pass


def attach(manager: Any, server: Any) -> None:
    """Lets a manager that the cluster replaces see the sockets of `server`, and reach clients through it."""
    if isinstance(manager, ManagerMembers):
        vars(manager).update(_flotilla_server=server)
    elif isinstance(manager, tuple(MANAGERS.values())):
        vars(manager).update(_flotilla_server=server, rooms=server.manager.rooms)
        vars(manager)["server"] = vars(manager).get("server") or server


def manager_for_reading(given: Any) -> Any:
    """Returns a new manager for the same queue as `given`, or `None` if `given` reads no queue."""
    if isinstance(given, UnusedQueue):
        return given._create_original()
    if not is_queue(given) or given.write_only:
        return None
    # `copy.copy` would call `__new__`, and an own listener or `guard_publish` belongs to the given object.
    manager = object.__new__(type(given))
    vars(manager).update({name: value for name, value in vars(given).items() if name not in ("thread", "_publish")})
    return manager


def replaces_queues() -> bool:
    return (has_cluster() or has_push()) and not keeps_adapter()


def has_no_readers(manager: Any) -> bool:
    """Whether the manager only publishes, to servers that have moved to the cluster."""
    only_publishes = getattr(manager, "write_only", False) or getattr(manager, "server", None) is None
    is_replaced = replaces_queues() and not has_other_channel(manager)
    return (only_publishes or "_flotilla_server" in vars(manager)) and is_replaced


def stand_in(original: type) -> type:
    default_channel = inspect.signature(original).parameters["channel"].default

    def new_emitter(channel: str | None, json: object) -> WriteOnlyQueue | AsyncWriteOnlyQueue:
        kind = AsyncWriteOnlyQueue if original.__name__.startswith("Async") else WriteOnlyQueue
        return kind("redis://", channel, json=json)

    def create(cls: type, *args: Any, **options: Any) -> object:
        is_write_only = options.get("write_only", args[2] if len(args) > 2 else False)
        if cls.__bases__ != (original,) or not replaces_queues() or not (is_write_only or has_cluster()):
            return object.__new__(cls)
        emitter = new_emitter(
            options.get("channel", args[1] if len(args) > 1 else default_channel), options.get("json")
        )
        manager = emitter if is_write_only else UnusedQueue()
        manager._take_options(original, args, options)
        manager._route_calls(emitter)
        return manager

    def redirected(name: str) -> Callable[..., object]:
        """A subclass keeps its own methods, and reaches the emitter through the inherited ones."""

        def attempt(manager: Any, *args: Any, **options: Any) -> object:
            if not has_no_readers(manager):
                check_no_filter(manager, options)
                return getattr(super(replacement, manager), name)(*args, **options)
            if "_flotilla_emitter" not in vars(manager):
                manager._flotilla_emitter = new_emitter(
                    getattr(manager, "channel", None), getattr(manager, "json", None)
                )
            return getattr(choose_route(manager, manager._flotilla_emitter, options), CALLS[name])(*args, **options)

        @functools.wraps(getattr(original, name))
        def call(manager: Any, *args: Any, **options: Any) -> object:
            return retrying_on_queue(manager, functools.partial(attempt, manager, *args, **options))

        return call

    methods = {name: redirected(name) for name in CALLS}
    replacement: Any = type(original.__name__, (original,), {"__new__": create, "batch": Batch, **methods})
    return replacement  # type: ignore[no-any-return]


def guard_publish(base: Any) -> None:
    """For a manager that is built on a class of python-socketio itself, or that calls `_publish` by itself."""
    initialize = base.__init__

    @functools.wraps(initialize)
    def watch(manager: Any, *args: Any, **options: Any) -> None:
        initialize(manager, *args, **options)

        def first_publish(*message: Any, **details: Any) -> object:
            if has_no_readers(manager):
                raise ConfigurationError(UNREAD_QUEUE % type(manager).__name__)
            vars(manager).pop("_publish", None)
            return manager._publish(*message, **details)

        manager._publish = first_publish

    base.__init__ = watch


guard_publish(socketio.PubSubManager)
guard_publish(AsyncPubSubManager)
MANAGERS = {name: stand_in(getattr(socketio, name)) for name in NAMES}
