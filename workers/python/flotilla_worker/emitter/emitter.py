"""Reaches clients from a process that is no worker, with the methods of python-socketio's write-only manager."""

import asyncio
import base64
import functools
import os
import re
from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, ParamSpec, TypeVar

from ..calls.guests import guests_of
from ..calls.members import RoomMember, member_rooms
from ..data.session import Filter, checked_filter
from ..link.codec import arguments, encode
from ..link.payload import room_name, room_names, target_rooms, to_json
from ..process.program import shortened
from .batch import Batch, Call, send_alone, send_or_collect, without_blocking
from .local import LocalClient, local_client
from .push import PushClient

P = ParamSpec("P")
T = TypeVar("T")
# It travels in an HTTP header, which loses spaces at both ends.
IDEMPOTENCY_KEY = re.compile(r"(?! )[ -~]{1,255}(?<! )")
# How the addresses of python-socketio's message queues begin.
QUEUES = ("redis", "valkey", "unix", "amqp", "kafka", "zmq")


def target(namespace: str | None, rooms: object, skip: object, session: Filter | None) -> dict[str, Any]:
    # `everyone` also allows a filter on a key without an index.
    to: dict[str, Any] = {"everyone": True} if rooms is None else {"rooms": room_names(rooms)}
    if skip is not None:
        to["except"] = room_names(skip)
        if len(to.get("rooms", ())) == 1 and (sid := to["rooms"][0]) in to["except"]:
            to |= {"rooms": [guests_of(sid)], "except": [name for name in to["except"] if name != sid]}
    if session is not None:
        to["session"] = checked_filter(session)
    return {"namespace": namespace or "/", **to}


def check_sockets(sid: object, session: Filter | None) -> None:
    if sid is None and session is None:
        raise ValueError("Select the sockets with sid or with session")


