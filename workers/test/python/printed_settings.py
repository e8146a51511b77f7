"""Draws options with which python-socketio runs. The node must accept the printed settings, and allow no more."""

import math
import random
import subprocess
import sys
import tempfile
import tomllib

import socketio

from flotilla_socketio.options import DEFAULTS, block_of, differences, worker_timeout

node, seed = sys.argv[1:]
random.seed(seed)
ORIGINS = [
    *("https://app.example", "https://app.example/", "http://localhost:*", "HTTPS://APP.example", "app.example"),
    *(
        "capacitor://localhost",
        "null",
        "*",
        "",
        "/.*/",
        "https://bücher.example",
        "https://a.example,https://b.example",
    ),
]
TIMES = [0, 0.0001, 0.5, 60, 7 * 86400, math.inf]
CHOICES = {
    "allow_upgrades": [False, 1],
    "compression_threshold": [-1, 0, 1e3, math.inf],
    "cookie": [False, True, "", "id", {"name": "id", "SameSite": "None"}],
    "cors_credentials": [False, True],
    "http_compression": [False, True],
    "max_http_buffer_size": [0, 100, 1e8, math.inf],
    "ping_interval": [*TIMES, (10, 5)],
    "ping_timeout": TIMES,
    "transports": ["websocket", ["polling", "webtransport"], ("polling", "polling")],
}

for _ in range(40):
    origins = [random.choice(ORIGINS), random.sample([*ORIGINS, None], 3), [], lambda _origin: False]
    choices = CHOICES | {"cors_allowed_origins": origins}
    options = {name: random.choice(values) for name, values in choices.items() if random.random() < 0.7}
    official = socketio.Server(async_mode="threading", **options).eio
    welcome = {"timeout_ms": 20_000, "settings": {}}
    text = block_of(differences(options, DEFAULTS, ["/li ve/é/"], "/socket.io") + worker_timeout(options, welcome))
    with tempfile.NamedTemporaryFile("w", suffix=".toml") as file:
        print(text, file=file, flush=True)
        check = subprocess.run([node, "--config", file.name, "--check-config"], capture_output=True, check=False)
    assert check.returncode == 0, (options, text, check.stderr)

    engine = tomllib.loads(text).get("engine", {})
    assert engine.get("max_payload_bytes", 0) <= official.max_http_buffer_size, (options, text)
    assert {*engine.get("transports", ())} <= {*official.transports}, (options, text)
    printed = engine["cors"].get("origin", True) if "cors" in engine else engine.get("cors_origins", [])
    if (allowed := official._cors_allowed_origins({})) is not None:
        assert printed is not True and {*printed} <= {*allowed} - {"*", "/.*/"}, (options, text)
