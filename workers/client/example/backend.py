"""The backend of the example: logins, rooms and messages in SQLite. run.mjs starts it, and sets its variables."""

import base64
import hmac
import json
import os
import secrets
import sqlite3
import sys
import threading
import time
import urllib.request
from contextlib import closing
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, urlsplit

TOKEN_KEY = os.environ["TOKEN_SECRET"].encode()
WEBHOOK_KEY = base64.b64decode(os.environ["WEBHOOK_SECRET"].removeprefix("whsec_"))
TOKEN_SECONDS = 600
PUBLIC_ROOMS = ("chat:general", "chat:design", "chat:random")
# The first user who logs in is its first member.
PRIVATE_ROOM = "chat:board"
SCHEMA = """
    PRAGMA journal_mode = WAL;
    CREATE TABLE IF NOT EXISTS logins (id TEXT PRIMARY KEY, secret TEXT UNIQUE, user TEXT, name TEXT, since INTEGER);
    CREATE TABLE IF NOT EXISTS members (room TEXT, user TEXT, is_active INTEGER, PRIMARY KEY (room, user));
    CREATE TABLE IF NOT EXISTS messages (
        seq INTEGER PRIMARY KEY, id TEXT, room TEXT, user TEXT, text TEXT, at INTEGER, UNIQUE (user, id)
    );
"""
# The nodes are on this machine, so no proxy applies.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Response(NamedTuple):
    status: int
    body: Any = None
    idempotency_key: str | None = None


def open_database() -> sqlite3.Connection:
    db = sqlite3.connect(os.environ["DATABASE"], timeout=30, isolation_level=None)
    db.row_factory = sqlite3.Row
    return db


def now_ms() -> int:
    return int(time.time() * 1000)


def call_cluster(name: str, body: dict[str, Any]) -> bool:
    """Makes a call of the HTTP API at the first node that works."""
    headers = {"authorization": f"Bearer {os.environ['PUSH_KEY']}"}
    for url in os.environ["PUSH_URLS"].split(","):
        try:
            with HTTP.open(urllib.request.Request(f"{url}/v1/{name}", json.dumps(body).encode(), headers), timeout=10):
                return True
        except OSError as error:
            print(f"{name} has failed at {url}: {error}", file=sys.stderr)
    return False


def announce(room: str, event: str, retries: int = 30) -> None:
    if not call_cluster("emit", {"to": {"rooms": [room]}, "event": event}) and retries > 0:
        timer = threading.Timer(1, announce, (room, event, retries - 1))
        timer.daemon = True
        timer.start()


def is_member(db: sqlite3.Connection, user: str, room: str) -> bool:
    """Guards every room that a page names. It looks names up, because a page can also ask for the prefix chat:*."""
    query = "SELECT 1 FROM members WHERE (room, user) = (?, ?) AND is_active"
    return room in PUBLIC_ROOMS or db.execute(query, (room, user)).fetchone() is not None


def invite(db: sqlite3.Connection, room: str, user: str) -> Response:
    if room in PUBLIC_ROOMS or not 0 < len(user) <= 24:
        return Response(400)
    db.execute("REPLACE INTO members VALUES (?, ?, TRUE)", (room, user))
    announce(f"user:{user}", "invited")
    announce(room, "access")
    return Response(200)


def remove(db: sqlite3.Connection, room: str, user: str) -> Response:
    # First new tokens lack the room, and then the user's pages must fetch one. The row stays until then, for a retry.
    if db.execute("UPDATE members SET is_active = FALSE WHERE (room, user) = (?, ?)", (room, user)).rowcount == 0:
        return Response(200)
    if not call_cluster("reconnect", {"to": {"session": {"user": user}}}):
        return Response(503)
    db.execute("DELETE FROM members WHERE (room, user) = (?, ?) AND NOT is_active", (room, user))
    announce(room, "access")
    return Response(200)


