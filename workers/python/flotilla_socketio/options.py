"""Says what becomes of each option of python-socketio's servers, and names those that the cluster cannot follow."""

import inspect
import json
import re
from collections.abc import Iterable
from types import SimpleNamespace
from typing import Any, NamedTuple
from urllib.parse import quote

from engineio.base_server import BaseServer as EngineServer  # type: ignore[import-untyped]
from socketio.base_server import BaseServer as SocketServer  # type: ignore[import-untyped]

from .serializers import msgpack_base

Options = dict[str, Any]

# These work in the worker, or `option_warnings` names them. The cluster replaces `client_manager`.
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
)
# Only the nodes can carry these out, with these settings.
NODE_SETTINGS = {
    "allow_upgrades": "engine.allow_upgrades",
    "compression_threshold": "engine.http_compression.threshold_bytes",
    "cookie": "engine.cookie",
    "cors_allowed_origins": "engine.cors_origins",
    "cors_credentials": "engine.cors.credentials",
    "http_compression": "engine.http_compression",
    "max_http_buffer_size": "engine.max_payload_bytes",
    "ping_interval": "engine.ping_interval",
    "ping_timeout": "engine.ping_timeout",
    "serializer": "socketio.parser",
    "transports": "engine.transports",
}
# Their defaults, in the form of the frame `welcome`.
DEFAULTS: dict[str, Any] = {
    "engine.allow_upgrades": True,
    "engine.cookie": False,
    "engine.cors": False,
    "engine.http_compression": {"threshold_bytes": 1024},
    "engine.max_payload_bytes": 1_000_000,
    "engine.ping_interval": 25_000,
    "engine.ping_timeout": 20_000,
    "engine.transports": ["polling", "websocket"],
    "socketio.parser": "default",
}
DEFAULT_PATH = "/socket.io"
# As in the package for Node.js, a limit beyond this is no limit.
MAX_PAYLOAD_BYTES = 2**30
MIN_PAYLOAD_BYTES = 1024
# What a browser can send. python-engineio compares whole strings, so no other entry ever matches.
ORIGIN = re.compile(r"null|https?://[a-z0-9._:\[\]-]+|(?!https?:)[a-z][a-z0-9+.-]*://((?![/?#,])[!-~])*")
# The defaults of python-engineio, and the longest time that a setting takes, in seconds.
PING_INTERVAL, PING_TIMEOUT, MAX_SECONDS = 25, 20, 24 * 60 * 60


class Difference(NamedTuple):
    """An option, and the setting that it needs. `value` is `None` if no value has the effect of the option."""

    option: str
    setting: str
    value: object

    @property
    def has_value(self) -> bool:
        return self.value is not None

    @property
    def key(self) -> str:
        """The setting's name in the list `written` of the frame `settings`."""
        return ".".join(self.setting.split(".")[:2]).removesuffix("_origins")

    @property
    def line(self) -> str:
        if self.has_value:
            return f"{self.setting} = {json.dumps(self.value)}"
        return f"# {self.setting}: like the option {self.option}"


def block_of(found: Iterable[Difference]) -> str:
    return "\n".join(difference.line for difference in found)


def parameters(server_class: Any) -> list[str]:
    """The names of a constructor's options, in their order."""
    _self, *others = inspect.signature(server_class.__init__).parameters.values()
    return [parameter.name for parameter in others if parameter.kind is parameter.POSITIONAL_OR_KEYWORD]


def unknown_options() -> set[str]:
    """The options of the installed versions that this module does not know."""
    return {*parameters(SocketServer), *parameters(EngineServer)} - {*WORKER_OPTIONS, *NODE_SETTINGS}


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


