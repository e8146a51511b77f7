"""Says what becomes of each option of python-socketio's servers, and reads those that apply to a connection."""

import inspect
from typing import Any

from engineio.base_server import BaseServer as EngineServer  # type: ignore[import-untyped]
from socketio.base_server import BaseServer as SocketServer  # type: ignore[import-untyped]

from .process.parser_limits import parser_limits
from .process.serializers import msgpack_base

Options = dict[str, Any]

# These work in the worker, or `option_warnings` names them. The cluster replaces `client_manager`.
# `SettingsCheck` compares `serializer` with the nodes' parser.
WORKER_OPTIONS = (
    "allow_binary_packets",
    "always_connect",
    "async_handlers",
    "async_mode",
    "client_manager",
    "cors_trust_forwarded_headers",
    "engineio_logger",
    "json",
    "logger",
    "max_binary_attachment_count",
    "monitor_clients",
    "namespaces",
    "serializer",
)
# The verdict on each handshake carries these to the node, or the engine applies them to the handshake itself.
CONNECTION_OPTIONS = (
    "allow_upgrades",
    "compression_threshold",
    "cookie",
    "cors_allowed_origins",
    "cors_credentials",
    "http_compression",
    "max_http_buffer_size",
    "ping_interval",
    "ping_timeout",
    "transports",
)
ENGINE_DEFAULTS = {name: it.default for name, it in inspect.signature(EngineServer.__init__).parameters.items()} | {
    "transports": EngineServer.valid_transports
}
# Stands for infinity, which JSON lacks. The node applies its own limits.
MAX_NUMBER = 2**53


def parameters(server_class: Any) -> list[str]:
    """The names of a constructor's options, in their order."""
    _self, *others = inspect.signature(server_class.__init__).parameters.values()
    return [parameter.name for parameter in others if parameter.kind is parameter.POSITIONAL_OR_KEYWORD]


def unknown_options() -> set[str]:
    """The options of the installed versions that this module does not know."""
    return {*parameters(SocketServer), *parameters(EngineServer)} - {*WORKER_OPTIONS, *CONNECTION_OPTIONS}


def option_warnings(options: Options) -> list[str]:
    """Names the options that neither the worker nor a setting can carry out."""
    warnings = [f"the option {name} may have no effect on a cluster" for name in sorted(unknown_options() & {*options})]
    if options.get("engineio_logger"):
        warnings.append("engineio_logger has nothing to log: the nodes hold the connections. See their log.filter")
    if options.get("monitor_clients") is False:
        warnings.append("monitor_clients=False has no effect: the nodes close the connections of silent clients")
    return warnings


def max_attachments(packet_class: Any) -> float:
    """How many binary values a client's packet may have. Old versions have no limit, and neither has msgpack."""
    if msgpack_base(packet_class):
        return float("inf")
    allows_binary = getattr(packet_class, "allow_binary_packets", True)
    return getattr(packet_class, "max_binary_attachment_count", float("inf")) if allows_binary else 0


def connection_options(server: Any, options: Options, skips_middleware: bool) -> dict[str, object]:
    """The `options` of a verdict. They are read from the engine, because an application can assign them at any time.

    `options` are the arguments of the constructor. The node's settings apply to those that the application has not set.
    """
    eio = server.eio

    def is_set(name: str) -> bool:
        return options.get(name) is not None or getattr(eio, name) != ENGINE_DEFAULTS[name]

    found: dict[str, object] = {}
    if is_set("max_http_buffer_size"):
        found["max_payload_bytes"] = min(eio.max_http_buffer_size, MAX_NUMBER)
    for name in filter(is_set, ("ping_interval", "ping_timeout")):
        found[f"{name}_ms"] = min(1000 * getattr(eio, name), MAX_NUMBER)
    if is_set("transports"):
        found["transports"] = [name for name in eio.valid_transports if name in eio.transports]
    if is_set("allow_upgrades"):
        found["allow_upgrades"] = bool(eio.allow_upgrades)
    if is_set("http_compression") or is_set("compression_threshold"):
        threshold = max(0, min(eio.compression_threshold, MAX_NUMBER))
        found["http_compression"] = {"threshold_bytes": threshold} if eio.http_compression else False
    if is_set("cookie"):
        found["cookie"] = False
    # An empty list leaves CORS to the middleware. If that is skipped, only the nodes can send the headers.
    if eio.cors_allowed_origins is not None and not (skips_middleware and eio.cors_allowed_origins == []):
        found["cors"] = False
    return found | parser_limits(server.packet_class)