def sign_token(login: sqlite3.Row, rooms: list[str]) -> str:
    def encode(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    now = time.time()
    claims = {"sub": login["user"], "sid": login["id"], "iat": now, "exp": int(now) + TOKEN_SECONDS}
    claims["may_join"] = rooms + [f"presence:{room}" for room in rooms]
    signed = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256", "typ": "JWT"}, claims))
    return f"{signed}.{encode(hmac.digest(TOKEN_KEY, signed.encode(), 'sha256'))}"


def log_in(db: sqlite3.Connection, user: str, device: str) -> Response:
    """A real backend checks a password here."""
    if not (0 < len(user) <= 24 and 0 < len(device) <= 24):
        return Response(400)
    login_id = secrets.token_hex(8)
    secret = secrets.token_urlsafe()
    db.execute("INSERT INTO logins VALUES (?, ?, ?, ?, ?)", (login_id, secret, user, device, now_ms()))
    db.execute("INSERT INTO members SELECT ?, ?, TRUE WHERE NOT EXISTS (SELECT 1 FROM members)", (PRIVATE_ROOM, user))
    announce(f"user:{user}", "devices")
    return Response(200, {"user": user, "device": login_id, "secret": secret})


def log_out(db: sqlite3.Connection, user: str, login_id: str) -> Response:
    # First the device gets no new token, and then its old tokens end. The row stays until then, for a retry.
    db.execute("UPDATE logins SET secret = NULL WHERE (id, user) = (?, ?)", (login_id, user))
    if not call_cluster("revoke", {"sub": user, "login": login_id}):
        return Response(503)
    db.execute("DELETE FROM logins WHERE (id, user) = (?, ?)", (login_id, user))
    announce(f"user:{user}", "devices")
    return Response(200)


def say(db: sqlite3.Connection, user: str, room: str, text: str, message_id: str) -> Response:
    if not is_member(db, user, room):
        return Response(403)
    if not 0 < len(text) <= 1000:
        return Response(400)
    if not (message_id.isascii() and message_id.isalnum() and len(message_id) <= 64):
        return Response(400)
    # A retry has the same id. The unique constraint stores the message once, and the idempotency key emits it once.
    row = (message_id, room, user, text, now_ms())
    db.execute("INSERT INTO messages VALUES (NULL, ?, ?, ?, ?, ?) ON CONFLICT DO NOTHING", row)
    message = dict(db.execute("SELECT * FROM messages WHERE (user, id) = (?, ?)", (user, message_id)).fetchone())
    if message["room"] != room:
        return Response(400)
    emit = {"to": {"rooms": [room]}, "event": "said", "args": [message]}
    return Response(200, {"calls": [{"emit": emit}]}, idempotency_key=message_id)


def is_signed(headers: Message, body: bytes) -> bool:
    seconds = int(headers.get("webhook-timestamp", 0))
    signed = f"{headers['webhook-id']}.{seconds}.".encode() + body
    expected = b"v1," + base64.b64encode(hmac.digest(WEBHOOK_KEY, signed, "sha256"))
    signatures = headers.get("webhook-signature", "").encode().split()
    return abs(time.time() - seconds) <= 300 and any(hmac.compare_digest(expected, given) for given in signatures)


def handle_webhook(db: sqlite3.Connection, request: dict[str, Any]) -> Response:
    match request:
        case {"type": "event", "data": {"event": "say", "args": [str(room), str(text), str(message_id)]} as data}:
            return say(db, data["session"]["user"], room, text, message_id)
        case {"type": "event"}:
            return Response(400)
    return Response(200)


def handle_page(db: sqlite3.Connection, route: str, fields: dict[str, Any], secret: str) -> Response:
    login = db.execute("SELECT * FROM logins WHERE secret = ?", (secret,)).fetchone()
    match route, fields:
        case "POST /api/login", {"user": str(user), "device": str(device)}:
            return log_in(db, user.strip(), device.strip())
        case _ if login is None:
            return Response(401)
        case "POST /api/token", {"rooms": list(rooms)}:
            return Response(200, sign_token(login, [it for it in map(str, rooms) if is_member(db, login["user"], it)]))
        case _, {"room": room} if not is_member(db, login["user"], str(room)):
            return Response(403)
        case "GET /api/access", {"room": room}:
            rows = db.execute("SELECT user FROM members WHERE room = ? ORDER BY user", (room,))
            return Response(200, [row["user"] for row in rows])
        case "POST /api/invite", {"room": room, "user": str(user)}:
            return invite(db, room, user.strip())
        case "POST /api/remove", {"room": room, "user": str(user)}:
            return remove(db, room, user)
        case "GET /api/messages", {"room": room}:
            return Response(200, [dict(row) for row in db.execute("SELECT * FROM messages WHERE room = ?", (room,))])
        case "GET /api/devices", _:
            rows = db.execute("SELECT id, name, since FROM logins WHERE user = ? ORDER BY since", (login["user"],))
            return Response(200, [dict(row) for row in rows])
        case "POST /api/logout", {"id": str(login_id)}:
            return log_out(db, login["user"], login_id)
    return Response(404)


class Handler(BaseHTTPRequestHandler):
    def route(self) -> Response:
        url = urlsplit(self.path)
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        fields = json.loads(body) if body else dict(parse_qsl(url.query))
        with closing(open_database()) as db:
            if url.path == "/webhook":
                return handle_webhook(db, fields) if is_signed(self.headers, body) else Response(401)
            secret = self.headers.get("authorization", "").removeprefix("Bearer ")
            return handle_page(db, f"{self.command} {url.path}", fields, secret)

    def respond(self) -> None:
        try:
            response = self.route()
        except ValueError:
            response = Response(400)
        is_text = isinstance(response.body, str)
        body = (response.body if is_text else json.dumps(response.body)).encode()
        self.send_response(response.status)
        self.send_header("Content-Type", "text/plain" if is_text else "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Cache-Control", "no-store")
        if response.idempotency_key:
            self.send_header("Idempotency-Key", response.idempotency_key)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = respond

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """Logs only errors."""


with closing(open_database()) as database:
    database.executescript(SCHEMA)
ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
