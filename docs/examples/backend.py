"""The backend of the chat in ../guides/webhooks.md: WEBHOOK_SECRET=whsec_... python3 backend.py"""

import base64
import hmac
import json
import os
import re
import sqlite3
import time
from email.message import Message
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any, NamedTuple

KEY = base64.b64decode(os.environ["WEBHOOK_SECRET"].removeprefix("whsec_"))
db = sqlite3.connect("chat.db")
db.executescript("""
    CREATE TABLE IF NOT EXISTS members (namespace TEXT, room TEXT, user TEXT, PRIMARY KEY (namespace, room, user));
    CREATE TABLE IF NOT EXISTS messages (user TEXT, id TEXT, text TEXT, PRIMARY KEY (user, id));
    CREATE TABLE IF NOT EXISTS progress AS SELECT CAST(0 AS INTEGER) AS seq;
""")


class Response(NamedTuple):
    status: int
    body: dict[str, Any] | None = None
    idempotency_key: str | None = None


def is_signed(headers: Message, body: bytes) -> bool:
    seconds = int(headers.get("webhook-timestamp", 0))
    signed = f"{headers['webhook-id']}.{seconds}.".encode() + body
    expected = b"v1," + base64.b64encode(hmac.digest(KEY, signed, "sha256"))
    signatures = headers.get("webhook-signature", "").encode().split()
    return abs(time.time() - seconds) <= 300 and any(hmac.compare_digest(expected, given) for given in signatures)


def on_presence(events: list[dict[str, Any]]) -> None:
    with db:  # One transaction.
        for event in events:
            if db.execute("UPDATE progress SET seq = :seq WHERE seq < :seq", event).rowcount == 0:
                continue  # A repeat.
            if event["type"] == "reset":
                db.execute("DELETE FROM members")
            elif event["type"] == "joined":
                db.execute("INSERT INTO members VALUES (:namespace, :room, :user) ON CONFLICT DO NOTHING", event)
            elif event["type"] == "left":
                db.execute("DELETE FROM members WHERE (namespace, room, user) = (:namespace, :room, :user)", event)


def on_say(session: dict[str, Any], text: str, message_id: str) -> Response:
    if not re.fullmatch(r"[\w-]{1,64}", message_id, re.ASCII):
        return Response(400)
    with db:  # Stored once.
        db.execute("INSERT INTO messages VALUES (?, ?, ?) ON CONFLICT DO NOTHING", (session["user"], message_id, text))
    said = {"name": session.get("name", session["user"]), "text": text}
    emit = {"to": {"rooms": ["lobby"]}, "event": "said", "args": [said]}
    return Response(200, {"calls": [{"emit": emit}], "ack": ["ok"]}, idempotency_key=message_id)  # Shown once.


def handle(request: dict[str, Any]) -> Response:
    match request:
        case {"type": "presence", "data": events}:
            on_presence(events)
        case {"type": "event", "data": {"event": "say", "session": session, "args": [str(text), str(message_id)]}}:
            return on_say(session, text, message_id)
        case {"type": "event"}:
            return Response(400)
    return Response(200)


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        response = handle(json.loads(body)) if is_signed(self.headers, body) else Response(401)
        self.send_response(response.status)
        if response.idempotency_key:
            self.send_header("Idempotency-Key", response.idempotency_key)
        self.end_headers()
        self.wfile.write(json.dumps(response.body).encode())


HTTPServer(("127.0.0.1", 8000), Receiver).serve_forever()
