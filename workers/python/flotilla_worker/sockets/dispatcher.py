"""The sockets of one link: passes the node's frames to handlers."""

import asyncio
import inspect
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any

from ..calls.confirmations import Confirmations
from ..calls.members import FIRST_ASK, Members
from ..calls.presence import Batch, Presence
from ..calls.questions import Questions
from ..calls.refusals import NodeWarning, send_refusal
from ..link.connect_frame import Connect
from ..link.frames import Frame
from ..link.lease import Lease
from ..link.link_core import Node
from ..link.outbox import Outbox
from ..link.payload import JSON_ERRORS, ack_frame, encode_args
from ..settings import log
from .failures import advice, should_retry
from .life import HANDOVER, SERVED, Cause, Origin, Phase
from .open_events import CONNECTION_FAILED, HANDLER_FAILED, LOGIN_FAILED, NO_LISTENER, SOCKET_ENDED, OpenEvents
from .socket import LinkParts, Socket

Handler = Callable[..., object]
# A client must not be able to call these handlers by sending an event.
RESERVED_EVENTS = ("connect", "connection", "disconnect")
# Beyond this number, the socket that was sent back first is forgotten.
MAX_SENT_BACK = 10_000


class RefusedError(Exception):
    """Raised by a `connect` handler. The client gets `message` and `data` in its `connect_error`."""

    def __init__(self, message: str, data: object = None) -> None:
        super().__init__(message)
        self.data = data


async def wait_for_future(future: Future[None], seconds: float) -> None:
    await asyncio.wait([asyncio.wrap_future(future)], timeout=seconds)


