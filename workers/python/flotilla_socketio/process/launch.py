"""Starts the server of a process when the process begins to accept connections, or says why it has not started.

Clients connect to the nodes, so a worker cannot wait for a request. But WSGI has no event for the start, and many ASGI
applications get none.
"""

import asyncio
import contextlib
import importlib
import logging
import multiprocessing
import os
import sys
import threading
import time
from collections.abc import Iterable
from typing import Any

from flotilla_worker.standby.takeover import NO_SHUTDOWN, exit_at_once, expects_standbys, may_be_starting

from .. import patching
from ..settings import has_cluster, log, role
from . import listeners, outermost, process, signals, two_servers, web_servers
from .listeners import Listener

# Seconds after which a process says why it takes no clients.
PATIENCE = 5
# Seconds between two looks at the sockets of native code, until then and later.
EARLY_INTERVAL, LATE_INTERVAL = 0.05, 0.5
COMMAND = "python -m flotilla_socketio"
NO_SERVER = (
    "a Socket.IO server takes no clients of the cluster, because its class was imported before install(). Put "
    f"`{COMMAND}` before the command instead"
)
NOT_LISTENING = (
    "this process accepts no connections for Socket.IO so far, so it acts as a job. If it should be a worker, call "
    "sio.start() when the application is ready, or set FLOTILLA_ROLE=worker"
)
NO_ASYNCIO = (
    "this process should be a worker, but takes no clients of the cluster, because no asyncio event loop is running. "
    "Call `await sio.start()` in the loop that should run the handlers"
)
NO_GREENLETS = (
    "this process takes no clients of the cluster, because async_mode is {0!r} but no greenlet gets to run. "
    "Use a web server for {0}, or pass async_mode='threading'"
)


