"""Runs the parts of a packet class that convert arguments, and refuses a class that can change the packets' format.

The nodes write and read the packets, and get their arguments from the worker as JSON.
"""

import functools
import inspect
import json
from types import SimpleNamespace
from typing import Any

from socketio.packet import EVENT, Packet  # type: ignore[import-untyped]

from flotilla_worker import ConfigurationError
from flotilla_worker.link.codec import DEFAULT_MODULE, decode, encode
from flotilla_worker.link.payload import Payload, placeholder

# The worker applies these attributes of a packet class.
APPLIED = ("json", "dumps_default", "allow_binary_packets", "max_binary_attachment_count")
# These say whether outgoing arguments have bytes. Older versions of python-socketio have the private name.
FINDS_BINARY = {"uses_binary_events", "data_is_binary", "_data_is_binary"}
# These put a client's attachments into its arguments.
RESTORES_BINARY = {"add_attachment", "reconstruct_binary", "_reconstruct_binary_internal"}
OWN_PACKETS = (
    "The serializer %s has its own %s, which cannot run, because the nodes write and read the packets. Convert the "
    "arguments in a module that you pass as the json option, or in dumps_default for msgpack"
)
NO_JSON = "The module in the json option does not write JSON, but the nodes read only JSON and msgpack"


@functools.cache
def msgpack_base(serializer: type) -> type | None:
    """Finds the class by its name, because its module needs the package `msgpack`."""
    return next((base for base in serializer.__mro__ if base.__name__ == "MsgPackPacket"), None)


def json_module(packet_class: Any) -> Any:
    """The module that turns arguments into JSON, and back. It also runs with msgpack, after `dumps_default`."""
    module = packet_class.json
    default = getattr(packet_class, "dumps_default", None) if msgpack_base(packet_class) else None
    if not default:
        return module
    if getattr(module, "__name__", "") == DEFAULT_MODULE:
        return SimpleNamespace(dumps=functools.partial(json.dumps, default=default), loads=json.loads)

    def dumps(value: object, **options: object) -> object:
        return module.dumps(json.loads(json.dumps(value, default=default)), **options)

    return SimpleNamespace(dumps=dumps, loads=getattr(module, "loads", json.loads))


@functools.cache
def overrides(packet_class: type) -> frozenset[str]:
    """The members in which a packet class differs from the class of python-socketio that it extends."""
    base = msgpack_base(packet_class) or Packet
    inherited = {name for kind in base.__mro__[:-1] for name, value in vars(kind).items() if is_behaviour(name, value)}
    return frozenset(
        name
        for name in inherited
        if inspect.getattr_static(packet_class, name, None) is not inspect.getattr_static(base, name)
    )


def encode_arguments(packet_class: Any, args: tuple[object, ...]) -> Payload:
    """If the class finds no bytes, any bytes go to its `json` module, which converts them or raises an exception."""
    has_own_search = not FINDS_BINARY.isdisjoint(overrides(packet_class)) and not msgpack_base(packet_class)
    has_attachments = not has_own_search or packet_class(EVENT, data=list(args)).packet_type != EVENT
    return encode(args, json_module(packet_class), has_attachments)


def decode_arguments(packet_class: Any, args: Any) -> Any:
    """Lets the class read what a client has sent."""
    if RESTORES_BINARY.isdisjoint(overrides(packet_class)) or msgpack_base(packet_class):
        return decode(args, json_module(packet_class))
    attachments: list[bytes] = []
    text = json.dumps(args, default=lambda value: placeholder(value, attachments))
    packet = packet_class()
    packet.data = packet_class.json.loads(text)
    packet.attachment_count = len(attachments)
    for attachment in attachments:
        packet.add_attachment(attachment)
    return packet.data


def check_serializer(packet_class: Any) -> None:
    """Raises `ConfigurationError`."""
    supported = {*APPLIED, *FINDS_BINARY, *RESTORES_BINARY}
    # With msgpack, this attribute changes the types of packets.
    if msgpack_base(packet_class):
        supported.remove("uses_binary_events")
    if unsupported := overrides(packet_class) - supported:
        raise ConfigurationError(OWN_PACKETS % (packet_class.__name__, min(unsupported)))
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
