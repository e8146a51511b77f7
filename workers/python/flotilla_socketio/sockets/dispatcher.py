"""The sockets of one link: turns the node's frames into calls of the application's handlers."""

import contextlib
import errno
import json
from collections.abc import Callable, Coroutine
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any

from socketio.exceptions import ConnectionRefusedError as RefusedError  # type: ignore[import-untyped]

from flotilla_worker.calls.members import FIRST_ASK
from flotilla_worker.calls.presence import Batch
from flotilla_worker.calls.refusals import NodeWarning, send_refusal
from flotilla_worker.link.codec import arguments
from flotilla_worker.link.connect_frame import Connect
from flotilla_worker.link.frames import ConnectFrame, Frame
from flotilla_worker.link.link_core import RELEASE_WAIT, Node
from flotilla_worker.link.outbox import Outbox
from flotilla_worker.link.payload import JSON_ERRORS, Payload, ack_frame, encode_frame
from flotilla_worker.settings import drain_seconds
from flotilla_worker.sockets.auth import is_for_application, visible_auth
from flotilla_worker.sockets.drains import Drains
from flotilla_worker.sockets.failures import advice, should_retry
from flotilla_worker.sockets.life import CONNECTING, GONE, HANDOVER, LOST, SERVED, Cause, Origin, Phase
from flotilla_worker.sockets.open_events import (
    BINARY_REFUSED,
    HANDLER_FAILED,
    LOGIN_FAILED,
    NO_LISTENER,
    SOCKET_ENDED,
    OpenEvents,
)
from flotilla_worker.sockets.recovery_checks import RecoveryChecks

from ..handshakes.environ import Environ
from ..options import max_attachments
from ..process.serializers import json_module
from ..settings import log
from ..standby.standby import ACTIVE_EVENT
from .contexts import inherit, inherit_from_middleware
from .socket import RunningEvent, Socket, current, current_event, origin_of

if TYPE_CHECKING:
    from ..calls.bridge import Bridge

# Handlers are coroutines here, also for a server with threads. There they block, and never yield.
Job = Callable[[], Coroutine[Any, Any, None]]
Refusal = dict[str, Any]
# The limits for the jobs of one connection that wait behind a join. Beyond them, the oldest job starts.
MAX_HELD_JOBS, MAX_HELD_SECONDS = 1024, 30

# The reasons of Socket.IO, and those that python-socketio has for them.
REASONS = {
    "client namespace disconnect": "client disconnect",
    "server namespace disconnect": "server disconnect",
    "server shutting down": "server disconnect",
    "forced close": "server disconnect",
    "forced server close": "server disconnect",
    "ping timeout": "ping timeout",
    "transport close": "transport close",
}


