"""A python-socketio application that makes the calls of a drawn program, as an official server or as a worker."""

# ruff: noqa: E402

import os

IS_ASYNC = os.environ["HANDLERS"] == "asyncio"
IS_FLASK = os.environ["HANDLERS"] == "flask-gevent"
if IS_FLASK:
    from gevent import monkey

    monkey.patch_all()

import asyncio
import inspect
import json
import signal
import socket
import sys
import threading
from collections.abc import Callable, Coroutine
from typing import Any

IS_WORKER = "FLOTILLA_URL" in os.environ
if IS_WORKER:
    import flotilla_socketio

    flotilla_socketio.install()

import engineio
import socketio

if not IS_WORKER:
    # This cache gives a binary broadcast in the form for WebSocket to polling clients too, which breaks their polls.
    engineio.packet.Packet.encode_cache = property(lambda _packet: None, lambda _packet, _value: None)

REDIS = os.environ.get("REDIS")
CONTROL = ("127.0.0.1", int(os.environ["CONTROL_PORT"]))
WITNESSES = ("/witness", "/direct-witness")
ACK_TIMEOUT_SECONDS = 20

Call = dict[str, Any]

if IS_FLASK:
    import flask
    import flask_socketio

    flask_app = flask.Flask(__name__)
    extension = flask_socketio.SocketIO(flask_app, message_queue=REDIS, async_mode="gevent", namespaces="*")
    flask_emitter = flask_socketio.SocketIO(message_queue=REDIS or "redis://", async_mode="gevent")
    sio = extension.server
    emitter = flask_emitter.server
else:
    Manager = socketio.AsyncRedisManager if IS_ASYNC else socketio.RedisManager
    Server = socketio.AsyncServer if IS_ASYNC else socketio.Server
    ASYNC_MODE = "aiohttp" if IS_ASYNC else "threading"
    sio = Server(client_manager=Manager(REDIS) if REDIS else None, async_mode=ASYNC_MODE, namespaces="*")
    emitter = Server(client_manager=Manager(REDIS or "redis://", write_only=True), async_mode=ASYNC_MODE)

# What calls have returned and handlers have seen, since the last report.
log: list[object] = []
# The `auth` of each socket, which has its scripts.
scripts: dict[str, dict[str, Any]] = {}
running_scripts: set[object] = set()
# The scripts that are inside a join or a leave.
changing_scripts: set[object] = set()
will_recover: set[str] = set()
# By the number in `auth["check"]`. A worker does not know those of its predecessor, and so does not repeat them.
checks: dict[int, dict[str, Any]] = {}
awaits_signal = False


async def result_of(value: Any) -> Any:
    """With threads and greenlets, the calls block, so no handler of this file ever suspends."""
    return await value if inspect.isawaitable(value) else value


def run_blocking(coroutine: Coroutine[Any, Any, Any]) -> Any:
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise RuntimeError(f"{coroutine} has suspended")


def on(event: str) -> Callable[[Any], None]:
    def register(handler: Any) -> None:
        def blocking(*args: object) -> object:
            return run_blocking(handler(*args))

        def in_request(*args: object) -> object:
            request: Any = flask.request
            environ = [request.environ] if event == "connect" else []
            return blocking(request.namespace, request.sid, *environ, *args)

        if IS_FLASK:
            extension.on(event, namespace="*")(in_request)
        else:
            sio.on(event, handler if IS_ASYNC else blocking, namespace="*")

    return register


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
    return {"id": sid, "rooms": sio.rooms(sid, namespace), "data": await result_of(sio.get_session(sid, namespace))}


async def confirm_rooms() -> None:
    if hasattr(sio, "confirm_rooms"):
        await result_of((extension if IS_FLASK else sio).confirm_rooms())


def method_of(call: Call) -> Any:
    """Prefers the functions of Flask-SocketIO to those of its server."""
    name = call["method"]
    is_emitter = call["on"] == "emitter"
    if IS_FLASK and name in ("emit", "close_room"):
        return getattr(flask_emitter if is_emitter else extension, name)
    if IS_FLASK and flask.has_request_context():
        if name == "disconnect":
            return flask_socketio.disconnect
        if change := {"enter_room": flask_socketio.join_room, "leave_room": flask_socketio.leave_room}.get(name):
            return lambda sid, room, namespace: change(room, sid, namespace)
    return getattr(emitter if is_emitter else sio, name)


async def invoke(call: Call, namespace: str, sid: str | None) -> object:
    args = decode(call.get("args", []), sid)
    options = decode(call.get("options", {}), sid) | {"namespace": namespace}
    if not IS_WORKER:
        options.pop("direct", None)
    if options.get("callback"):
        options["callback"] = lambda *answer: note(args[0], "callback", answer)
    match call["method"]:
        case "confirmRooms":
            await confirm_rooms()
            return None
        case "set_data":
            session = await result_of(sio.get_session(sid, namespace))
            session[args[0]] = args[1]
            return None
        case "own_rooms":
            rooms = sio.manager.rooms.get(namespace, {})
            return [{"room": room, "ids": list(ids)} for room, ids in rooms.items() if room is not None]
        case "call":
            options.setdefault("timeout", ACK_TIMEOUT_SECONDS)
    return await result_of(method_of(call)(*args, **options))


async def run(origin: str, calls: list[Call], namespace: str, sid: str | None) -> None:
    running_scripts.add(script := object())
    for call in calls:
        if call["method"] in ("enter_room", "leave_room"):
            changing_scripts.add(script)
        try:
            result = await invoke(call, namespace, sid)
            if call.get("hasResult"):
                note(origin, call["method"], result)
        except Exception as error:
            note(origin, call["method"], {"error": f"{type(error).__name__}: {error}"})
        changing_scripts.discard(script)
    running_scripts.remove(script)


