"""The sockets of this worker by their ids, mirrored into the manager of python-socketio."""

import threading
from collections import Counter
from collections.abc import Iterable
from typing import Any

from flotilla_worker.link.payload import room_name
from flotilla_worker.sockets.life import Origin

from ..handshakes.environ import Environ
from .socket import Socket


class Registry:
    """Applications read `sio.rooms()`, `sio.environ` and `sio.manager`, which cover one process as with Redis."""

    def __init__(self, server: Any) -> None:
        # Guards all state of the sockets. No handler runs while it is held.
        self.lock = threading.RLock()
        # A kept manager joins this list. Its class may subscribe to a channel for each room.
        self.managers = [server.manager]
        self._server = server
        self._sockets: dict[tuple[str, str], Socket] = {}
        self._counts = Counter[str]()
        # The rooms with members that are no strings, such as `7`, by namespace and name.
        self._other_keys: dict[tuple[str, str], set[object]] = {}

    def get(self, sid: object, namespace: str) -> Socket | None:
        return self._sockets.get((namespace, sid)) if isinstance(sid, str) else None

    def mirror_into(self, kept: Any) -> None:
        """Replaces an earlier kept manager."""
        with self.lock:
            self.managers[1:] = [kept]
            for socket in self._sockets.values():
                for room in (None, socket.sid, *socket.rooms.values()):
                    kept.basic_enter_room(socket.sid, socket.namespace, room, eio_sid=socket.eio_sid)

    def find_environ(self, socket: Socket) -> Environ | None:
        """The sockets of a connection share it. Returns `None` for the first."""
        with self.lock:
            known: list[Environ] = [self._server.environ.get(socket.eio_sid)]
            known += [other.environ for other in socket.siblings]
            return next(filter(None, known), None)

    def add(self, socket: Socket) -> None:
        with self.lock:
            # After a recovery, a handler of the old connection can still be running.
            if old := self.get(socket.sid, socket.namespace):
                self._drop(old)
            self._counts[socket.eio_sid] += 1
            socket.environ = self._server.environ.setdefault(socket.eio_sid, socket.environ)
            socket.environ["flotilla.recovered"] = socket.origin is Origin.TAKEN_OVER
            self._sockets[socket.namespace, socket.sid] = socket
            for room in (None, socket.sid):
                for manager in self.managers:
                    manager.basic_enter_room(socket.sid, socket.namespace, room, eio_sid=socket.eio_sid)
            self.set_rooms(socket, socket.first_rooms)

    def remove(self, socket: Socket) -> None:
        with self.lock:
            if self.get(socket.sid, socket.namespace) is socket:
                self._drop(socket)

    def _drop(self, socket: Socket) -> None:
        del self._sockets[socket.namespace, socket.sid]
        for room in (*socket.rooms.values(), socket.sid, None):
            self._remove_from(socket, room)
        # A kept manager stores the callbacks of emits to this sid.
        for manager in self.managers:
            manager.callbacks.pop(socket.sid, None)
        self._counts[socket.eio_sid] -= 1
        if not self._counts[socket.eio_sid]:
            del self._counts[socket.eio_sid], self._server.environ[socket.eio_sid]

    def enter(self, socket: Socket, room: object) -> None:
        """Raises `ValueError` if python-socketio refuses the room."""
        name = room_name(room)
        with self.lock:
            if name not in socket.rooms and name != socket.sid and self.get(socket.sid, socket.namespace) is socket:
                for manager in self.managers:
                    manager.basic_enter_room(socket.sid, socket.namespace, room, eio_sid=socket.eio_sid)
                socket.rooms[name] = room
                if room != name:
                    self._other_keys.setdefault((socket.namespace, name), set()).add(room)

    def leave(self, socket: Socket, room: object) -> None:
        with self.lock:
            if room_name(room) in socket.rooms:
                self._remove_from(socket, socket.rooms.pop(room_name(room)))

    def _remove_from(self, socket: Socket, room: object) -> None:
        for manager in self.managers:
            manager.basic_leave_room(socket.sid, socket.namespace, room)
        if self._other_keys and room not in self.managers[0].rooms.get(socket.namespace, ()):
            place = socket.namespace, room_name(room)
            if keys := self._other_keys.pop(place, set()) - {room}:
                self._other_keys[place] = keys

    def mirror(self, socket: Socket, name: str, is_member: bool) -> bool:
        """Follows a change that the cluster has made. Returns false if python-socketio refuses the room."""
        with self.lock:
            if self.get(socket.sid, socket.namespace) is not socket:
                socket.first_rooms = [room for room in socket.first_rooms if room != name] + [name] * is_member
            elif name == socket.sid:
                pass  # A socket is always in the room of its id.
            elif not is_member:
                self.leave(socket, name)
            else:
                try:
                    self.enter(socket, name)
                except ValueError:
                    return False
            return True

    def set_rooms(self, socket: Socket, names: list[str]) -> None:
        with self.lock:
            for name in {*socket.rooms, socket.sid}.difference(names):
                self.mirror(socket, name, False)
            for name in names:
                self.mirror(socket, name, True)

    def _keys_of(self, namespace: str, name: str) -> tuple[object, ...]:
        return name, *self._other_keys.get((namespace, name), ())

    def participants(self, namespace: str, rooms: Iterable[object]) -> list[Socket]:
        """Looks rooms up as python-socketio does, where the room `None` has all sockets."""
        with self.lock:
            index = self._server.manager.rooms.get(namespace, {})
            # A socket has the room `7` after its own join, but "7" after a join by another worker.
            keys = {key for room in rooms for key in (room, *self._keys_of(namespace, room_name(room)))}
            sids = {sid for key in keys for sid in index.get(key, ())}
            return [socket for sid in sids if (socket := self.get(sid, namespace))]