class Launch:
    """One for each process."""

    def __init__(self) -> None:
        self._reset(is_forked=False)
        # The addresses of the sockets that are not those of the web server.
        self._others: set[object] = set()
        # Whether a server has the class of python-socketio, although `install` has replaced that.
        self.has_plain_server = False
        self._has_guarded_start = False

    def _reset(self, is_forked: bool) -> None:
        self._is_forked = is_forked
        self._is_watching = self._is_done = False
        # Since the start, a server has stopped or has been created. Test suites do that for each test.
        self._may_restart = False
        # Why the process is a worker. Empty until that is known.
        self._reason = ""
        self._listener: Listener | None = None
        # The applications that the web server shows, if it is one for WSGI.
        self._apps: list[object] = []
        self._loop: asyncio.AbstractEventLoop | None = None

    def guard_start(self) -> None:
        """A process that is stopped before it listens has never been active, so its shutdown code would save old data.

        The first server that starts takes the signals over.
        """
        is_worker = has_cluster() and os.environ.get("FLOTILLA_ROLE", "").strip() != "job"
        may_be_old = expects_standbys() and os.environ.get("FLOTILLA_TAKEOVER", "").strip() != "immediate"
        if self._has_guarded_start or not (is_worker and may_be_old):
            return
        self._has_guarded_start = True
        # These masters fork later, which a thread would disturb.
        if "uwsgi" in sys.modules or web_servers.is_preloading():
            return
        received: list[None] = []

        def stop() -> None:
            received.append(None)
            # A supervisor serves nobody, and its handlers stop its children.
            is_supervisor = has_children() and (listeners.open_listeners() or web_servers.is_reloader_of_uvicorn())
            if may_be_starting() and not is_supervisor:
                exit_at_once(0, NO_SHUTDOWN, log)

        if signals.open_main_thread():
            signals.hold(signals.Service(stop, lambda: not received, lambda: 0))

    def expect_server(self) -> None:
        if role() == "job":
            return
        signals.open_main_thread()
        uwsgi: Any = sys.modules.get("uwsgi")
        if hasattr(uwsgi, "worker_id") and uwsgi.worker_id() == 0:
            self._wait_for_native_fork(uwsgi)
        elif not self._is_forked and web_servers.is_preloading():
            # Python warns of a fork beside a thread. Each child starts its own, in `after_fork`.
            self._is_watching = True
        else:
            self._start_watching()

    def add(self, server: Any) -> None:
        if not process.servers:
            # The application may have read its `.env` file after it imported this package.
            self.guard_start()
        process.servers.append(server)
        self._may_restart = self._is_done
        if role() == "job":
            return log.info("this process takes no clients, because FLOTILLA_ROLE is job")
        listeners.hook_waits(self._notice)
        outermost.watch_uvicorn()
        if not server.is_asyncio_based() and not self._listener:
            # A WSGI server loads its application before it waits.
            self._others.update(listener.address for listener in listeners.polled_listeners())
        self.expect_server()

    def note_stop(self) -> None:
        self._may_restart = True

    def after_fork(self) -> None:
        was_expecting, was_worker = self._is_watching, bool(self._reason)
        signals.forget_parent()
        self._reset(is_forked=True)
        # The child of a web server shares its `epoll`, but serves nobody.
        if was_expecting and not was_worker:
            self._start_watching()

    def _wait_for_native_fork(self, uwsgi: Any) -> None:
        """uWSGI forks without telling Python. A thread that wants the interpreter's lock then blocks the child."""
        with contextlib.suppress(Exception):  # This module sets the hook, and raises without a master process.
            importlib.import_module("uwsgidecorators")
        earlier = getattr(uwsgi, "post_fork_hook", None)

        def hook() -> None:
            if earlier:
                earlier()
            self._start_watching()

        uwsgi.post_fork_hook = hook

    def _start_watching(self) -> None:
        if not self._is_watching:
            self._is_watching = True
            patching.start_thread(self._watch, ())

    def _notice(self, files: Iterable[Any], owner: object) -> None:
        if self._is_done and self._may_restart and self._listener and not self._listener.is_open:
            return self._restart(files, owner)
        if self._is_done or not process.servers:
            return
        for listener in listeners.listeners_among(files):
            if self._is_done or listener == self._listener or listener.address in self._others:
                continue
            if not is_control_socket(listener) and self._choose(listener, web_servers.of_caller(owner), owner):
                self._start()
            else:
                self._others.add(listener.address)

    def _restart(self, files: Iterable[Any], owner: object) -> None:
        """Serves beside the next web server, after the port of the last one has closed."""
        for listener in listeners.listeners_among(files):
            if not self._is_done or listener.address in self._others:
                continue
            if is_control_socket(listener) or not (web_server := web_servers.of_caller(owner)):
                self._others.add(listener.address)
                continue
            self._may_restart = False
            process.retire_replaced()
            self._reset(self._is_forked)
            self._choose(listener, web_server, owner)
            self._start()
            self._start_watching()

    def _choose(self, listener: Listener, web_server: str | None, owner: object = None) -> bool:
        if web_server:
            self._apps = web_servers.served_apps(owner)
            self._listener, self._reason = listener, f"{web_server} serves its application at {listener.address}"
        return bool(web_server)

    def _watch(self) -> None:
        explain_at, seen = time.monotonic() + PATIENCE, set[object]()
        has_warned = False
        while not self._is_done:
            patching.sleep(LATE_INTERVAL if explain_at == float("inf") else EARLY_INTERVAL)
            if process.servers:
                self._look_at_native_ports(seen)
                if explain_at == float("inf") and self._is_forced() and not web_servers.is_importing():
                    self._reason, explain_at = "FLOTILLA_ROLE is worker", time.monotonic() + PATIENCE
            if process.servers and self._reason:
                self._start_from_outside()
            if explain_at == float("inf") and self.has_plain_server and not (process.servers or has_warned):
                has_warned = True
                log.warning(NO_SERVER)
            if time.monotonic() > explain_at:
                explain_at = float("inf")
                if (reason := self._obstacle()) and not self._is_forced():
                    # A job and a slow start look the same, and both are healthy.
                    log.log(logging.INFO if reason == NOT_LISTENING else logging.WARNING, "%s", reason)
        patching.sleep(PATIENCE)
        for server in process.servers:
            if server.bridge.is_started and not server.has_run and server.async_mode != "threading":
                log.warning("%s", NO_GREENLETS.format(server.async_mode))

    def _look_at_native_ports(self, seen: set[object]) -> None:
        """Inspects other threads only for a port that no hook has reported."""
        for listener in listeners.polled_listeners():
            # A server that a request has created can get its handlers later.
            state = (listener, process.has_handlers())
            if listener == self._listener or listener.address in self._others or state in seen:
                continue
            # A module can open a port of its own before it has registered its handlers.
            if web_servers.is_importing():
                return
            seen.add(state)
            self._choose(listener, web_servers.of_process())

    def _is_forced(self) -> bool:
        """A script with neither handlers nor a port is still loading, and would admit clients without a login."""
        is_wanted = role() == "worker" and not self._reason and self._obstacle() == NOT_LISTENING
        return is_wanted and (process.has_handlers() or bool(listeners.open_listeners()))

    def _server(self) -> Any:
        return two_servers.chosen_server([*self._apps, *outermost.uvicorn_apps()])

    def _start_from_outside(self) -> None:
        if self._loop and self._loop.is_running():
            self._loop.call_soon_threadsafe(self._start)
        elif self._server().async_mode == "threading" and threading.get_ident is patching.thread_id:
            self._start()
        else:
            signals.in_main_thread(self._start)

    def _start(self) -> None:
        """For the thread of the event loop, if there is one. It can be in a signal handler."""
        if self._is_done or not self._reason or not process.servers:
            return
        server = self._server()
        server.bridge.note_listener(self._listener and self._listener.address)
        if not server.is_asyncio_based():
            self._is_done = True
            server._start_beside_web_server(self._reason, self._apps)
        elif loop := asyncio._get_running_loop():
            self._loop = loop
            loop.call_soon_threadsafe(self._start_in_loop, server)

    def _start_in_loop(self, server: Any) -> None:
        # An application can open a port of its own during its start-up.
        if not self._is_done and not outermost.is_starting_up():
            self._is_done = True
            server.run_beside(self._listener, self._reason)

    def _obstacle(self) -> str | None:
        if self._is_done or not process.servers or any(server.bridge.is_started for server in process.servers):
            return None
        has_listener = any(listener.address not in self._others for listener in listeners.open_listeners())
        is_child = self._is_forked or multiprocessing.parent_process() is not None
        # The children of a supervisor speak for themselves. The children of a job need not repeat its words.
        if (has_listener and has_children() and not self._listener) or (is_child and not has_listener):
            return None
        # This reloader's socket listens only when its child has started.
        if web_servers.is_reloader_of_uvicorn():
            return None
        if not self._reason or not self._server().is_asyncio_based():
            return NOT_LISTENING
        # With a loop, the start-up of the application has not ended yet.
        return None if self._loop and self._loop.is_running() else NO_ASYNCIO


def is_control_socket(listener: Listener) -> bool:
    """The Unix socket that controls a supervisor leads to the application that the supervisor has loaded."""
    if isinstance(listener.address, tuple) or outermost.is_in_uvicorn():
        return False
    return threading.current_thread() is not threading.main_thread() and bool(asyncio._get_running_loop())


def has_children() -> bool:
    with contextlib.suppress(AttributeError, ChildProcessError):
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        return True
    return False


launch = Launch()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=launch.after_fork)
