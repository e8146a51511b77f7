"""Runs the application's `json` module and msgpack's `dumps_default`, and refuses the formats that cannot run.

The nodes write and read the packets, and get their arguments from the worker as JSON.
"""

import functools
import inspect
import json
from types import SimpleNamespace
from typing import Any

from socketio.packet import Packet  # type: ignore[import-untyped]

from flotilla_worker import ConfigurationError
from flotilla_worker.codec import DEFAULT_MODULE

# The worker applies these attributes of a packet class.
APPLIED = ("json", "dumps_default", "allow_binary_packets", "max_binary_attachment_count")
OWN_PACKETS = (
    "The serializer %s has its own %s, which cannot run, because the nodes write and read the packets. Move changes of "
    "the arguments into a module for the option json, or into dumps_default for msgpack"
)
NO_JSON = "The module of the option json does not write JSON, but the nodes read only JSON and msgpack"


def msgpack_base(serializer: type) -> type | None:
    """Finds the class by its name, because its module needs the package `msgpack`."""
    return next((base for base in serializer.__mro__ if base.__name__ == "MsgPackPacket"), None)


def json_module(packet_class: Any) -> Any:
    """The module that turns arguments into JSON, and back. It also runs with msgpack, after `dumps_default`."""
    module = packet_class.json
    default = None if packet_class.uses_binary_events else getattr(packet_class, "dumps_default", None)
    if not default:
        return module
    if getattr(module, "__name__", "") == DEFAULT_MODULE:
        return SimpleNamespace(dumps=functools.partial(json.dumps, default=default), loads=json.loads)

    def dumps(value: object, **options: object) -> object:
        return module.dumps(json.loads(json.dumps(value, default=default)), **options)

    return SimpleNamespace(dumps=dumps, loads=getattr(module, "loads", json.loads))


def check_serializer(packet_class: Any) -> None:
    """Raises `ConfigurationError`."""
    base = msgpack_base(packet_class) or Packet
    inherited = {name for kind in base.__mro__[:-1] for name, value in vars(kind).items() if is_behaviour(name, value)}
    differing = (
        name
        for name in sorted(inherited - {*APPLIED})
        if inspect.getattr_static(packet_class, name, None) is not inspect.getattr_static(base, name)
    )
    if name := next(differing, None):
        raise ConfigurationError(OWN_PACKETS % (packet_class.__name__, name))
    try:
        text = json_module(packet_class).dumps(["message", {}], separators=(",", ":"))
    except Exception:
        return  # A module may accept only the application's own events.
    try:
        json.loads(text)
    except (TypeError, ValueError):
        raise ConfigurationError(NO_JSON) from None


def is_behaviour(name: str, value: object) -> bool:
    return name == "uses_binary_events" or callable(value) or isinstance(value, classmethod)
