"""Gives handlers the context variables that they have in python-socketio.

There, one task serves a WebSocket. Its context begins as a copy of the application's, and HTTP middleware and `connect`
add to it. Each event gets a copy. With threads and greenlets, a connection and each event begin with an empty context.
"""

import gc
from contextvars import Context, ContextVar, copy_context

from flotilla_worker.sockets.dropped_effects import current_run

from ..handshakes.environ import Environ
from ..handshakes.replay import AFTER_MIDDLEWARE, current_copy
from .socket import current

_inherited = ContextVar[Context | None]("flotilla_inherited", default=None)
_probe = ContextVar[None]("flotilla_probe")


def running_context() -> Context:
    """The caller's context itself: a copy would lack what a module sets after it has created its server."""
    token = _probe.set(None)
    # Python has no function for this, but a token refers to its context.
    referents = gc.get_referents(token)
    _probe.reset(token)
    return next((context for context in referents if isinstance(context, Context)), copy_context())


def inherit(context: Context) -> None:
    """Sets the application's variables to their values in `context`."""
    for variable, value in context.items():
        if variable is not current_copy and variable is not current and variable is not current_run:
            variable.set(value)


def inherit_from_middleware(environ: Environ) -> None:
    """Does so once for a connection, so that a second namespace keeps what the first `connect` has set."""
    context = environ.get(AFTER_MIDDLEWARE)
    if context is not None and _inherited.get() is not context:
        inherit(context)
        _inherited.set(context)
