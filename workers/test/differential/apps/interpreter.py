"""A python-socketio application that makes the calls of a drawn program, as an official server or as a worker."""

import asyncio
import json
import os
from typing import Any

IS_WORKER = "FLOTILLA_URL" in os.environ
if IS_WORKER:
    import flotilla_socketio

    flotilla_socketio.install()

import socketio  # noqa: E402

REDIS = os.environ.get("REDIS")
WITNESSES = ("/witness", "/direct-witness")
ACK_TIMEOUT_SECONDS = 20

Call = dict[str, Any]

manager = socketio.AsyncRedisManager(REDIS) if REDIS else None
sio = socketio.AsyncServer(client_manager=manager, async_mode="aiohttp", namespaces="*")
emitter = socketio.AsyncRedisManager(REDIS or "redis://", write_only=True)

# What calls have returned and handlers have seen, since the last report.
log: list[object] = []
# The `auth` of each socket, which has its scripts.
scripts: dict[str, dict[str, Any]] = {}
running_scripts: set[object] = set()


def note(origin: str, what: str, value: object) -> None:
    """Bytes get the form that JSON gives to a Buffer of Node.js."""
    text = json.dumps(value, default=lambda data: {"type": "Buffer", "data": list(data)})
    log.append({"origin": origin, "what": what, "value": json.loads(text)})


def decode(value: Any, sid: str | None) -> Any:
    """The scripts of a socket were written before it had an id, so they have its label."""
    match value:
        case {"$bytes": digits}:
            return bytes.fromhex(digits)
        case {"$tuple": items}:
            return tuple(decode(items, sid))
        case dict():
            return {key: decode(item, sid) for key, item in value.items()}
        case list():
            return [decode(item, sid) for item in value]
    return sid if sid in scripts and value == scripts[sid]["label"] else value


async def describe(sid: str, namespace: str) -> dict[str, object]:
    return {"id": sid, "rooms": sio.rooms(sid, namespace), "data": await sio.get_session(sid, namespace)}


async def invoke(call: Call, namespace: str, sid: str | None) -> object:
    args = decode(call.get("args", []), sid)
    options = decode(call.get("options", {}), sid) | {"namespace": namespace}
    if options.get("callback"):
        options["callback"] = lambda *answer: note(args[0], "callback", answer)
    match call["method"]:
        case "set_data":
            async with sio.session(sid, namespace) as session:
                session[args[0]] = args[1]
            return None
        case "own_rooms":
            rooms = sio.manager.rooms.get(namespace, {})
            return [{"room": room, "ids": list(ids)} for room, ids in rooms.items() if room is not None]
        case "can_disconnect" if not REDIS:
            return await emitter.disconnect(*args, **options)
        case "call":
            return await sio.call(*args, **options, timeout=ACK_TIMEOUT_SECONDS)
    return await getattr(emitter if call["on"] == "emitter" else sio, call["method"])(*args, **options)


async def run(origin: str, calls: list[Call], namespace: str, sid: str | None) -> None:
    running_scripts.add(script := object())
    for call in calls:
        try:
            result = await invoke(call, namespace, sid)
            if call.get("hasResult"):
                note(origin, call["method"], result)
        except Exception as error:
            note(origin, call["method"], {"error": f"{type(error).__name__}: {error}"})
    running_scripts.remove(script)


@sio.on("connect", namespace="*")
async def connect(namespace: str, sid: str, environ: dict[str, Any], auth: dict[str, Any]) -> None:
    if namespace in WITNESSES:
        return
    scripts[sid] = auth
    if auth["isRefused"]:
        await run(auth["label"], auth["middleware"], namespace, sid)
        del scripts[sid]
        raise socketio.exceptions.ConnectionRefusedError("refused", {"label": auth["label"]})
    calls = auth["middleware"] + auth["onConnect"]
    if environ.get("flotilla.recovered"):
        # The worker itself drops the effects of this second run. Only results would be in the log twice.
        calls = [call for call in calls if not call.get("hasResult")]
    await run(auth["label"], calls, namespace, sid)


@sio.on("disconnect", namespace="*")
async def disconnect(namespace: str, sid: str, reason: str) -> None:
    if namespace in WITNESSES:
        return
    label = scripts[sid]["label"]
    note(label, "disconnect", {"reason": reason, **await describe(sid, namespace)})
    await run(label, scripts[sid]["onDisconnect"], namespace, sid)
    del scripts[sid]


@sio.on("run", namespace="*")
async def run_in_handler(namespace: str, sid: str, calls: list[Call]) -> str:
    await run("step", calls, namespace, sid)
    return "done"


@sio.on("echo", namespace="*")
async def echo(_namespace: str, _sid: str, *args: object) -> object:
    return args


@sio.on("state", namespace="*")
async def state(namespace: str, sid: str) -> object:
    return await describe(sid, namespace)


@sio.on("report", namespace="*")
async def report(_namespace: str, _sid: str) -> object:
    entries = log.copy()
    log.clear()
    sockets = [sid for name, rooms in sio.manager.rooms.items() if name not in WITNESSES for sid in rooms.get(None, ())]
    return {"log": entries, "isBusy": bool(running_scripts), "sockets": sockets}


async def start() -> str | None:
    if IS_WORKER:
        await sio.start()
        return None
    from aiohttp import web

    sio.attach(app := web.Application())
    await (runner := web.AppRunner(app)).setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    return f"http://127.0.0.1:{runner.addresses[0][1]}"


async def obey(command: str, details: dict[str, Any]) -> object:
    match command:
        case "start":
            return await start()
        case "run":
            return await run("step", details["calls"], details["namespace"], details.get("id"))
        case "mark":
            for name in details["namespaces"]:
                await (emitter if details["byEmitter"] else sio).emit("mark", details["mark"], namespace=name)
            return details["namespaces"]
    raise ValueError(f"unknown command {command}")


async def main() -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", int(os.environ["CONTROL_PORT"]))
    async for line in reader:
        message = json.loads(line)
        result = await obey(message["command"], message["details"])
        writer.write(json.dumps({"number": message["number"], "result": result}).encode() + b"\n")


asyncio.run(main())
