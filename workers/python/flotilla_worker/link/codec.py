"""Encodes and decodes arguments as python-socketio does, with the JSON module of the application."""

import json
from collections.abc import Sequence
from typing import Any

from .payload import JSON_ERRORS, Binary, Payload, placeholder, replace_placeholders, to_json

DEFAULT_MODULE = "engineio.json"


def arguments(data: object) -> tuple[object, ...]:
    """A tuple is several arguments, and `None` is none."""
    return data if isinstance(data, tuple) else () if data is None else (data,)


def encode(args: Sequence[object], module: Any, has_attachments: bool = True) -> Payload:
    """Without `has_attachments`, the module gets the bytes too."""
    module = module or json
    if module is json or getattr(module, "__name__", "") == DEFAULT_MODULE:
        try:
            return Payload(to_json(args))
        except JSON_ERRORS:
            pass
    attachments: list[bytes] = []
    text = module.dumps(detach(args, attachments) if has_attachments else list(args), separators=(",", ":"))
    if isinstance(text, bytes):
        text = text.decode()
    # Python writes these words although JSON has none of them. A node would end the link.
    if "NaN" in text or "Infinity" in text:
        text = to_json(json.loads(text, parse_constant=lambda _: None))
    return Payload(text, attachments)


def decode(args: Any, module: Any) -> Any:
    """Lets the application's module read the arguments that the standard one has read from a frame."""
    loads = getattr(module, "loads", json.loads)
    if loads is json.loads or getattr(module, "__name__", "") == DEFAULT_MODULE:
        return args
    attachments: list[bytes] = []
    decoded = loads(json.dumps(args, default=lambda value: placeholder(value, attachments)))
    if attachments:
        replace_placeholders(decoded, attachments)
    return decoded


def detach(value: object, attachments: list[bytes]) -> object:
    if isinstance(value, Binary):
        return placeholder(value, attachments)
    if isinstance(value, dict):
        return {key: detach(item, attachments) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [detach(item, attachments) for item in value]
    return value
