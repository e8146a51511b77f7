"""Makes its last calls after the handover, just before the exit. A stream runs until then."""

import asyncio
import os
import signal

KIND = os.environ["KIND"]

if KIND == "worker":
    from flotilla_worker import Worker

    worker = Worker()
    streams = {}

    async def stream(socket):
        while True:
            socket.emit("token")
            await asyncio.sleep(0.05)

    async def main():
        worker.on("stream")(lambda socket: streams.update({socket: asyncio.create_task(stream(socket))}))
        await worker.run()
        for socket in streams:
            socket.disconnect()
        await worker.sockets_leave("staff", to="banned")
        worker.disconnect_sockets()
        worker.disconnect_sockets(to="banned")
        worker.emit("bye")
        os._exit(0)

    asyncio.run(main())

import flotilla_socketio as socketio  # noqa: E402

CALLS = (
    lambda: sio.disconnect("s1"),
    lambda: sio.emit("local", ignore_queue=True),
    lambda: sio.leave_room("banned", "staff"),
    lambda: sio.confirm_rooms(),
    lambda: sio.disconnect("banned"),
    lambda: sio.emit("bye"),
)

if KIND == "asgi":

    async def stream(sid):
        while True:
            await sio.emit("token", to=sid)
            await sio.sleep(0.05)

    async def finish():
        for call in CALLS:
            await call()

    sio = socketio.AsyncServer(async_mode=KIND)
    sio.on("stream", lambda sid: sio.start_background_task(stream, sid))
    app = socketio.ASGIApp(sio, on_shutdown=finish)
else:

    def stream(sid):
        while True:
            sio.emit("token", to=sid)
            sio.sleep(0.05)

    signals = []
    signal.signal(signal.SIGTERM, lambda number, _frame: signals.append(number))
    sio = socketio.Server(async_mode=KIND)
    sio.on("stream", lambda sid: sio.start_background_task(stream, sid))
    sio.start()
    while not signals:
        sio.sleep(0.05)
    for call in CALLS:
        call()
    os._exit(0)
