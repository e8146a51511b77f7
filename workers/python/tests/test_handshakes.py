"""The options of a verdict, and how long an admitted request is kept."""

import json
import math
from typing import Any

import pytest
import socketio

from flotilla_socketio.handshakes import kept_requests
from flotilla_socketio.handshakes.engine import Engine
from flotilla_socketio.handshakes.kept_requests import KeptRequests
from flotilla_socketio.options import connection_options


def options_of(options: dict[str, Any], skips_middleware: bool = False, **assigned: object) -> Any:
    server = socketio.Server(async_mode="threading", **options)
    vars(server.eio).update(assigned)
    return json.loads(json.dumps(connection_options(server, options, skips_middleware), allow_nan=False))


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, {}),
        ({"cors_allowed_origins": None, "cookie": None, "transports": None}, {}),
        ({"ping_interval": 25, "allow_upgrades": True}, {"ping_interval_ms": 25_000, "allow_upgrades": True}),
        ({"ping_interval": (0.5, 5), "ping_timeout": math.inf}, {"ping_interval_ms": 500, "ping_timeout_ms": 2**53}),
        ({"max_http_buffer_size": math.inf}, {"max_payload_bytes": 2**53}),
        ({"transports": "websocket"}, {"transports": ["websocket"]}),
        ({"compression_threshold": -1}, {"http_compression": {"threshold_bytes": 0}}),
        ({"compression_threshold": 200, "http_compression": False}, {"http_compression": False}),
        ({"cookie": False}, {"cookie": False}),
        ({"cookie": {"name": "id"}, "cors_allowed_origins": bool}, {"cookie": False, "cors": False}),
    ],
)
def test_a_verdict_has_only_the_options_that_the_application_has_set(options: dict[str, Any], expected: object) -> None:
    assert options_of(options) == expected


def test_an_assigned_option_replaces_that_of_the_constructor() -> None:
    assert options_of({"ping_timeout": 5}, ping_timeout=20, max_http_buffer_size=10**7) == {
        "ping_timeout_ms": 20_000,
        "max_payload_bytes": 10**7,
    }


def test_the_nodes_keep_their_cors_if_the_middleware_that_has_it_is_skipped() -> None:
    assert options_of({"cors_allowed_origins": []}) == {"cors": False}
    assert options_of({"cors_allowed_origins": []}, skips_middleware=True) == {}
    assert options_of({"cors_allowed_origins": "*"}, skips_middleware=True) == {"cors": False}


def test_a_request_is_kept_until_it_is_taken_or_its_client_is_too_late() -> None:
    kept = KeptRequests()
    for name, now in (("late", 0), ("in time", 10)):
        kept.keep(name, {"name": name}, now)
    kept.expire(5 + kept.connect_timeout + kept_requests.AGE_MARGIN)
    assert [kept.take(name) for name in ("late", "in time", "in time")] == [None, {"name": "in time"}, None]


def test_the_oldest_request_is_dropped_at_the_limit() -> None:
    kept = KeptRequests()
    for number in range(kept_requests.MAX_REQUESTS + 1):
        kept.keep(str(number), {"number": number}, 0)
    assert (kept.take("0"), kept.take("1")) == (None, {"number": 1})


@pytest.mark.parametrize(
    ("origin_scheme", "request_scheme", "status"),
    [("http", "http", "200"), ("https", "https", "200"), ("https", "http", "200"), ("http", "https", "400")],
)
def test_a_secure_request_needs_a_secure_origin(origin_scheme: str, request_scheme: str, status: str) -> None:
    environ = {
        "REQUEST_METHOD": "GET",
        "QUERY_STRING": "EIO=4&transport=polling",
        "HTTP_HOST": "app.example",
        "HTTP_ORIGIN": f"{origin_scheme}://app.example",
        "wsgi.url_scheme": request_scheme,
    }
    engine = Engine(socketio.Server(async_mode="threading").eio, environ, is_origin_allowed=False)
    statuses = []
    engine.handle(lambda *_args: engine.open_response("sid"), lambda line, _headers: statuses.append(line[:3]))
    assert statuses == [status]
