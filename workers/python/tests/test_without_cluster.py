"""Without a cluster, `members` and emitters work against the process's own server while it listens."""

import asyncio
import socket
import threading
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import flask
import pytest
import uvicorn
from werkzeug.serving import make_server

import flotilla_socketio
from flotilla_socketio.calls import local_servers
from flotilla_socketio.flask import SocketIO, join_room
from flotilla_worker import AsyncEmitter, ConfigurationError, Emitter, PushError


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, clear_settings: None) -> Iterator[None]:
    (tmp_path / "flotilla").mkdir()
    (tmp_path / "flotilla/settings.toml").write_text('[presence]\nkeys = ["name"]\n')
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("FLOTILLA_SESSION_KEYS", "user,name,role")
    local_servers.servers.clear()
    yield
    local_servers.servers.clear()


def test_emitter_reaches_and_lists_the_test_clients_of_flask() -> None:
    emitter, app = Emitter(), flask.Flask(__name__)
    sio = SocketIO(app, async_mode="threading")

    @sio.on("connect")
    def connect(auth: dict[str, Any]) -> None:
        flask.session.update(auth)
        join_room(7)

    ann = sio.test_client(app, auth={"user": 1, "name": "Ann", "role": "admin"})
    bea = sio.test_client(app, auth={"user": "bea"})
    for members in (sio.members("7"), emitter.members("7")):
        assert [(it["room"], it["user"], it["info"]) for it in members] == [
            ("7", "1", {"name": "Ann"}),
            ("7", "bea", {}),
        ]

    assert [emitter.emit("news", b"a", session={"user": 1}, count=True, idempotency_key="a") for _ in "12"] == [1, None]
    with pytest.raises(PushError, match="KeyReused"):
        emitter.emit("news", "other", idempotency_key="a")
    with emitter.batch():
        emitter.enter_room(None, "/", "night", session={"user": "bea"})
        emitter.leave_room(None, "/", 7, session={"user": "bea"})
        assert emitter.emit("news", "night", to="night", count=True) == 1
        emitter.emit("news", "day", to=7)
    assert [[packet["args"] for packet in it.get_received()] for it in (ann, bea)] == [[[b"a"], ["day"]], [["night"]]]


def test_server_counts_as_listening_only_while_its_web_server_runs() -> None:
    sio = flotilla_socketio.AsyncServer(async_mode="asgi")
    emitter = AsyncEmitter()

    async def assert_calls_fail() -> None:
        for call in (emitter.emit("news"), sio.members("lobby")):
            with pytest.raises(ConfigurationError, match="Set FLOTILLA_"):
                await call

    async def run() -> None:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            # A job can have a port, too.
            await assert_calls_fail()
            web_server = uvicorn.Server(uvicorn.Config(flotilla_socketio.ASGIApp(sio), log_config=None))
            serving = asyncio.create_task(web_server.serve([listener]))
            while not web_server.started:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            assert (await emitter.emit("news", count=True), await sio.members("lobby")) == (0, [])
            web_server.should_exit = True
            await serving
        await assert_calls_fail()

    asyncio.run(run())


@pytest.mark.parametrize("is_mounted", [False, True])
def test_web_service_must_mount_the_server_that_it_imports(is_mounted: bool) -> None:
    service = flask.Flask("service")
    sio = SocketIO(service if is_mounted else flask.Flask("chat"), async_mode="threading")
    sio.on("connect")(lambda: None)
    service.add_url_rule("/", "notify", lambda: sio.emit("news") or "")
    web_server = make_server("127.0.0.1", 0, service)
    thread = threading.Thread(target=web_server.serve_forever, args=(0.01,))
    thread.start()
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{web_server.port}/") as response:
            assert response.status == 200
        if is_mounted:
            assert Emitter().emit("news", count=True) == 0
        else:
            with pytest.raises(ConfigurationError, match="Set FLOTILLA_PUSH_URL"):
                Emitter().emit("news")
    finally:
        web_server.shutdown()
        thread.join()
