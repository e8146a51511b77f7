"""The job of wide_job.mjs in Python, with a write-only manager."""

import asyncio
import contextlib
import importlib
import json
import os
import sys
from typing import Any

HAS_CLUSTER = "FLOTILLA_PUSH_URL" in os.environ
socketio = importlib.import_module("flotilla_socketio" if HAS_CLUSTER else "socketio")
way = sys.argv[1]
kind = socketio.AsyncRedisManager if way == "async-batch" else socketio.RedisManager
manager = kind(os.environ.get("REDIS_URL", "redis://"), write_only=True)
batch: Any = manager.batch if HAS_CLUSTER and way != "emitter" else contextlib.nullcontext
task = json.loads(input())
rooms = [*(f"user {index}" for index in range(task["emits"] - 1)), task["room"]]


def emit_all() -> None:
    with batch():
        for room in rooms:
            manager.emit("msg", task["payload"], room=room)


async def emit_all_async() -> None:
    async with batch():
        for room in rooms:
            await manager.emit("msg", task["payload"], room=room)


with asyncio.Runner() as runner:
    for _ in sys.stdin:
        if way == "async-batch":
            runner.run(emit_all_async())
        else:
            emit_all()
        print(flush=True)
