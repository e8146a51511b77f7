"""The sockets of one link: passes the node's frames to handlers, and hands the sockets over at the end."""

import asyncio
import inspect
import logging
from collections.abc import Callable, Coroutine
from typing import Any

from .link import Link
from .socket import NEW, Socket

Handler = Callable[..., object]
# A client must not be able to call these handlers by sending an event.
RESERVED_EVENTS = ("connect", "connection", "disconnect")
# Seconds for running handlers: while the clients wait, and after other workers have taken them over.
RELEASE_WAIT, FINISH_WAIT = 0.5, 4.5

log = logging.getLogger("flotilla_worker")


class RefusedError(Exception):
    """Raised by a `connect` handler. The client gets `message` and `data` in its `connect_error`."""

    def __init__(self, message: str, data: object = None) -> None:
        super().__init__(message)
        self.data = data


class Dispatcher:
    def __init__(self, link: Link, handlers: dict[str, dict[str, Handler]], tasks: set[asyncio.Task[None]]) -> None:
        self.link = link
        self.leaving = asyncio.Event()
        self._handlers = handlers
        self._tasks = tasks
        self._sockets: dict[int, Socket] = {}
        self._touched: set[Socket] = set()
        self._drained, self._released = asyncio.Event(), asyncio.Event()

    def receive(self, frame: list[Any]) -> None:
        match frame:
            case ["event" | "connected" | "disconnected" | "room" | "rooms", number, *_] if number in self._sockets:
                self._receive_for(self._sockets[number], frame)
            case ["connect", number, _, _, _, stage, *_]:
                socket = self._sockets[number] = Socket(self.link, frame)
                self._spawn(self._admit(socket, stage))
            case ["namespace", question, name, *_]:
                self.link.send("verdict", question, None if name in self._handlers else "Invalid namespace")
            case ["answer", ask, args, *_]:
                self._settle(ask, args)
            case ["answered", ask, *_]:
                self._settle(ask, None)
            case ["warning", message, *_]:
                log.warning("the node reports: %s", message)
            case ["stopping", *_]:
                self.leaving.set()
            case ["drained", *_]:
                self._drained.set()
            case ["released", *_]:
                self._released.set()

    def _receive_for(self, socket: Socket, frame: list[Any]) -> None:
        match frame:
            case ["event", _, [str(event), *args], _, ack, *_]:
                if event not in RESERVED_EVENTS and event in self._handlers[socket.namespace]:
                    self._spawn(self._handle(socket, event, args, ack))
            case ["connected", *_]:
                socket.connected = True
                self._spawn(self._handle(socket, "connection", []))
            case ["disconnected", _, reason, *_]:
                self._disconnect(socket, reason)
            case ["room", _, room, joined, *_]:
                (socket.rooms.add if joined else socket.rooms.discard)(room)
            case ["rooms", _, rooms, *_]:
                socket.rooms = {socket.id, *rooms}

    def _settle(self, ask: int, args: list[Any] | None) -> None:
        answer = self.link.questions.get(ask)
        if answer is None or answer.done():
            return
        if args is None:
            answer.set_exception(ConnectionError("the socket or the link ended before the ack"))
        else:
            answer.set_result(args)

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _call(self, socket: Socket, event: str, args: list[Any]) -> object:
        handler = self._handlers[socket.namespace].get(event)
        self._touched.add(socket)
        result = handler(socket, *args) if handler else None
        if inspect.isawaitable(result):
            result = await result
            socket.save_data()
        return result

    async def _handle(self, socket: Socket, event: str, args: list[Any], ack: int = 0) -> None:
        try:
            result = await self._call(socket, event, args)
            if ack:
                values = () if result is None else result if isinstance(result, tuple) else (result,)
                self.link.send_args(("ack", socket.number), values, (ack,))
        except Exception:
            log.exception("the handler of %r failed for socket %s", event, socket.id)

    async def _admit(self, socket: Socket, stage: int) -> None:
        if socket.namespace not in self._handlers:
            return self._refuse(socket, RefusedError("Invalid namespace"))
        try:
            await self._call(socket, "connect", [])
        except RefusedError as refusal:
            return self._refuse(socket, refusal)
        except Exception:
            log.exception("the handler of 'connect' failed for socket %s", socket.id)
            return self._refuse(socket, RefusedError("Internal error"))
        self.link.send("accept", socket.number)
        if stage != NEW and socket.number in self._sockets:
            socket.connected = True
            await self._handle(socket, "connection", [])

    def _refuse(self, socket: Socket, refusal: RefusedError) -> None:
        self._sockets.pop(socket.number, None)
        self.link.send("refuse", socket.number, {"message": str(refusal), "data": refusal.data})

    def _disconnect(self, socket: Socket, reason: str) -> None:
        del self._sockets[socket.number]
        if socket.connected:
            socket.connected = False
            self._spawn(self._handle(socket, "disconnect", [reason]))

    def save_data(self) -> None:
        while self._touched:
            socket = self._touched.pop()
            try:
                socket.save_data()
            except (TypeError, ValueError, RecursionError):
                log.exception("the data of socket %s cannot be saved", socket.id)

    async def hand_over(self) -> None:
        self.link.send("drain")
        await self._drained.wait()
        await self._finish_handlers(RELEASE_WAIT)
        self.link.send("release")
        await self._released.wait()
        await self._finish_handlers(FINISH_WAIT)

    async def _finish_handlers(self, seconds: float) -> None:
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=seconds)
        await self.link.flush(self.save_data)

    def end(self) -> None:
        """Cleans up after the link has closed. If the link broke, the clients of its node count as disconnected."""
        for ask in self.link.questions:
            self._settle(ask, None)
        for socket in list(self._sockets.values()):
            if self._released.is_set() or socket.connection["remote"]:
                socket.connected = False
            self._disconnect(socket, "transport close")
