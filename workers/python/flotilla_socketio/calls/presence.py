"""Adds `members` and `on_presence` to the servers of python-socketio."""

from typing import Any

from flotilla_worker import ConfigurationError
from flotilla_worker.calls.members import RoomMember, member_rooms
from flotilla_worker.calls.presence import P, check_handler
from flotilla_worker.data.session import Filter

from ..settings import log
from ..sockets.threads import run_blocking
from . import local_servers
from .bridge import Bridge


class PresenceServer:
    bridge: Bridge | None

    def on_presence(self, handler: P) -> P:
        """Registers the function that gets lists of events: who has joined and left the rooms with presence.

        It needs `presence.notify = "application"` on the nodes. The cluster repeats a list until the function returns
        within `webhook.timeout`. So store the last `seq` together with the changes, and skip the events up to it.
        """
        check_handler(handler, can_await=isinstance(self, AsyncPresence))
        if self.bridge:
            self.bridge.presence.set_handler(handler)
        else:
            log.warning("the handler of on_presence gets no events, because this server runs without a cluster")
        return handler

    async def _read_members(self, to: object, namespace: str | None, is_narrowed: bool) -> list[RoomMember]:
        if not (rooms := member_rooms(to, namespace or "/", is_narrowed)):
            return []
        if local_servers.is_listening(self):
            return local_servers.members([self], namespace or "/", rooms)
        if not self.bridge:
            raise ConfigurationError("members needs a cluster, or a server that listens without one. Set FLOTILLA_URL")
        return await self.bridge.members.read(namespace or "/", rooms, self.bridge.runner.wait_alone)


class AsyncPresence(PresenceServer):
    async def members(
        self,
        to: Any = None,
        room: Any = None,
        namespace: str | None = None,
        *,
        skip_sid: Any = None,
        ignore_queue: bool = False,
        session: Filter | None = None,
    ) -> list[RoomMember]:
        """Returns the users in one room or several, on all nodes, sorted by room and user.

        Raises `ClusterError`. Its code is "BadTarget" for a room outside `presence.rooms`, for no room, and for
        `skip_sid`, `ignore_queue` and `session`, which select sockets and not users.
        """
        is_narrowed = skip_sid is not None or ignore_queue or session is not None
        return await self._read_members(room if to is None else to, namespace, is_narrowed)


class BlockingPresence(PresenceServer):
    def members(
        self,
        to: Any = None,
        room: Any = None,
        namespace: str | None = None,
        *,
        skip_sid: Any = None,
        ignore_queue: bool = False,
        session: Filter | None = None,
    ) -> list[RoomMember]:
        """See `AsyncPresence.members`."""
        is_narrowed = skip_sid is not None or ignore_queue or session is not None
        return run_blocking(self._read_members(room if to is None else to, namespace, is_narrowed))
