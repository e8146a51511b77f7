"""Disconnects the socket s1 at SIGUSR2. The handler of `cheat` waits for that, and bans its client."""

import asyncio
import signal

import flotilla_socketio as socketio


async def main():
    sio = socketio.AsyncServer(async_mode="asgi")
    signalled, has_disconnected = asyncio.Event(), asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR2, signalled.set)

    @sio.event
    async def cheat(sid):
        await sio.emit("started")
        await has_disconnected.wait()
        await sio.disconnect(sid)
        await sio.emit("news", "last")

    await sio.start()
    await signalled.wait()
    await sio.disconnect("s1")
    has_disconnected.set()
    await asyncio.Event().wait()


asyncio.run(main())