class Emitter:
    """Each call returns when the cluster has committed it, or raises `PushError`.

    `url` has the `push.address` of nodes, with commas between them. Defaults: FLOTILLA_PUSH_URL and FLOTILLA_PUSH_KEY.
    The address of a message queue counts as no `url`, and its options are ignored. With a `channel`, the nodes refuse
    each call if their application has a different one. `json` is a module with `dumps`. `timeout` limits the seconds
    for all attempts of one call.

    Without any URL, calls reach the process's own server while it listens, and otherwise raise `ConfigurationError`.
    For 5 minutes, the same call with the same `idempotency_key` takes effect only once.
    """

    batch = Batch

    def __init__(
        self,
        url: str | None = None,
        channel: str | None = None,
        write_only: bool = True,
        logger: object = None,
        json: Any = None,
        *,
        key: str | None = None,
        timeout: float = 15,
        redis_options: object = None,
    ) -> None:
        self.json = json
        is_queue = isinstance(url, str) and url.startswith(QUEUES)
        self._url = None if is_queue else url
        self._push_client = functools.cache(lambda: PushClient(self._url, key, timeout, shortened(channel or "")))
        self._has_cluster = False
        # Flask-SocketIO also creates a write-only manager for a server that gets its application later.
        if not is_queue:
            self._client()

    def _client(self) -> PushClient | LocalClient:
        """Runs before each call, because an application may read its `.env` file after it has created the emitter."""
        self._has_cluster |= bool(self._url or os.environ.get("FLOTILLA_PUSH_URL") or os.environ.get("FLOTILLA_URL"))
        return self._push_client() if self._has_cluster else local_client

    def emit(
        self,
        event: str,
        data: Any = None,
        namespace: str | None = None,
        room: Any = None,
        skip_sid: Any = None,
        callback: object = None,
        to: Any = None,
        *,
        session: Filter | None = None,
        ignore_queue: bool = False,
        count: bool = False,
        idempotency_key: str | None = None,
    ) -> int | None:
        """Without rooms and without `session`, emits to the whole namespace. A tuple is several arguments.

        With `count`, returns the number of connected sockets that match. It returns `None` if the cluster already knew
        the call's idempotency key, because it does not store the first attempt's count.

        `ignore_queue` limits an emit without `session` to the clients of this process, and an emitter has none.
        """
        if ignore_queue and session is None:
            return 0 if count else None
        if callback is not None:
            raise RuntimeError("Only a server that runs as a worker can emit with a callback")
        args = encode(arguments(data), self.json)
        fields: dict[str, Any] = {"to": target(namespace, target_rooms(to, room), skip_sid, session), "event": event}
        if count:
            fields["count"] = True
        if args.attachments:
            fields["attachments"] = [base64.b64encode(attachment).decode() for attachment in args.attachments]
        answer = self._call("emit", f'{to_json(fields)[:-1]},"args":{args.text}}}', idempotency_key, is_alone=count)
        return answer.get("recipients") if count else None

    def members(self, to: Any = None, room: Any = None, namespace: str | None = None) -> list[RoomMember]:
        """Returns the users in one room or several, sorted by room and user. The rooms must have presence."""
        rooms = member_rooms(room if to is None else to, namespace or "/", is_narrowed=False)
        fields: dict[str, Any] = {"to": {"namespace": namespace or "/", "rooms": rooms}}
        members: list[RoomMember] = []
        while True:
            page = self._call("members", to_json(fields), is_alone=True)
            members += page["members"]
            if not page.get("next"):
                return members
            fields["after"] = page["next"]

    def enter_room(
        self,
        sid: str | None,
        namespace: str | None,
        room: object,
        eio_sid: object = None,
        *,
        session: Filter | None = None,
        idempotency_key: str | None = None,
    ) -> None:
        # A socket is in the room of its id already. It must not become its own guest.
        if room_name(room) != sid:
            self._change("join", sid, namespace, session, idempotency_key, rooms=[room_name(room)])

    def leave_room(
        self,
        sid: str | None,
        namespace: str | None,
        room: object,
        *,
        session: Filter | None = None,
        idempotency_key: str | None = None,
    ) -> None:
        self._change("leave", sid, namespace, session, idempotency_key, rooms=[room_name(room)])

    def close_room(self, room: object, namespace: str | None = None, *, idempotency_key: str | None = None) -> None:
        name = room_name(room)
        self._call("leave", to_json({"to": target(namespace, name, None, None), "rooms": [name]}), idempotency_key)

    def disconnect(
        self,
        sid: str | None = None,
        namespace: str | None = None,
        *,
        session: Filter | None = None,
        ignore_queue: bool = False,
        idempotency_key: str | None = None,
    ) -> None:
        if ignore_queue and session is None:
            return
        self._change("disconnect", sid, namespace, session, idempotency_key)

    def reconnect(
        self,
        sid: str | None = None,
        namespace: str | None = None,
        *,
        session: Filter | None = None,
        idempotency_key: str | None = None,
    ) -> None:
        """Makes the clients connect again, so that they show new tokens."""
        self._change("reconnect", sid, namespace, session, idempotency_key)

    def revoke(self, user: str | int) -> None:
        """Ends the sockets of a user in all namespaces, and revokes the tokens that were issued for that user."""
        self._call("revoke", to_json({"sub": user}))

    def revoke_login(self, user: str | int, login: str | int) -> None:
        """The same for one login of the user, such as that of a phone. The nodes need `auth.claims.login`."""
        # Without a login, the call would revoke all logins of the user.
        if not isinstance(login, (str, int)):
            raise TypeError("The login whose tokens are revoked must be a string or an integer")
        self._call("revoke", to_json({"sub": user, "login": login}))

    def _change(
        self, name: str, sid: str | None, namespace: str | None, session: Filter | None, key: str | None, **fields: Any
    ) -> None:
        check_sockets(sid, session)
        guests = [guests_of(one) for one in room_names(sid)] if sid is not None else None
        self._call(name, to_json({"to": target(namespace, sid, guests, session), **fields}), key)

    def _call(self, name: str, body: str, key: str | None = None, is_alone: bool = False) -> dict[str, Any]:
        """Returns the node's answer if the call `is_alone`, or has the caller's idempotency `key`."""
        if key is not None and not (isinstance(key, str) and IDEMPOTENCY_KEY.fullmatch(key)):
            raise ValueError(
                "idempotency_key must be a string of 1 to 255 printable ASCII characters, with no space at either end"
            )
        call = Call(self._client(), name, body)
        if is_alone or key:
            return send_alone(call, key)  # type: ignore[no-any-return]
        send_or_collect(call)
        return {}

    def close(self) -> None:
        """Closes the connections that are kept for the next call."""
        self._client().close()


def in_thread(
    method: Callable[Concatenate[Emitter, P], T],
) -> Callable[Concatenate["AsyncEmitter", P], Coroutine[Any, Any, T]]:
    @functools.wraps(method)
    async def call(self: "AsyncEmitter", /, *args: P.args, **options: P.kwargs) -> T:
        return await without_blocking(method, self.blocking, *args, **options)

    return call


class AsyncEmitter:
    """`Emitter` for asyncio, with the same arguments. Calls that are awaited one after the other keep their order."""

    def __init__(self, url: str | None = None, *args: Any, **options: Any) -> None:
        self.blocking = Emitter(url, *args, **options)

    batch = Batch
    emit = in_thread(Emitter.emit)
    enter_room = in_thread(Emitter.enter_room)
    leave_room = in_thread(Emitter.leave_room)
    close_room = in_thread(Emitter.close_room)
    disconnect = in_thread(Emitter.disconnect)
    reconnect = in_thread(Emitter.reconnect)
    revoke = in_thread(Emitter.revoke)
    revoke_login = in_thread(Emitter.revoke_login)
    close = in_thread(Emitter.close)

    async def members(self, to: Any = None, room: Any = None, namespace: str | None = None) -> list[RoomMember]:
        """See `Emitter.members`."""
        return await asyncio.to_thread(self.blocking.members, to, room, namespace)
