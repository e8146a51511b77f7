"""The calls of a python-socketio server as frames, across all its links. Both kinds of servers use it."""

import itertools
from collections.abc import Callable, Hashable
from contextvars import Context, copy_context
from typing import Any, Protocol

from flotilla_worker.codec import arguments, encode
from flotilla_worker.compatibility import Compatibility
from flotilla_worker.members import Members
from flotilla_worker.namespaces import Namespaces
from flotilla_worker.outbox import Outbox
from flotilla_worker.payload import Payload, encode_frame, frame_with_args, room_name, room_names, socket_frame
from flotilla_worker.presence import Presence
from flotilla_worker.session import Filter, checked_filter, filtered, has_sessions, require_sessions
from flotilla_worker.settings import ConfigurationError, Nodes
from flotilla_worker.standby_emits import StandbyEmits

from .contexts import inherit, running_context
from .dispatcher import Dispatcher, Job
from .kept_manager import NO_QUEUE, KeptManager, is_queue, object_to_recovery
from .middleware import Replay
from .options import node_settings
from .proxy import ClientPort
from .registry import Registry
from .sessions import Session
from .settings import keeps_adapter, log, reconnects_at_handover, session_keys
from .socket import Socket, current
from .standby import Standby

MAX_IDS_IN_FRAME = 1000


class Runner(Protocol):
    """Runs handlers as tasks, threads or greenlets."""

    def submit(self, lane: Hashable, job: Job, is_exclusive: bool, context: Context) -> None:
        """A job starts when the one before it in its lane has ended, or waits and is not exclusive.

        It runs in `context`, which only the exclusive jobs of one lane may share.
        """

    async def call(self, function: Callable[..., Any], *args: object) -> Any:
        """Calls code of the application."""