def differences(options: Options, actual: dict[str, Any], paths: list[str], node_path: str) -> list[Difference]:
    """Compares the options and the `paths` of a server with the `actual` settings and the path of a node."""
    given = {option: options[option] for option in NODE_SETTINGS if options.get(option) is not None}
    values = {option: compared(option, value, actual) for option, value in given.items()}
    differing = {option: value for option, (value, has) in values.items() if value != has}
    if given.get("http_compression") is False:
        differing.pop("compression_threshold", None)
    elif "compression_threshold" in differing:
        differing.pop("http_compression", None)
    settings = NODE_SETTINGS
    # Only polling needs the headers of CORS. The worker checks the origins itself.
    if "polling" not in given.get("transports", ["polling"]):
        differing.pop("cors_allowed_origins", None)
        differing.pop("cors_credentials", None)
    elif not given.get("cors_allowed_origins"):
        differing.pop("cors_credentials", None)
    elif "cors_credentials" in differing or "cors_allowed_origins" in differing:
        # `engine.cors` overrides `engine.cors_origins`, and its default is any origin.
        origins, _ = values["cors_allowed_origins"]
        differing["cors_allowed_origins"] = True if origins == ["*"] else origins
        # By default, python-engineio lets the allowed origins send cookies.
        differing["cors_credentials"] = None if callable(origins) else bool(given.get("cors_credentials", True))
        settings = settings | {"cors_allowed_origins": "engine.cors.origin"}
    found = [
        Difference(option, settings[option], differing[option] if is_value(option, differing[option]) else None)
        for option in sorted(differing)
    ]
    # python-engineio serves each path that begins with its own.
    if paths and not f"{node_path.rstrip('/')}/".startswith(tuple(map(in_url, paths))):
        found.append(Difference("the path", "engine.path", in_url(paths[0]).rstrip("/")))
    return found


def is_value(option: str, value: object) -> bool:
    return isinstance(value, bool if option == "cookie" else str | int | list)


def in_url(path: str) -> str:
    return quote(f"{path.rstrip('/')}/", "/:@!$&'()*+,;=")


def worker_timeout(options: Options, welcome: dict[str, Any]) -> list[Difference]:
    """Has one item if the node gives a blocked worker up sooner than the server's clients would.

    Applications raise `ping_timeout` for handlers that block, and for breakpoints.
    """
    timeout = options.get("ping_timeout") or PING_TIMEOUT
    interval = options.get("ping_interval") or PING_INTERVAL
    seconds = min(timeout + (interval[0] if isinstance(interval, tuple) else interval), MAX_SECONDS)
    # A node for development names the value that its settings would have in production.
    actual = welcome["settings"].get("gateway.worker_timeout", welcome["timeout_ms"])
    if timeout > PING_TIMEOUT and 1000 * min(timeout, seconds) > actual:
        return [Difference("ping_timeout", "gateway.worker_timeout", f"{round(1000 * seconds)}ms")]
    return []


def compared(option: str, value: Any, actual: dict[str, Any]) -> tuple[object, object]:
    """Returns the value of an option and that of its setting, both in the form of the setting.

    The first is `None` if every value of the setting would allow more than the option.
    """
    has = actual.get(NODE_SETTINGS[option])
    cors = actual.get("engine.cors") or {}
    match option:
        case "ping_interval" | "ping_timeout":
            seconds = value[0] if isinstance(value, tuple) else value
            return f"{round(1000 * min(seconds, MAX_SECONDS))}ms" if seconds >= 0.001 else None, f"{has}ms"
        case "max_http_buffer_size":
            return int(min(value, MAX_PAYLOAD_BYTES)) if value >= MIN_PAYLOAD_BYTES else None, has
        case "compression_threshold":
            has = (actual.get("engine.http_compression") or {}).get("threshold_bytes")
            return int(max(0, min(value, MAX_PAYLOAD_BYTES))), has
        case "cookie" if value and not isinstance(value, bool):
            return value.get("name", "io") if isinstance(value, dict) else value, (has or {}).get("name")
        case "cookie" | "http_compression" | "allow_upgrades":
            return bool(value), bool(has)
        case "transports":
            return sorted({*as_list(value)} & {"polling", "websocket"}), as_list(has or [])
        case "cors_allowed_origins" if not callable(value):
            return origins_of(value or []), as_list("*" if cors.get("origin") is True else cors.get("origin") or [])
        case "cors_credentials":
            return bool(value), bool(cors.get("credentials"))
        case "serializer" if isinstance(value, type):
            return "msgpack" if msgpack_base(value) else "default", has
    return value, has


def origins_of(value: Any) -> list[str]:
    # Only newer versions take a star inside a list.
    if EngineServer._cors_allowed_origins(SimpleNamespace(cors_allowed_origins=value), {}) is None:
        return ["*"]
    return [origin for origin in as_list(value) if ORIGIN.fullmatch(origin)]


def as_list(value: Any) -> list[str]:
    return [value] if isinstance(value, str) else sorted(map(str, value))