class Dispatcher:
    reconnects = False

    def __init__(
        self,
        outbox: Outbox,
        node: Node,
        lease: Lease,
        handlers: dict[str, dict[str, Handler]],
        spawn: Callable[[Coroutine[None, None, None]], None],
        on_end: Callable[[], None],
        presence: Presence,
        members: Members,
        confirmations: Confirmations,
        note_emit: Callable[[], None],
    ) -> None:
        self.outbox = outbox
        self.events = OpenEvents(outbox, log)
        self.questions = Questions()
        self.parts = LinkParts(outbox, self.questions, confirmations, note_emit, bool(node.welcome.get("placement")))
        self._handlers = handlers
        self._lease = lease
        # Keeps the order of the handlers that wait for the lease.
        self._lease_queue = asyncio.Lock()
        self._lease_waits = 0
        self._spawn = spawn
        self._on_end = on_end
        self.has_let_go = False
        self._confirmations = confirmations
        self._presence, self._members = presence, members
        self._sockets: dict[int, Socket] = {}
        self._touched: set[Socket] = set()
        # The ids of connected sockets that a handler has refused once, the oldest first.
        self._sent_back: dict[str, None] = {}
        self._is_released = False
        presence.note_link(node.welcome)
        members.note_link(outbox)

    def note_move(self, node: Node) -> None:
        self._presence.note_link(node.welcome)

    def receive(self, frame: Frame) -> None:
        if frame[0] in ("answered", "sockets", "warning"):
            self._confirmations.receive(frame)
        match frame:
            case ["event" | "connected" | "disconnected" | "room" | "rooms" | "session", number, *_] if (
                number in self._sockets
            ):
                self._receive_for(self._sockets[number], frame)
            case ["event", number, [event, *_], *_]:
                self.events.drop(number, SOCKET_ENDED, event)
            case ["outbox", *_]:
                self.parts.drains.receive(frame)
            case ["resumed", connections, *_]:
                local = set(connections)
                for socket in self._sockets.values():
                    socket.connection["remote"] = socket.connection_number not in local
            case ["lease", *_] if self.outbox.outbound.is_muted:
                self._confirmations.settle_all(None)
            case ["connect", *_]:
                self._add(Connect.read(frame))
            case ["namespace", question, name, *_]:
                self.outbox.send("verdict", question, None if name in self._handlers else "Invalid namespace")
            case ["presence", question, events, *_]:
                if self._presence.receive(Batch(self.outbox, question, events)):
                    self._spawn(self._presence.run())
            case ["answer" | "answered", ask, *_] | ["warning", _, _, ask, *_] if ask >= FIRST_ASK:
                self._members.receive(ask, frame)
            case ["answer", ask, args, *_]:
                self.questions.answer(ask, args)
            case ["answered", ask, *_]:
                self.questions.fail(ask, "the socket or the node has not answered")
            case ["sockets_part", ask, sockets, *_]:
                self.questions.add_part(ask, sockets)
            case ["sockets", ask, sockets, True, *_]:
                self.questions.answer(ask, sockets)
            case ["sockets", ask, *_]:
                self.questions.fail(ask, "a node has not answered, so the list of sockets would be incomplete")
            case ["warning", _, *_]:
                refusal = NodeWarning.read(frame)
                log.warning("the node reports: %s", str(refusal))
                self.questions.fail(refusal.ask, refusal.message, refusal.code)
                if refusal.session_of in self._sockets:
                    self._sockets[refusal.session_of].session_copy.forget_writes()

    def _add(self, connect: Connect) -> None:
        socket = Socket(connect, self.parts)
        self._sockets[connect.number] = socket
        if connect.check:
            self.parts.checks.begin(socket._ref)
        self._spawn(self._admit(socket))

    def _receive_for(self, socket: Socket, frame: Frame) -> None:
        match frame:
            case ["event", _, [event, *args], _, ack, *_]:
                if (
                    isinstance(event, str)
                    and event not in RESERVED_EVENTS
                    and event in self._handlers[socket.namespace]
                ):
                    number = self.events.add(socket.number, socket.connection_number, event, ack)
                    self._spawn(self._handle(socket, event, args, ack, number))
                else:
                    self.events.drop(socket.number, NO_LISTENER, event)
            case ["connected", *_]:
                socket._ref.is_connected = True
                socket._life.open()
                self._spawn(self._handle(socket, "connection", []))
            case ["disconnected", _, reason, *_]:
                # The socket's last event can be in the same message, and the client may recover.
                self.save_data()
                self._end_socket(socket, Cause.DISCONNECTED, reason)
            case ["room", _, room, joined, *_] if room != socket.id:
                (socket.rooms.add if joined else socket.rooms.discard)(room)
            case ["rooms", _, rooms, *_]:
                socket.rooms = {socket.id, *rooms}
            case ["session", _, session, *_]:
                socket.session_copy.report(session)

    async def _may_start(self) -> bool:
        """Without a lease, another worker may have this one's keys, so no handler but `disconnect` may start."""
        if not self._lease_waits and self._lease.is_valid(time.monotonic()):
            return True
        self._lease_waits += 1
        try:
            async with self._lease_queue:
                return await self._lease.until_valid(wait_for_future)
        finally:
            self._lease_waits -= 1

    async def _call(self, socket: Socket, event: str, args: list[Any]) -> object:
        handler = self._handlers[socket.namespace].get(event)
        self._touched.add(socket)
        result = handler(socket, *args) if handler else None
        if inspect.isawaitable(result):
            life = socket._life
            life.running_handlers.append(event)
            life.is_in_connection_handler |= event == "connection"
            try:
                result = await result
            finally:
                life.running_handlers.pop()
                life.is_in_connection_handler &= event != "connection"
                self._touched.add(socket)
                self.outbox.wake()
        return result

    async def _handle(self, socket: Socket, event: str, args: list[Any], ack: int = 0, number: int = 0) -> None:
        """`number` is that of a client's event in `events`."""
        if not await self._may_start() and event != "disconnect":
            return self.events.fail(number, SOCKET_ENDED)
        self.events.enter(number)
        try:
            result = await self._call(socket, event, args)
            if ack:
                values = () if result is None else result if isinstance(result, tuple) else (result,)
                answer = self.outbox.packet_limits.check(encode_args(values), len(values))
                self.outbox.write(ack_frame(socket.number, answer, ack))
        except BaseException as error:
            self.events.fail(number, HANDLER_FAILED, error)
            if not isinstance(error, Exception):
                raise
            if event == "connection":
                self.events.fail_connect(socket.number, CONNECTION_FAILED, error)
            log.exception("the handler of %r failed for socket %s", event, socket.id)
        self.events.finish(number)

    async def _admit(self, socket: Socket) -> None:
        if not await self._may_start():
            return
        try:
            if socket.namespace not in self._handlers:
                raise RefusedError("Invalid namespace")
            await self._call(socket, "connect", [])
        except Exception as error:
            return self._turn_away(socket, error)
        if socket.has_ended and not socket._life.cause:
            return self._end_socket(socket, Cause.REFUSED)
        self._sent_back.pop(socket.id, None)
        # From `admit` on, other workers can fetch the socket. At `accept`, the node proposes it with its data.
        self.save_data()
        self.parts.checks.end(socket.number, is_admitted=True)
        self.outbox.send("accept", socket.number)
        is_resuming = socket._life.phase is Phase.RESUMING
        socket._life.admit()
        if is_resuming:
            await self._handle(socket, "connection", [])

    def _turn_away(self, socket: Socket, error: Exception) -> None:
        """A client connects again after its connection has closed, but not after a refusal."""
        has_just_recovered = self.parts.checks.end(socket.number, is_admitted=False)
        self._end_socket(socket, Cause.REFUSED)
        is_connected = socket._life.origin is not Origin.NEW
        should_return = False
        if not isinstance(error, RefusedError):
            self.events.fail_connect(socket.number, LOGIN_FAILED, error)
            should_return = should_retry(error)
            outcome = advice(should_return, "RefusedError")
            log.error("the handler of 'connect' failed for socket %s. %s", socket.id, outcome, exc_info=error)
        # The credentials are as old as the connection. A client that recovers the socket brings fresh ones.
        if is_connected and not has_just_recovered and socket.id not in self._sent_back:
            should_return, self._sent_back[socket.id] = True, None
            if len(self._sent_back) > MAX_SENT_BACK:
                del self._sent_back[next(iter(self._sent_back))]
        if should_return:
            self.outbox.send("close", socket.connection_number)
        if should_return and is_connected:
            return self.outbox.send("accept", socket.number)
        refusal = error if isinstance(error, RefusedError) else RefusedError("Internal error")
        send_refusal(self.outbox, socket.number, socket.id, {"message": str(refusal), "data": refusal.data}, log)

    def _end_socket(self, socket: Socket, cause: Cause, reason: str = HANDOVER, is_stopping: bool = False) -> None:
        life = socket._life
        if life.end(cause, is_stopping, is_final=reason.endswith("namespace disconnect")):
            self._sockets.pop(socket.number, None)
            self.parts.drains.note_end_of_socket(socket.number)
            if socket.connected and life.runs_disconnect:
                life.begin_ending()
                self._spawn(self._run_disconnect(socket, reason))
            else:
                life.finish()

    async def _run_disconnect(self, socket: Socket, reason: str) -> None:
        with socket._life.ending():
            await self._handle(socket, "disconnect", [reason])

    def save_data(self) -> None:
        while self._touched:
            socket = self._touched.pop()
            try:
                socket.save_data()
            except JSON_ERRORS:
                # Of a dictionary, the other keys are saved, and the log names each unsavable key once.
                if not isinstance(socket.data, dict):
                    log.exception("the data of socket %s cannot be saved. Keep only JSON in it", socket.id)

    def remaining_sockets(self) -> list[Socket]:
        """The accepted sockets that no other worker can have yet. Any thread may call it."""
        sockets = [] if self._is_released else list(self._sockets.values())
        return [socket for socket in sockets if socket._life.phase in SERVED]

    def close_connections(self, _waited: float) -> bool:
        return True

    def is_local(self, number: int) -> bool:
        socket = self._sockets.get(number)
        return socket is not None and not socket.connection["remote"]

    def look_ahead(self, frame: Frame) -> None:
        pass

    def note_drained(self) -> None:
        pass

    def awaits_rooms(self) -> bool:
        return False

    def prepare_release(self) -> None:
        self.has_let_go = True
        self._touched.update(self._sockets.values())
        if self.parts.is_placed:
            self.save_data()
            for socket in list(self._sockets.values()):
                self._end_socket(socket, Cause.HANDED_OVER)

    def note_release(self, is_stopping: bool) -> None:
        self._is_released = True

    def has_queued_ends(self) -> bool:
        return False

    def is_passing_on(self) -> bool:
        return False

    def end(self, is_released: bool, is_stopping: bool) -> None:
        self.outbox.close()
        self._on_end()
        self.questions.abandon()
        self._members.note_end_of_link()
        self._confirmations.note_end_of_link()
        self.let_go(is_released, is_stopping)

    def let_go(self, is_released: bool, is_stopping: bool) -> None:
        """If the link broke, the clients of its node count as disconnected."""
        self.parts.drains.note_end_of_link()
        for socket in list(self._sockets.values()):
            if is_released or socket.connection["remote"]:
                self._end_socket(socket, Cause.HANDED_OVER, HANDOVER, is_stopping)
            else:
                self._end_socket(socket, Cause.LINK_LOST, "transport close")
