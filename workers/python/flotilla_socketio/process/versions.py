"""Warns if a package that this one builds on is too old, or lacks a private name that this one uses.

The extras in `pyproject.toml` have the same versions, but an installer applies only the extras that were chosen.
"""

import importlib.metadata
import operator
import re
import sys

# For each module: its package, and the first version that works.
MINIMUMS = {
    "aiohttp": ("aiohttp", "3.9"),
    "engineio": ("python-engineio", "4.8"),
    "flask_socketio": ("flask-socketio", "5.3"),
    "h11": ("h11", "0.14"),
    "socketio": ("python-socketio", "5.11"),
    "uvicorn": ("uvicorn", "0.23"),
    "websockets": ("websockets", "15"),
}

# The private and undocumented names that this package uses: of a server, and of each module.
SERVER_NAMES = (
    "_handle_eio_connect",
    "_trigger_event",
    "eio._async",
    "eio._cors_allowed_origins",
    "eio._cors_headers",
    "eio._generate_sid_cookie",
    "eio._handle_connect",
    "environ",
    "handlers",
    "manager.basic_enter_room",
    "manager.basic_leave_room",
    "manager.callbacks",
    "manager.rooms",
    "namespace_handlers",
    "not_handled",
    "packet_class.uses_binary_events",
    "reserved_events",
)
MODULE_NAMES = {
    "aiohttp.web": ("Application._handle",),
    "engineio": ("AsyncServer._make_response",),
    "flask_socketio": ("_ManagedSession",),
    "socketio": ("PubSubManager._generate_ack_id", "PubSubManager._handle_emit", "PubSubManager._publish"),
    "uvicorn.server": ("Server.startup",),
    "websockets.asyncio.client": ("ClientConnection.process_event", "ClientConnection.send_data"),
}


def name_warnings(server: object) -> list[str]:
    owners = [(module, sys.modules[module], names) for module, names in MODULE_NAMES.items() if module in sys.modules]
    warnings = []
    for label, owner, names in [("the server of python-socketio", server, SERVER_NAMES), *owners]:
        for name in names:
            try:
                operator.attrgetter(name)(owner)
            except AttributeError:
                warnings.append(
                    f"{label} lacks {name}, which Flotilla needs. Install an older version, or upgrade flotilla-worker"
                )
    return warnings


def numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)]


def version_warnings(async_mode: str) -> list[str]:
    # python-socketio imports aiohttp for its client, too.
    modules = [name for name in MINIMUMS if name in sys.modules and (name != "aiohttp" or async_mode == "aiohttp")]
    warnings = []
    for package, first in (MINIMUMS[name] for name in modules):
        try:
            version = importlib.metadata.version(package)
        except importlib.metadata.PackageNotFoundError:
            continue  # A frozen program has no metadata.
        if numbers(version) < numbers(first):
            warnings.append(f'{package} {version} is too old for Flotilla. Install "{package}>={first}"')
    return warnings