@on("connect")
async def connect(namespace: str, sid: str, environ: dict[str, Any], auth: dict[str, Any]) -> None:
    if namespace in WITNESSES:
        return
    scripts[sid] = auth
    if check := checks.get(auth.get("check", 0)):
        await run(auth["label"], check["calls"], namespace, sid)
        check["isWaiting"] = True
        while "isFinished" not in check:
            await result_of(sio.sleep(0.005))
        if "ban" in check:
            del scripts[sid]
            raise socketio.exceptions.ConnectionRefusedError("banned")
    if auth["isRefused"]:
        await run(auth["label"], auth["middleware"], namespace, sid)
        del scripts[sid]
        raise socketio.exceptions.ConnectionRefusedError("refused", {"label": auth["label"]})
    calls = auth.get("loginData", []) + auth["middleware"] + auth["onConnect"]
    if environ.get("flotilla.recovered"):
        # The worker itself drops the effects of this second run. Only results would be in the log twice.
        calls = [call for call in calls if not call.get("hasResult")]
    await run(auth["label"], calls, namespace, sid)


@on("disconnect")
async def disconnect(namespace: str, sid: str, reason: str) -> None:
    if namespace in WITNESSES:
        return
    if sid in will_recover:
        will_recover.remove(sid)
        return
    label = scripts[sid]["label"]
    note(label, "disconnect", {"reason": reason, **await describe(sid, namespace)})
    await run(label, scripts[sid]["onDisconnect"], namespace, sid)
    del scripts[sid]


@on("run")
async def run_in_handler(namespace: str, sid: str, calls: list[Call]) -> str:
    # A thread can start at any time.
    if changing_scripts and (IS_ASYNC or IS_FLASK):
        note("step", "overlap", "a handler has started inside a join or a leave")
    await run("step", calls, namespace, sid)
    note("step", "run", "done")
    return "done"


@on("going offline")
async def going_offline(_namespace: str, sid: str) -> None:
    will_recover.add(sid)


@on("echo")
async def echo(_namespace: str, _sid: str, *args: object) -> object:
    return args


@on("state")
async def state(namespace: str, sid: str) -> object:
    return await describe(sid, namespace)


@on("report")
async def report(_namespace: str, _sid: str) -> object:
    is_busy = bool(running_scripts)
    namespaces = [rooms for name, rooms in list(sio.manager.rooms.items()) if name not in WITNESSES]
    sockets = [sid for rooms in namespaces for sid in list(rooms.get(None, ()))]
    return {"log": [log.pop(0) for _ in range(len(log))], "isBusy": is_busy, "sockets": sockets}


@on("proxy headers")
async def proxy_headers(namespace: str, sid: str) -> object:
    headers = {key: value for key, value in sio.get_environ(sid, namespace).items() if key.startswith("HTTP_")}
    return {key: value for key, value in headers.items() if "FORWARDED" in key or "FLOTILLA" in key}


async def listen() -> str:
    if IS_FLASK:
        from gevent.pywsgi import WSGIServer

        (gevent_server := WSGIServer(("127.0.0.1", 0), flask_app, log=None)).start()
        # Accepted sockets inherit the option. Without it, most rounds of the barrier wait for a delayed ACK.
        gevent_server.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return f"http://127.0.0.1:{gevent_server.server_port}"
    if not IS_ASYNC:
        from werkzeug.serving import make_server

        server = make_server("127.0.0.1", 0, socketio.WSGIApp(sio), threaded=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        return f"http://127.0.0.1:{server.port}"
    from aiohttp import web

    sio.attach(app := web.Application())
    await (runner := web.AppRunner(app)).setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    return f"http://127.0.0.1:{runner.addresses[0][1]}"


def on_signal(_number: int, _frame: object) -> None:
    global awaits_signal
    if not awaits_signal:
        sys.exit()
    awaits_signal = False


async def run_after_signal(calls: list[Call], namespace: str) -> object:
    """The application gets the signal after the handover. No mark follows these calls, so a confirmation does."""
    global awaits_signal
    awaits_signal = True
    os.kill(os.getpid(), signal.SIGTERM)
    while awaits_signal:
        await result_of(sio.sleep(0.005))
    await run("step", calls, namespace, None)
    await confirm_rooms()
    return log


async def obey(command: str, details: dict[str, Any]) -> object:
    match command:
        case "start":
            return await result_of(sio.start()) if IS_WORKER else await listen()
        case "listen":
            return await listen()
        case "run":
            return await run("step", details["calls"], details["namespace"], details.get("id"))
        case "prepareCheck":
            checks[details["number"]] = details
            return None
        case "isCheckWaiting":
            return "isWaiting" in checks[details["number"]]
        case "finishCheck":
            checks[details["number"]]["isFinished"] = True
            return None
        case "runAfterSignal":
            return await run_after_signal(**details)
        case "mark":
            for name in details["namespaces"]:
                sender = emitter if details["byEmitter"] else sio
                await result_of(sender.emit("mark", details["mark"], namespace=name))
            return details["namespaces"]
    raise ValueError(f"unknown command {command}")


async def respond(line: bytes) -> bytes:
    message = json.loads(line)
    result = await obey(message["command"], message["details"])
    return json.dumps({"number": message["number"], "result": result}).encode() + b"\n"


async def main() -> None:
    if IS_ASYNC:
        reader, writer = await asyncio.open_connection(*CONTROL)
        async for line in reader:
            writer.write(await respond(line))
    else:
        control = socket.create_connection(CONTROL)
        for line in control.makefile("rb"):
            control.sendall(await respond(line))


signal.signal(signal.SIGTERM, on_signal)
(asyncio.run if IS_ASYNC else run_blocking)(main())
