"""Adds connection state recovery to the `AsyncClient` of python-socketio 5.11 or newer."""

import asyncio
from typing import Any

import engineio  # type: ignore[import-untyped]
import socketio  # type: ignore[import-untyped]

RECOVERY = "flotilla:recovery"

# One poll brings all missed events, and the default is 16. The limit also applies to a server in this process.
engineio.payload.Payload.max_decode_packets = 1_000_000


class RecoveringClient(socketio.AsyncClient):  # type: ignore[misc]
    """Fires the event `reload` after each connect that may have lost events."""

    _reconnect_task: asyncio.Task[None] | None

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        # Each of these has one entry for each namespace.
        self._claims: dict[str, dict[str, str]] = {}
        self._answers: dict[str, dict[str, Any]] = {}
        self._early_events: dict[str, list[tuple[int | None, list[Any]]]] = {}
        self._attempt_ended = asyncio.Event()

    async def connect(self, *args: Any, **options: Any) -> None:
        """Begins a login, which never recovers an earlier socket."""
        if not self.connected:
            await self._end_login()
        self._attempt_ended.clear()
        try:
            # The library's default of one second is too short for a recovery during an election.
            await super().connect(*args, **{"wait_timeout": 20, **options})
        finally:
            self._attempt_ended.set()

    async def disconnect(self) -> None:
        """Ends the login, also while the client is offline."""
        await self._end_login()
        await super().disconnect()

    async def _end_login(self) -> None:
        reconnecting = self._reconnect_task
        if reconnecting is asyncio.current_task():
            return  # The library's reconnection calls `connect` and `disconnect` too.
        self._claims.clear()
        if reconnecting:
            await asyncio.sleep(0)  # A new task first resets `_reconnect_abort`.
            self._reconnect_abort.set()
            await reconnecting
            self._reconnect_task = None
            await super().disconnect()
            self._claims.clear()

    async def _send_packet(self, packet: Any) -> None:
        if packet.packet_type == socketio.packet.CONNECT:
            packet.data = {**packet.data, **self._claims.get(packet.namespace, {}), RECOVERY: True}
            self._early_events[packet.namespace] = []
            # aiohttp would silently retry a broken poll, and the events of that poll would be lost.
            self.eio.http._retry_connection = False
        await super()._send_packet(packet)

    async def _handle_connect(self, namespace: str | None, data: dict[str, Any]) -> None:
        namespace = namespace or "/"
        self._claims.pop(namespace, None)
        self._answers[namespace] = data
        for ack_id, event in self._early_events.pop(namespace, []):
            await self._handle_event(namespace, ack_id, event)
        await super()._handle_connect(namespace, data)
        if RECOVERY not in data:
            await self._trigger_event("reload", namespace)

    async def _handle_event(self, namespace: str | None, ack_id: int | None, data: list[Any]) -> None:
        namespace = namespace or "/"
        if namespace in self._early_events:
            # Only the CONNECT tells whether events have offsets.
            self._early_events[namespace].append((ack_id, data))
            return
        answer = self._answers[namespace]
        claim = self._claims.get(namespace)
        if data[0] == RECOVERY and RECOVERY in answer and claim is None:
            self._claims[namespace] = {key: data[1][key] for key in ("pid", "offset") if data[1]["pid"]}
            if not data[1]["recovered"]:
                await self._trigger_event("reload", namespace)
            return
        has_offsets = RECOVERY in answer or "pid" in answer
        if has_offsets and ack_id is None and len(data) > 1 and isinstance(data[-1], str | None):
            *data, offset = data
            if claim and offset:
                claim["offset"] = offset
        await super()._handle_event(namespace, ack_id, data)

    async def _handle_disconnect(self, namespace: str | None) -> None:
        self._claims.pop(namespace or "/", None)
        # A DISCONNECT that the client has missed follows the CONNECT at once. The library would ignore it.
        await self._attempt_ended.wait()
        await super()._handle_disconnect(namespace)

    async def _handle_eio_disconnect(self, *reason: str) -> None:
        """The library passes a reason from 5.12 on."""
        if not self.connected:
            # Fails the attempt now, instead of after `wait_timeout`.
            self.namespaces.clear()
            self.failed_namespaces = list(self.connection_namespaces)
            self._connect_event.set()
        reconnecting = self._reconnect_task
        await super()._handle_eio_disconnect(*reason)
        if reconnecting and self._reconnect_task and self._reconnect_task is not reconnecting:
            # Older versions start a second task when an attempt of the first one breaks.
            self._reconnect_task.cancel()
            self._reconnect_task = reconnecting
