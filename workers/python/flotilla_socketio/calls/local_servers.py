"""Runs `members` and the calls of emitters on the servers of this process that have no cluster.

Every room has presence there, with no grace period.
"""

import asyncio
import base64
import gc
import json
import tomllib
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from weakref import WeakKeyDictionary

from flotilla_worker import PushError, RoomMember
from flotilla_worker.calls.guests import guests_of
from flotilla_worker.data.session import matches
from flotilla_worker.emitter.local import local_client
from flotilla_worker.emitter.push import URL_FIX
from flotilla_worker.link.payload import replace_placeholders, room_name

from ..process import listeners, web_servers
from ..settings import session_keys
from ..sockets.threads import run_blocking
from ..stacks import all_frames

SETTINGS_FILE = Path("flotilla/settings.toml")
# The objects of these modules are web servers that can run as a task, and then have no frames.
SERVER_MODULES = (*web_servers.IN_ANY_LOOP, "uvicorn.server", "gevent.pywsgi", "hypercorn.asyncio.lifespan")

# Each server, and the calls that it has run, by their idempotency keys.
servers = WeakKeyDictionary[Any, dict[str, str]]()


def is_listening(server: Any) -> bool:
    """False in a job or a web service that only imports the application, even if it has a port of its own."""
    if server.bridge or server._emitter:
        return False
    # A test client needs no port.
    if any(None in rooms for rooms in [*server.manager.rooms.values()]):
        return True
    return bool(listeners.open_listeners()) and (server.manager_initialized or is_mounted(server))


def is_mounted(server: Any) -> bool:
    """Whether a web server of this process serves the path of `server`."""
    roots = web_servers.variables(it for it in all_frames() if web_servers.HOLDING.match(web_servers.module_of(it)))
    roots += [item for item in gc.get_objects() if type(item).__module__ in SERVER_MODULES]
    return web_servers.holds_path(roots, False, server)


def sockets_in(server: Any, namespace: str, names: list[str] | None) -> dict[str, str]:
    """Returns the id of the connection for each socket id. `None` stands for the whole namespace."""
    rooms = {**server.manager.rooms.get(namespace, {})}
    if names is None:
        return {**rooms.get(None, {})}
    found: dict[str, str] = {}
    for room, sockets in rooms.items():
        if room is not None and room_name(room) in names:
            found |= {**sockets}
        elif room is not None and guests_of(room_name(room)) in names:
            found |= {sid: eio_sid for sid, eio_sid in {**sockets}.items() if sid != room}
    return found


def shared_session(server: Any, namespace: str, eio_sid: str) -> dict[str, Any]:
    """The keys that a cluster would get."""
    keys = session_keys()
    return {key: value for key, value in server._own_session(namespace, eio_sid).items() if key in keys}


def select(server: Any, to: dict[str, Any]) -> dict[str, str]:
    namespace, wanted = to["namespace"], to.get("session", {})
    skipped = sockets_in(server, namespace, to.get("except", []))
    return {
        sid: eio_sid
        for sid, eio_sid in sockets_in(server, namespace, to.get("rooms")).items()
        if sid not in skipped and matches(shared_session(server, namespace, eio_sid), wanted)
    }


def members(of_servers: list[Any], namespace: str, rooms: list[str]) -> list[RoomMember]:
    settings = tomllib.loads(SETTINGS_FILE.read_text()) if SETTINGS_FILE.is_file() else {}
    keys = settings.get("presence", {}).get("keys", [])
    now = datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    found: dict[tuple[str, str], RoomMember] = {}
    for server in of_servers:
        for room in rooms:
            for eio_sid in sockets_in(server, namespace, [room]).values():
                session = shared_session(server, namespace, eio_sid)
                if type(user := session.get("user")) in (str, int) and user != "":
                    info = {key: session[key] for key in keys if key in session}
                    # python-socketio does not record when a client has connected.
                    since = server.environ.get(eio_sid, {}).setdefault("flotilla.since", now)
                    found[room, str(user)] = RoomMember(room=room, user=str(user), info=info, since=since)
    return [found[key] for key in sorted(found)]


async def change(server: Any, name: str, fields: dict[str, Any]) -> None:
    namespace = fields["to"]["namespace"]
    if name == "emit":
        replace_placeholders(fields["args"], [base64.b64decode(text) for text in fields.get("attachments", ())])
    for sid, eio_sid in select(server, fields["to"]).items():
        if name == "emit":
            await server._call_original("emit", fields["event"], tuple(fields["args"]), sid, None, None, namespace)
        elif name == "join":
            for room in fields["rooms"]:
                await server._call_original("enter_room", sid, room, namespace)
        elif name == "leave":
            for room in [room for room in server.rooms(sid, namespace) if room_name(room) in fields["rooms"]]:
                await server._call_original("leave_room", sid, room, namespace)
        elif name == "disconnect":
            await server._call_original("disconnect", sid, namespace)
        elif asyncio.iscoroutine(closed := server.eio.disconnect(eio_sid)):
            await closed


def run_on_server(server: Any, name: str, fields: dict[str, Any]) -> int:
    """Returns the number of selected sockets. An emitter can be in any thread."""
    count = len(select(server, fields["to"]))
    if not server.is_asyncio_based():
        run_blocking(change(server, name, fields))
    elif (loop := server._loop_of_clients) and loop.is_running():
        done = asyncio.run_coroutine_threadsafe(change(server, name, fields), loop)
        if asyncio._get_running_loop() is not loop:
            done.result()
    return count


def run_call(name: str, body: str, key: str | None) -> dict[str, Any] | None:
    if not (listening := [server for server in [*servers] if is_listening(server)]):
        return None
    if name == "revoke":
        raise PushError(f"only a cluster checks and revokes tokens. {URL_FIX}", "NoCluster", "no")
    if key is not None:
        earlier = next((servers[server][key] for server in listening if key in servers[server]), None)
        if earlier == name + body:
            return {"repeated": True}
        if earlier:
            raise PushError("the idempotency key was used for another call", "KeyReused", "no")
        for server in listening:
            servers[server][key] = name + body
    fields = json.loads(body)
    if name == "members":
        return {"members": members(listening, fields["to"]["namespace"], fields["to"]["rooms"])}
    if name == "batch":
        for call in fields["calls"]:
            [(inner_name, inner_fields)] = call.items()
            run_call(inner_name, json.dumps(inner_fields), None)
        return {}
    return {"recipients": sum(run_on_server(server, name, json.loads(body)) for server in listening)}


local_client.run = run_call
