"""An application for one process. It loads its goals at the start, and saves all of them before each ack."""

import json
import os
from pathlib import Path

import socketio

FILE = Path(os.environ.get("DATA", "db"), "goals.json")
goals = json.loads(FILE.read_text()) if FILE.exists() else []


async def page(scope, receive, send):
    if scope["type"] == "http":
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": f"{len(goals)} goals".encode()})


sio = socketio.AsyncServer(async_mode="asgi")
app = socketio.ASGIApp(sio, page)


@sio.event
async def goal(sid, goal_id):
    goals.append(goal_id)
    partial = FILE.with_suffix(".partial")
    partial.write_text(json.dumps(goals))
    partial.replace(FILE)
