"""A login with FastAPI's middleware for a page of another origin. See logins/cookie-login.test.mjs."""

import os

import uvicorn
from fastapi import FastAPI, Request
from fastapi.middleware.cors import CORSMiddleware
from fastapi.responses import PlainTextResponse
from starlette.middleware.sessions import SessionMiddleware

import flotilla_socketio as socketio

app = FastAPI()
app.add_middleware(SessionMiddleware, secret_key="a secret of the test")
app.add_middleware(
    CORSMiddleware,
    allow_origins=[os.environ["PAGE_ORIGIN"]],
    allow_credentials=True,
    allow_methods=["*"],
    allow_headers=["*"],
)
# The empty list leaves CORS to the middleware.
sio = socketio.AsyncServer(async_mode="asgi", cors_allowed_origins=[])
sio.on("who", lambda sid: sio.get_environ(sid)["asgi.scope"]["session"]["user"])


@app.post("/login")
def log_in(request: Request, user: str):
    request.session["user"] = user


class RequireUser:
    def __init__(self, app):
        self.app = app

    async def __call__(self, scope, receive, send):
        app = self.app if "user" in scope["session"] else PlainTextResponse("log in first", 401)
        await app(scope, receive, send)


app.mount("/socket.io", RequireUser(socketio.ASGIApp(sio)))
uvicorn.run(app, port=int(os.environ["PORT"]), log_level="warning")
