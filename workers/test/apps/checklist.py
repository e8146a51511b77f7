"""The patterns of the manual's checklists in python-socketio. IS_FIXED selects the lines that the page advises."""

import asyncio
import os

import flotilla_socketio as socketio

IS_FIXED = bool(os.environ["IS_FIXED"])
sio = socketio.AsyncServer(async_mode="asgi")
members = {"bob"}
users: dict[str, str] = {}
terminals: dict[str, asyncio.Event] = {}
quitting: list[asyncio.Event] = []


@sio.event
async def connect(sid: str, _environ: dict, auth: dict) -> None:
    users[sid] = auth["user"]
    terminals[sid] = asyncio.Event()
    async with sio.session(sid) as session:
        session["user"] = auth["user"]
        if IS_FIXED:
            session["lock"] = asyncio.Lock()
    if auth["user"] in members:
        await sio.enter_room(sid, "group")


@sio.event
async def disconnect(sid: str, _reason: str) -> None:
    if users.pop(sid) != "eve":
        return
    if IS_FIXED:
        terminal = terminals.pop(sid)
        quitting.append(terminal)
        await terminal.wait()
    else:
        quitting.append(terminals[sid])
        await terminals[sid].wait()
        del terminals[sid]


@sio.on("let terminals quit")
async def let_terminals_quit(_sid: str) -> None:
    quitting.pop().set()
    await asyncio.sleep(0)


@sio.event
async def remove(_sid: str, user: str, room: str) -> None:
    members.remove(user)
    if IS_FIXED:
        await sio.leave_room(None, room, session={"user": user})
        return
    for sid in [sid for sid, name in users.items() if name == user]:
        await sio.leave_room(sid, room)


@sio.event
async def begin(sid: str) -> None:
    async with sio.session(sid) as session:
        if "has begun" not in session:
            session["has begun"] = True
            if not IS_FIXED:
                session["lock"] = asyncio.Lock()


@sio.event
async def login(sid: str, account: str) -> None:
    async with sio.session(sid) as session:
        session["account"] = account


@sio.event
async def logout(sid: str) -> None:
    async with sio.session(sid) as session:
        del session["account"]
    if IS_FIXED:
        await sio.disconnect(sid)
    else:
        await sio.emit("logged out", to=sid)


@sio.event
async def who(sid: str) -> str:
    return (await sio.get_session(sid)).get("account", "nobody")


@sio.on("has lock")
async def has_lock(sid: str) -> bool:
    return "lock" in await sio.get_session(sid)


@sio.event
async def post(_sid: str, room: str, text: str) -> None:
    await sio.emit("post", text, to=room)


@sio.event
async def flush(_sid: str) -> None:
    await sio.emit("flushed")


async def main() -> None:
    sio.on("online", lambda _sid: list(users.values()))
    sio.on("has terminal", lambda sid: sid in terminals)
    await sio.start()
    print("ready", flush=True)
    await asyncio.Event().wait()


asyncio.run(main())