class Bridge:
    def __init__(self, server: Any, runner: Runner, options: dict[str, Any]) -> None:
        self.server = server
        self.runner = runner
        self.nodes = Nodes(Namespaces(lambda: {*server.handlers, *server.namespace_handlers, *server.namespaces}))
        # By the last link.
        self.compatibility = Compatibility()
        self.reconnects = reconnects_at_handover()
        self.session_keys = session_keys()
        self.registry = Registry(server)
        # Each connection begins with a copy.
        self.context = running_context() if server.is_asyncio_based() else Context()
        self.callbacks: dict[int, tuple[Callable[..., object], Context]] = {}
        self.transports: dict[int, str] = {}
        self.client_port: ClientPort | None = None
        self.open_flask_session: Callable[[Socket], object] | None = None
        self.replay: Replay | None = None
        self.is_started = self.has_ended = False
        self.standby = Standby(self)
        self.presence = Presence(log, can_await=server.is_asyncio_based())
        self.members = Members(lambda: self.is_started and not self.has_ended)
        self.emits = StandbyEmits(log)
        manager = options.get("client_manager")
        self.kept = KeptManager(self, manager) if keeps_adapter() and is_queue(manager) else None
        self._options = options
        self._dispatcher: Dispatcher | None = None
        self._asks = itertools.count(1)
        self._warnings: set[str] = set()

    def join_queue(self) -> None:
        """Called before the first link. Raises `ConfigurationError`."""
        if self.kept:
            self.nodes.objection = object_to_recovery
            self.kept.listen()
        elif keeps_adapter():
            raise ConfigurationError(NO_QUEUE)

    def add_start_context(self) -> None:
        """Lets handlers also see the caller's context variables. The caller is the web server, and never a request."""
        self.context = self.context.copy()
        self.context.run(inherit, copy_context())

    def warn_once(self, subject: str, message: str) -> None:
        if subject not in self._warnings:
            self._warnings.add(subject)
            log.warning("%s", message)

    def link(self, url: str, local_host: str, welcome: dict[str, Any], outbox: Outbox) -> Dispatcher:
        if lines := "\n".join(node_settings(self._options, welcome.get("settings", {}))):
            self.warn_once("settings", f"options of this server need these settings on the nodes:\n{lines}")
        if self.session_keys and not has_sessions(welcome):
            self.warn_once("sessions", "FLOTILLA_SESSION_KEYS has no effect until all nodes run 0.1.2 or later")
        with self.registry.lock:
            self.compatibility = Compatibility(welcome)
            dispatcher = self._dispatcher = Dispatcher(self, outbox, welcome)
            self.standby.note_link(welcome, local_host)
            self.client_port = ClientPort.of(url, welcome)
            self.emits.note_link(welcome, outbox)
        self.presence.note_link(welcome)
        self.members.note_link(welcome, outbox)
        log.info("linked to the node %s", welcome["node"])
        return dispatcher

    def unlink(self) -> None:
        with self.registry.lock:
            self._dispatcher = self.client_port = None
            self.callbacks.clear()
            self.transports.clear()
        self.members.note_end_of_link()

    @property
    def is_full(self) -> bool:
        """Whether a sender should wait for the link."""
        dispatcher = self._dispatcher
        return dispatcher is not None and dispatcher.outbox.is_full

    @property
    def is_linked(self) -> bool:
        return self._dispatcher is not None

    @property
    def has_single_key(self) -> bool:
        """With the placement "single": whether this worker is the active one."""
        dispatcher = self._dispatcher
        return dispatcher is not None and dispatcher.is_active

    def ask_workers(self, event: str, callback: Callable[..., object]) -> None:
        """`callback` gets the answer of each other worker. Without a link, nothing happens."""
        with self.registry.lock:
            if self._dispatcher:
                self._dispatcher.outbox.send("server_emit", "/", [event], self._ask(callback))

    def encode(self, args: tuple[object, ...]) -> Payload:
        return encode(args, self.server.packet_class.json)

    def _filtered(self, frame: Payload, session: Filter | None) -> Payload:
        if session is None:
            return frame
        frame = filtered(frame, session)
        if self._dispatcher:
            require_sessions(self._dispatcher.has_sessions)
            self._dispatcher.share_sessions()
        if caller := current.get():
            private = (caller.session.keys() | (caller.flask_session or {}).keys()) - caller.shared.values.keys()
            for key in private & session.keys() - self.session_keys:
                self.warn_once(f"key {key}", f"a filter cannot see the key {key!r}. Add it to FLOTILLA_SESSION_KEYS")
        return frame

    def _local(self, sid: object, namespace: str) -> Socket | None:
        socket = self.registry.get(sid, namespace)
        return socket if socket and not socket.outbox.is_closed else None

    def _is_muted(self) -> bool:
        """Whether the caller is a `connect` or `disconnect` handler that runs for a handover. Its effects are dropped.

        Also notes that the calling handler may have changed its session before this effect.
        """
        caller = current.get()
        if caller and caller.is_open and self._dispatcher:
            self._dispatcher.touch(caller)
        if caller and caller.is_handed_over:
            return not caller.has_ended
        return caller is not None and caller.is_taken_over and caller.is_connecting

    def emit(
        self,
        event: str,
        data: object,
        namespace: str,
        to: object,
        skip_sid: object,
        callback: Callable[..., object] | None,
        is_local: bool,
        session: Filter | None,
    ) -> None:
        if session is not None:
            checked_filter(session)
        self.server.logger.info('emitting event "%s" to %s [%s]', event, to or "all", namespace)
        rooms, skip = None if to is None else room_names(to), [] if skip_sid is None else room_names(skip_sid)
        # A handler that waits for an answer would never end without it.
        if (self._is_muted() and not callback) or rooms == [] or self.emits.is_muted:
            return
        args = self.encode((event, *arguments(data)))
        with self.registry.lock:
            if session is not None:
                self._broadcast(namespace, rooms or [], skip, args, callback, session)
            elif is_local:
                for socket in self.registry.members(namespace, rooms):
                    if socket.sid not in skip:
                        self._send(socket, args, callback)
            elif rooms and len(rooms) == 1 and rooms[0] not in skip and (one := self._local(rooms[0], namespace)):
                self._send(one, args, callback)
            else:
                self._broadcast(namespace, rooms or [], skip, args, callback, None)

    def emit_to_own(
        self, sockets: list[Socket], event: str, data: object, callback: Callable[..., object] | None
    ) -> None:
        """For sockets of one namespace. Those that are connected share a frame."""
        args = self.encode((event, *arguments(data)))
        with self.registry.lock:
            sids = []
            for socket in sockets:
                if socket.outbox.is_closed:
                    continue
                if callback or socket.held is not None:
                    self._send(socket, args, callback)
                else:
                    sids.append(socket.sid)
            for start in range(0, len(sids), MAX_IDS_IN_FRAME):
                self._broadcast(sockets[0].namespace, sids[start : start + MAX_IDS_IN_FRAME], [], args, None, None)

    def _ask(self, callback: Callable[..., object] | None, asked: Socket | None = None) -> int:
        if not callback:
            return 0
        ask = next(self._asks)
        self.callbacks[ask] = callback, asked.context if asked else self.context
        return ask

    def _send(self, socket: Socket, args: Payload, callback: Callable[..., object] | None) -> None:
        frame = socket_frame("send", socket.number, args, (0, self._ask(callback, socket)))
        if not (self._hold(socket, frame) or self._hold(current.get(), frame)):
            socket.outbox.write(frame)

    def _broadcast(
        self,
        namespace: str,
        rooms: list[str],
        skip: list[str],
        args: Payload,
        callback: Callable[..., object] | None,
        session: Filter | None,
    ) -> None:
        caller = current.get()
        if (
            caller
            and caller.held is not None
            and caller.is_connecting
            and not self._reaches_early(caller, rooms, session)
        ):
            skip = [*skip, caller.sid]
        frame = frame_with_args(("emit", namespace, rooms, skip), args, (0, self._ask(callback), 0))
        frame = self._filtered(frame, session)
        if not self._hold(caller, frame):
            self.emits.write(frame)

    def _reaches_early(self, socket: Socket, rooms: list[str], session: Filter | None) -> bool:
        """Whether python-socketio would send an emit of the `connect` handler to the new socket, too."""
        if rooms:
            return any(room == socket.sid or room in socket.rooms for room in rooms)
        return session is not None or not hasattr(self.server.manager, "is_pre_connected")

    def _hold(self, socket: Socket | None, frame: Payload) -> bool:
        if socket is None or socket.held is None or socket.has_ended:
            return False
        socket.outbox.check(frame)
        socket.held.append(frame)
        return True

    def change_room(self, kind: str, sid: object, room: object, namespace: str, session: Filter | None) -> None:
        """`kind` is "join" or "leave"."""
        if not isinstance(room, Hashable) or room is None:
            raise TypeError(f"A room is a string or a number, not {type(room).__name__}")
        if not isinstance(room, str) and has_no_name(room):
            message = f"equal objects of {type(room).__name__} are different rooms, because the class has no __str__"
            self.warn_once(message, message)
        if self._is_muted():
            return
        with self.registry.lock:
            if session is None and (socket := self._local(sid, namespace)):
                (self.registry.enter if kind == "join" else self.registry.leave)(socket, room)
                # A `leave` of the `disconnect` handler could overtake the socket's end, and skip the grace period.
                if kind == "join" or socket.is_open or socket.is_connecting:
                    socket.send(kind, [room_name(room)])
            else:
                self._select(f"sockets_{kind}", sid, namespace, session, [room_name(room)])

    def _select(self, kind: str, sid: object, namespace: str, session: Filter | None, last: object) -> None:
        """For a socket of another worker, or for those of a filter."""
        rooms = [] if sid is None and session is not None else [room_name(sid)]
        self.emits.write(self._filtered(encode_frame(kind, namespace, rooms, [], last), session))

    def close_room(self, room: object, namespace: str) -> None:
        names = [room_name(room)]
        if self._is_muted():
            return
        with self.registry.lock:
            for socket in self.registry.members(namespace, names):
                self.registry.leave(socket, room)
            frame = encode_frame("sockets_leave", namespace, names, [], names)
            if not self._hold(current.get(), frame):
                self.emits.write(frame)

    async def disconnect(self, sid: object, namespace: str, session: Filter | None) -> None:
        with self.registry.lock:
            socket, dispatcher = self._local(sid, namespace) if session is None else None, self._dispatcher
            if self._is_muted() and (socket is not current.get() or (socket and socket.is_handed_over)):
                return
            if not (socket and dispatcher):
                return self._select("sockets_disconnect", sid, namespace, session, False)
            if socket.is_connecting:
                return dispatcher.refuse(socket, {"message": "Connection rejected by server"})
            socket.release_held()
            socket.send("disconnect", False)
        await dispatcher.close(socket, "server disconnect")

    def socket(self, sid: object, namespace: str | None) -> Socket:
        """For a caller that may change the session."""
        socket = self.registry.get(sid, namespace or "/") or self._unlinked_caller(sid, namespace or "/")
        if not socket:
            raise KeyError("Session not found")
        if dispatcher := self._dispatcher:
            dispatcher.touch(socket)
        return socket

    def _unlinked_caller(self, sid: object, namespace: str) -> Socket | None:
        """A handler that outlasts its link keeps the session of its socket."""
        caller = current.get()
        if caller and caller.outbox.is_closed and (caller.running_handlers or caller.is_connecting):
            return caller if (caller.sid, caller.namespace) == (sid, namespace) else None
        return None

    def save_session(self, sid: object, session: Session, namespace: str | None) -> None:
        with self.registry.lock:
            self.socket(sid, namespace).replace_session(session)

    def epoch(self, sid: object, namespace: str) -> int | None:
        # A handler that outlasts its link must not get the number with which the socket has come back.
        caller = current.get()
        socket = caller if caller and (caller.sid, caller.namespace) == (sid, namespace) else None
        epoch: int | None = (socket or self.socket(sid, namespace)).connection.get("epoch")
        return epoch

    def transport(self, sid: object, namespace: str | None) -> str:
        socket = self.socket(sid, namespace)
        return self.transports.get(socket.connection_number) or str(socket.connection["transport"])


def has_no_name(room: object) -> bool:
    """Whether an object can equal another, although its text is its address in memory."""
    kind: Any = type(room)
    return kind.__eq__ is not object.__eq__ and (kind.__str__, kind.__repr__) == (object.__str__, object.__repr__)
