"""Imports the package, and starts the worker of KIND at SIGUSR1. LEVEL configures `logging`."""

import asyncio
import importlib
import logging
import os
import signal
import threading

kind = os.environ["KIND"]
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
if level := os.environ.get("LEVEL"):
    logging.basicConfig(level=level)
package = importlib.import_module("flotilla_worker" if kind == "Worker" else "flotilla_socketio")
print("loaded", flush=True)
signal.sigwait([signal.SIGUSR1])


async def serve():
    await package.AsyncServer(async_mode="asgi").start()
    await asyncio.Event().wait()


if kind == "Server":
    package.Server(async_mode="threading").start()
    threading.Event().wait()
else:
    asyncio.run(package.Worker().run() if kind == "Worker" else serve())