class Dispatcher:
    def __init__(self, bridge: "Bridge", outbox: Outbox, welcome: dict[str, Any]) -> None:
        self.outbox = outbox
        self.events = OpenEvents(outbox, log)
        self.drains = Drains(outbox)
        self.checks = RecoveryChecks(outbox)
        # The sockets that `let_go` has ended.
        self.former_sids: set[str] = set()
        self.reconnects = bridge.reconnects
        self._bridge = bridge
        bridge.nodes.namespaces.note_link(outbox)
        self._lease = bridge.nodes.lease
        self._server = bridge.server
        self._registry = bridge.registry
        self._sockets: dict[int, Socket] = {}
        self._connections: dict[int, list[Socket]] = {}
        # For each open connection: its `environ` as it was before any handler. It outlasts the connection's sockets.
        self._environs: dict[int, Environ] = {}
        # The sockets whose sessions may have changed since the last message.
        self.touched: set[Socket] = set()
        self._is_leaving = False
        self.has_let_go = False
        self._is_released_at_stop = False
        # The node counts an event as done while it still waits behind a join. So it must run after the link has ended.
        self._unstarted_events: set[int] = set()
        # With the handover `reconnect`: the number of the last event before it, and the connections that it has closed.
        self._last_early_event: int | None = None
        self._closed: set[int] = set()
        # A move keeps the placement.
        self._is_placed = bool(welcome.get("placement"))

    def note_move(self, node: Node) -> None:
        self._bridge.note_node(node)
        log.info("moved to the node %s", node.welcome["node"])

    def receive(self, frame: Frame) -> None:
        if frame[0] in ("answered", "sockets", "warning"):
            self._bridge.confirmations.receive(frame)
        match frame:
            case ["event" | "connected" | "disconnected" | "room" | "rooms" | "session", number, *_]:
                if socket := self._sockets.get(number):
                    self._receive_for(socket, frame)
                elif frame[0] == "event":
                    self.events.drop(number, SOCKET_ENDED, frame[2][0])
            case ["outbox", *_]:
                self.drains.receive(frame)
            case ["resumed", connections, *_]:
                local = set(connections)
                for socket in [*self._sockets.values()]:
                    socket.connection["remote"] = socket.connection_number not in local
            case ["connect", *_]:
                self._bridge.nodes.namespaces.report()
                with self._registry.lock:
                    self._add(Connect.read(frame))
            case ["lease", *_]:
                self._bridge.standby.note_lease()
                if self._bridge.outbound.is_muted:
                    self._bridge.confirmations.settle_all(None)
            case ["workers", *_]:
                self._bridge.standby.note_workers()
            case ["server_event", _, [event, *_], question, *_] if event == ACTIVE_EVENT and question:
                self.outbox.send("server_answer", question, [self._bridge.standby.answer(self._is_leaving)])
            case ["presence", question, events, *_]:
                if self._bridge.presence.receive(Batch(self.outbox, question, events)):
                    self._bridge.runner.submit(object(), self._bridge.presence.run, False, self._bridge.context.copy())
            case ["answer" | "answered", ask, *_] | ["warning", _, _, ask, *_] if ask >= FIRST_ASK:
                self._bridge.members.receive(ask, frame)
            case ["upgraded", number, transport, *_]:
                self._bridge.transports[number] = transport
            case ["closed", number, *_]:
                self._bridge.transports.pop(number, None)
                self._environs.pop(number, None)
            case ["request", question, request, *_]:
                job = partial(self._answer_request, question, request)
                self._bridge.runner.submit(object(), job, True, self._bridge.context.copy())
            case ["namespace", question, name, *_]:
                self.outbox.send("verdict", question, None if self._has_namespace(name) else "Unable to connect")
            case ["answer", ask, args, count, *_] if ask in self._bridge.callbacks and self._allows(count):
                callback, context = self._bridge.callbacks[ask]
                self._bridge.runner.submit(object(), partial(self._call_back, callback, args), False, context.copy())
            case ["answered", ask, *_]:
                self._bridge.callbacks.pop(ask, None)
            case ["warning", _, *_]:
                refusal = NodeWarning.read(frame)
                log.warning("the node reports: %s", str(refusal))
                self._forget_session_writes(refusal)

    def _receive_for(self, socket: Socket, frame: Frame) -> None:
        match frame:
            case ["event", _, [event, *args], count, ack, *_]:
                if event in self._server.reserved_events:
                    self.events.drop(socket.number, NO_LISTENER, event)
                elif not self._allows(count):
                    self.events.drop(socket.number, BINARY_REFUSED, event)
                else:
                    number = self.events.add(socket.number, socket.connection_number, event, ack)
                    self._unstarted_events.add(number)
                    job = partial(self._handle, socket, event, args, ack, number)
                    is_exclusive = not self._server.async_handlers
                    context = socket.context if is_exclusive else Context()
                    self._bridge.runner.submit(socket.eio_sid, job, is_exclusive, context)
            case ["connected", *_]:
                # The greeting travels with the `done` of this frame. Without both, the next worker greets.
                with self._registry.lock:
                    socket.ref.is_connected = True
                    socket.release_held(is_immediate=not self.reconnects)
                    if socket.phase is Phase.ACCEPTED:
                        socket.open()
                    if socket.can_recover:
                        self.touched.add(socket)
                if self._server.always_connect:
                    self._submit(socket, self._admit, socket)
            case ["disconnected", _, reason, *_]:
                self._forget(socket)
                is_closed = socket.connection_number in self._closed
                is_final = reason.endswith("namespace disconnect")
                reason = "server disconnect" if is_closed else REASONS.get(reason, "transport error")
                self._end_in_order(socket, Cause.DISCONNECTED, reason, is_final=is_final)
            case ["room", _, room, is_member, *_]:
                if not self._registry.mirror(socket, room, is_member):
                    log.warning("python-socketio does not let socket %s enter the room of socket %s", socket.sid, room)
                    socket.send(("leave", [room]))
            case ["rooms", _, rooms, *_]:
                self._registry.set_rooms(socket, self._without_closed_rooms(socket, rooms))
            case ["session", _, session, *_]:
                with self._registry.lock:
                    before = socket.shared.values
                    socket.shared.report(session, len(socket.sharers) == 1)
                    socket.follow_session(before)

    def _without_closed_rooms(self, socket: Socket, rooms: list[str]) -> list[str]:
        """The node lists a room until `close_room` is committed, which can wait for the quorum."""
        added = [room for room in rooms if room not in socket.rooms]
        removals = self._bridge.outbound.unacknowledged_removals() if added else set()
        closed = {room for room in added if close_room_frame(socket.namespace, room).text in removals}
        return [room for room in rooms if room not in closed]

    def _allows(self, attachments: int) -> bool:
        if not attachments or attachments <= max_attachments(self._server.packet_class):
            return True
        options = "allow_binary_packets or max_binary_attachment_count"
        self._bridge.warn_once("attachments", f"a client's packet with binary data is dropped, because of {options}")
        return False

    def _forget_session_writes(self, refusal: NodeWarning) -> None:
        with self._registry.lock:
            if socket := self._sockets.get(refusal.session_of):
                before = socket.shared.values
                socket.shared.forget_writes()
                socket.follow_session(before)

    def _submit(self, socket: Socket, job: Callable[..., Coroutine[Any, Any, None]], *args: object) -> None:
        """The later handlers of the connection wait for the end of this one, as in python-socketio."""
        self._bridge.runner.submit(socket.eio_sid, partial(job, *args), True, socket.context)

    def _has_namespace(self, name: str) -> bool:
        server = self._server
        known = (server.handlers, server.namespace_handlers, server.namespaces)
        return server.namespaces == "*" or any(name in names for names in known)

    def is_local(self, number: int) -> bool:
        socket = self._sockets.get(number)
        return socket is not None and not socket.connection["remote"]

    def look_ahead(self, frame: ConnectFrame) -> None:
        """The client of a lost worker must reconnect, and every event that it sends until then is lost."""
        if self.reconnects and origin_of(connect := Connect.read(frame)) is Origin.TAKEN_OVER:
            self.outbox.send("close", connect.connection_number)

    def _add(self, connect: Connect) -> None:
        siblings = self._connections.get(connect.connection_number, [])
        socket = Socket(self.outbox, connect, self._bridge.session_keys, siblings, self._is_placed, self.reconnects)
        # With a kept queue, a connected socket has missed the packets of old servers while it had no worker.
        has_gap = self._bridge.kept and socket.origin is Origin.UNSERVED
        if has_gap or (socket.origin is Origin.TAKEN_OVER and self.reconnects):
            return self._reconnect(socket)
        # Without a verdict, a new connection waits for the release, and then goes to the next worker.
        if self._last_early_event is not None and not socket.siblings:
            return
        if not self._has_namespace(socket.namespace):
            return socket.send(("refuse", {"message": "Unable to connect"}))
        socket.context = socket.siblings[0].context if socket.siblings else self._bridge.context.copy()
        # A client can recover its socket before the node of its old connection has reported the end.
        if (old := self._registry.get(socket.sid, socket.namespace)) and old.phase in SERVED:
            self.end_socket(old, Cause.REPLACED)
            job = partial(self.run_disconnect, old, "transport close")
            self._bridge.runner.submit(socket.eio_sid, job, True, old.context.copy())
        self._sockets[socket.number] = socket
        self._connections.setdefault(socket.connection_number, socket.siblings).append(socket)
        if socket.is_checked:
            self.checks.begin(socket.ref)
        self._submit(socket, self._admit, socket)

    def _forget(self, socket: Socket) -> None:
        with self._registry.lock:
            if self._sockets.pop(socket.number, None):
                socket.siblings.remove(socket)
                if not socket.siblings:
                    del self._connections[socket.connection_number]
        self.drains.note_end_of_socket(socket.number)

    def _accept(self, socket: Socket) -> None:
        if not socket.has_verdict:
            socket.send(("accept",))

    def _reconnect(self, socket: Socket) -> None:
        """Makes the client connect again by itself, with fresh credentials."""
        self.outbox.send("close", socket.connection_number)
        self._accept(socket)

    async def _may_start(self) -> bool:
        """Without a lease, another worker may have this one's keys, so no handler may start."""
        return await self._lease.until_valid(self._bridge.runner.wait)

    async def _answer_request(self, question: int, request: dict[str, Any]) -> None:
        if await self._may_start():
            await self._bridge.handshakes.answer(self.outbox, question, request)

    async def _admit(self, socket: Socket) -> None:
        """With `always_connect`, runs twice for a new socket: up to its verdict, and after the frame `connected`."""
        if not await self._may_start() or socket.phase not in CONNECTING:
            return
        current.set(socket)
        refusal: Refusal | None
        should_return = False
        try:
            if not (socket.has_verdict or await self._load_environ(socket)):
                # The client's next handshake gets the application's response.
                refusal, should_return = {"message": "Connection rejected by server"}, True
            elif await self._may_start() and self._begin_connect(socket):
                refusal = await self._connect(socket)
            else:
                return
        except Exception as error:
            refusal, should_return = {"message": "Internal error"}, should_retry(error)
            self.events.fail_connect(socket.number, LOGIN_FAILED, error)
            outcome = advice(should_return, "socketio.exceptions.ConnectionRefusedError")
            log.exception("the handler of 'connect' failed for socket %s. %s", socket.sid, outcome)
        with self._registry.lock:
            if socket.cause in (Cause.REFUSED, *LOST):
                # The next worker runs `connect` again, so nothing of this run is sent.
                socket.held.clear()
                socket.note_late_verdict(is_admitted=not refusal)
                return self._registry.remove(socket) if refusal else None
            if refusal:
                self.refuse(socket, refusal, should_return)
                socket.finish()
                return
            needs_verdict = not socket.has_verdict
            socket.restore_sessions()
            socket.admit()
            socket.share_session()
            self.touch(socket)
            # From `admit` on, other workers can fetch the socket. At `accept`, the node proposes it with its data.
            self.save_data()
            self.checks.end(socket.number, is_admitted=True)
            if needs_verdict:
                socket.send(("accept",))

    async def _load_environ(self, socket: Socket) -> bool:
        """Returns false if the application's HTTP stack refuses the connection's handshake."""
        if environ := self._registry.find_environ(socket):
            socket.environ = environ
            return True
        environ = self._environs.get(socket.connection_number)
        close = partial(self.outbox.send, "close", socket.connection_number)
        is_taken_over = socket.origin is Origin.TAKEN_OVER
        environ = environ or await self._bridge.handshakes.environ_for(socket.connection, is_taken_over, close)
        if not environ:
            return False
        with self._registry.lock:
            # The connection can have closed meanwhile.
            if socket.number in self._sockets:
                self._environs[socket.connection_number] = environ
        socket.environ = dict(environ)
        return True

    def _begin_connect(self, socket: Socket) -> bool:
        """Returns whether the `connect` handler must run now."""
        with self._registry.lock:
            if socket.phase is Phase.ENDED:
                return False
            if self._server.always_connect:
                self.checks.end(socket.number, is_admitted=True)
                if socket.phase is Phase.ADMITTING:
                    socket.accept_early()
                    socket.send(("accept",))
                    return False
            self._registry.add(socket)
            return True

    async def _connect(self, socket: Socket) -> Refusal | None:
        if self._bridge.open_flask_session:
            self._bridge.open_flask_session(socket)
        inherit_from_middleware(socket.environ)
        auth = self._bridge.decode(visible) if (visible := visible_auth(socket.auth)) else None
        trigger = partial(self._bridge.runner.call, self._server._trigger_event, "connect", socket.namespace)
        try:
            try:
                result = await trigger(socket.sid, socket.environ, auth)
            except TypeError as error:
                # The parameter for `auth` is optional. python-socketio tries without it after any `TypeError`.
                if auth and (is_for_application(socket.auth) or not lacks_parameter(error)):
                    raise
                result = await trigger(socket.sid, socket.environ)
                if not lacks_parameter(error):
                    self._bridge.warn_once("second connect", f"the handler of 'connect' ran twice, after {error!r}")
        except RefusedError as error:
            return self._encode_refusal(socket, error.error_args)
        except ConnectionRefusedError as error:
            # With this number, it comes from a server that the handler needs, and is no refusal of the client.
            if error.errno == errno.ECONNREFUSED:
                raise
            return {"message": "Connection refused by server"}
        return dict(RefusedError().error_args) if result is False else None

    def _encode_refusal(self, socket: Socket, refusal: Refusal) -> Refusal:
        """The application's JSON module may hide or convert a part of the data."""
        try:
            text = json_module(self._server.packet_class).dumps(refusal, separators=(",", ":"))
            return {"message": "Connection rejected by server", **json.loads(text)}
        except Exception:
            log.exception("the data of the refusal of socket %s cannot be sent", socket.sid)
            return {"message": str(refusal.get("message"))}

    def refuse(self, socket: Socket, refusal: Refusal, should_return: bool = False) -> None:
        """With `should_return`, the client sees only the end of its connection, and so connects again."""
        self._forget(socket)
        self.end_socket(socket, Cause.REFUSED)
        socket.release_held()
        self.checks.end(socket.number, is_admitted=False)
        if socket.origin is Origin.TAKEN_OVER or (should_return and socket.phase is Phase.RESUMING):
            self._reconnect(socket)
        elif socket.has_verdict:
            socket.send(("disconnect", False))
        else:
            if should_return:
                self.outbox.send("close", socket.connection_number)
            send_refusal(self.outbox, socket.number, socket.sid, refusal, log)

    async def _handle(self, socket: Socket, event: str, args: list[Any], ack: int, number: int) -> None:
        may_start = await self._may_start()
        self._unstarted_events.discard(number)
        if not may_start or socket.phase not in SERVED:
            return self.events.fail(number, SOCKET_ENDED)
        if self._server.async_handlers and self._server.is_asyncio_based():
            inherit(socket.context)
        current.set(socket)
        self._server.logger.info('received event "%s" from %s [%s]', event, socket.sid, socket.namespace)
        self.touched.add(socket)
        socket.running_handlers.append(event)
        current_event.set(running := RunningEvent())
        self.events.enter(number)
        try:
            event, *args = self._bridge.decode([event, *args])
            if event in self._server.reserved_events:
                return self.events.fail(number, NO_LISTENER)
            trigger = self._server._trigger_event
            result = await self._bridge.runner.call(trigger, event, socket.namespace, socket.sid, *args)
            if result is self._server.not_handled or (result is None and lacks_method(self._server, socket, event)):
                self.events.fail(number, NO_LISTENER)
            if running.has_changed_rooms:
                self._save_with_rooms(socket)
            if ack and running.gets_ack and result is not self._server.not_handled:
                answer = self._bridge.encode(arguments(result))
                self.outbox.write(ack_frame(socket.number, answer, ack))
            if self._bridge.session_keys and (self.outbox.immediate_jobs or socket.ref.is_stale):
                self._share_as_effect(socket)
        except BaseException as error:
            self.events.fail(number, HANDLER_FAILED, error)
            if not isinstance(error, Exception):
                raise
            log.exception("the handler of %r failed for socket %s", event, socket.sid)
        finally:
            socket.running_handlers.pop()
            self.events.finish(number)
        self.touch(socket)

    def _share_as_effect(self, socket: Socket) -> None:
        """`save_data` skips a stale socket. Its writes are not immediate effects, so a rerun would repeat them."""
        # `save_data` tries again, and logs the error.
        with self._registry.lock, contextlib.suppress(*JSON_ERRORS, RuntimeError):
            if socket.phase in SERVED or socket.ref.is_stale:
                socket.share_session()

    def _save_with_rooms(self, socket: Socket) -> None:
        """A join leaves at once. A join without rooms replicates what its handler has saved since then."""
        with self._registry.lock:
            if socket.phase is Phase.OPEN:
                self.touched.add(socket)
                self.save_data()
                socket.send(("join", []))

    async def _call_back(self, callback: Callable[..., object], args: list[Any]) -> None:
        current.set(None)
        try:
            if await self._may_start():
                await self._bridge.runner.call(callback, *self._bridge.decode(args))
        except Exception:
            log.exception("the callback of an emit failed")

    def end_socket(self, socket: Socket, cause: Cause, is_stopping: bool = False, is_final: bool = False) -> bool:
        """Every ending begins here. Returns whether the caller must go on with `run_disconnect`."""
        with self._registry.lock:
            if not socket.end(cause, is_stopping, is_final):
                return False
            is_connecting = socket.phase in CONNECTING
            if is_connecting and cause in LOST and self._registry.get(socket.sid, socket.namespace) is not socket:
                socket.finish()  # Its `connect` handler has not begun.
            elif socket.runs_disconnect or (not is_connecting and self.awaits_rooms()):
                return True
            elif not is_connecting:
                socket.finish()
            self._registry.remove(socket)
            return False

    def _end_in_order(
        self, socket: Socket, cause: Cause, reason: str, is_stopping: bool = False, is_final: bool = False
    ) -> None:
        if self.end_socket(socket, cause, is_stopping, is_final):
            self._submit(socket, self.run_disconnect, socket, reason)

    async def run_disconnect(self, socket: Socket, reason: str) -> None:
        """Does so once. The socket keeps its rooms and its session until the handler ends."""
        with self._registry.lock:
            if socket.cause is Cause.DISCONNECTED and socket in self.touched:
                # The socket's last event can be in the same message, and the client may recover.
                self.save_data()
            if not socket.begin_ending():
                return
            socket.release_held()
            if socket.ref.is_stale and socket.running_handlers:
                # The changes so far are those of an event's handler.
                self._share_as_effect(socket)
        token = current.set(socket)
        try:
            with socket.ending():
                if socket.runs_disconnect:
                    # python-socketio has reasons since 5.12.
                    args = (socket.sid, reason) if hasattr(self._server, "reason") else (socket.sid,)
                    trigger = self._server._trigger_event
                    try:
                        await self._bridge.runner.call(trigger, "disconnect", socket.namespace, *args)
                    finally:
                        if socket.ref.is_stale:
                            # In this context, the handler's changes are recorded and dropped.
                            self._share_as_effect(socket)
        except Exception:
            log.exception("the handler of 'disconnect' failed for socket %s", socket.sid)
        finally:
            current.reset(token)
            self._registry.remove(socket)

    def touch(self, socket: Socket) -> None:
        """Notes that the session may have changed."""
        self.touched.add(socket)
        self.outbox.wake()

    def share_sessions(self) -> None:
        """Called before a filter, which must see the sessions as they are now."""
        # The changes of a stale socket may be those of its `disconnect` handler.
        others = [socket for socket in [*self.touched] if not (socket.ref.is_stale and socket.phase in GONE)]
        for socket in filter(None, (*others, current.get())):
            socket.share_session()
            self._bridge.private_keys.note(socket)

    def save_data(self) -> None:
        self._bridge.handshakes.expire()
        with self._registry.lock:
            while self.touched:
                socket = self.touched.pop()
                try:
                    socket.save_data()
                    self._bridge.private_keys.note(socket)
                except (*JSON_ERRORS, RuntimeError):
                    log.exception("the session of socket %s cannot be saved", socket.sid)
                    socket.report_unsaved()

    def close_connections(self, waited: float) -> bool:
        """With the handover `reconnect`, closes each connection at a moment when it waits for no handler.

        A client that never pauses waits only for its events from before the handover.
        """
        self._is_leaving = True
        if not self.reconnects:
            return True
        if self._last_early_event is None:
            self._last_early_event = self.events.last_number
        last = self.events.last_number if waited < RELEASE_WAIT else self._last_early_event
        busy = self.events.busy_connections(last) & {*self._connections} if waited < drain_seconds() else set()
        self._close_all_but(busy - self._closed)
        return busy <= self._closed

    def _close_all_but(self, kept: set[int]) -> None:
        sockets = [socket for socket in [*self._sockets.values()] if socket.connection_number not in kept]
        numbers = {socket.connection_number for socket in sockets} - self._closed
        sockets = [socket for socket in sockets if socket.connection_number in numbers]
        self._closed |= numbers
        self.touched.update(sockets)
        self.save_data()
        for number in numbers:
            # After a planned close, the events that the client has sent meanwhile still arrive.
            self.outbox.send("close", number, True)

    def note_drained(self) -> None:
        if self.reconnects:
            for socket in [*self._sockets.values()]:
                self._end_in_order(socket, Cause.DISCONNECTED, "server disconnect")

    def awaits_rooms(self) -> bool:
        return bool(self._unstarted_events or self._bridge.waiting_events)

    def prepare_release(self) -> None:
        self.has_let_go = True
        sockets = list(self._sockets.values())
        self.touched.update(sockets)
        if self.reconnects:
            self._close_all_but(set())
        elif self._is_placed:
            self.save_data()
            for socket in sockets:
                self._end_in_order(socket, Cause.HANDED_OVER, HANDOVER)

    def note_release(self, is_stopping: bool) -> None:
        self._is_released_at_stop = is_stopping

    def spares(self, sid: object, socket: Socket | None, caller: Socket | None) -> bool:
        """Whether `disconnect` must leave a handed-over client alone. A handler that still runs can ban it."""
        if isinstance(sid, str) and sid in self.former_sids:
            return True
        is_in_handler = caller is not None and (bool(caller.running_handlers) or caller.phase in CONNECTING)
        return self._is_released_at_stop and socket is not None and not is_in_handler

    def has_queued_ends(self) -> bool:
        return any(socket.cause is Cause.LINK_LOST and socket.phase in SERVED for socket in [*self._sockets.values()])

    def is_passing_on(self) -> bool:
        return bool(self._bridge.standby.open_requests)

    def end(self, is_released: bool, is_stopping: bool) -> None:
        # With this lock, each call for a socket either is kept, or finds the link closed and goes to the backlog.
        with self._registry.lock:
            if not is_released:
                self.save_data()
            self.outbox.close()
        self._bridge.unlink()
        self._bridge.standby.note_end_of_link()
        if self.outbox.has_lost_calls:
            self._bridge.outbound.report_loss()
        self.let_go(is_released, is_stopping)

    def let_go(self, is_released: bool, is_stopping: bool) -> None:
        """If the link broke, the clients of its node count as disconnected. The others live on in another worker."""
        self._bridge.client_port = None
        self.drains.note_end_of_link()
        for socket in list(self._sockets.values()):
            self.former_sids.add(socket.sid)
            if not self.reconnects and (is_released or socket.connection["remote"]):
                self._end_in_order(socket, Cause.HANDED_OVER, HANDOVER, is_stopping)
            else:
                self._end_in_order(socket, Cause.LINK_LOST, "transport close", is_stopping)


def close_room_frame(namespace: str, room: str) -> Payload:
    return encode_frame("sockets_leave", namespace, [room], [], [room])


def lacks_method(server: Any, socket: Socket, event: object) -> bool:
    """Whether an event has gone to a class for its namespace, which acknowledges it even without a method for it."""
    classes = server.namespace_handlers
    if not classes or not (handler := classes.get(socket.namespace, classes.get("*"))):
        return False
    if any(name in server.handlers.get(space, ()) for space in (socket.namespace, "*") for name in (event, "*")):
        return False
    # A class with its own `trigger_event` may handle any event.
    package = getattr(handler.trigger_event, "__module__", "").partition(".")[0]
    return package in ("socketio", "flask_socketio") and not hasattr(handler, f"on_{event}")


def lacks_parameter(error: TypeError) -> bool:
    return "positional argument" in str(error)
