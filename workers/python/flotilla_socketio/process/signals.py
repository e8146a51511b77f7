"""Holds SIGTERM and SIGINT back until the handover has ended, and then gives the signal to its earlier receiver.

That receiver is a handler of Python, a handler in native code, or an event loop that reads Python's wakeup descriptor.
"""

import contextlib
import ctypes
import functools
import math
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from types import FrameType
from typing import Any, NamedTuple

from flotilla_worker.settings import NODE_WAIT, STOP_SIGNALS, drain_seconds

from .. import patching
from ..settings import log

IS_POSIX = os.name == "posix"
# Seconds between two looks at the handlers, and at a running handover.
CHECK_INTERVAL, HANDOVER_INTERVAL = 0.1, 0.005
# A web server can set up its signals just after it has begun to listen, and uvloop takes the wakeup descriptor at each
# of its starts. So `Hold` takes them again after each of these pauses, in seconds.
RETAKE_PAUSES = (0.01, 0.01, 0.02, 0.02, 0.04, 0.1, 0.1, 0.3, 0.4)
NO_HANDLER = (
    "SIGTERM will terminate this process without a handover, because only the main thread can handle signals. "
    "Import flotilla_socketio and create the server in the main thread, or call sio.shutdown() in a handler of your own"
)

_calls: list[Callable[[], object]] = []
_main_thread: int | None = None


def open_main_thread() -> bool:
    """Lets `in_main_thread` work from now on, if the caller is that thread. Returns whether it works.

    Processes ignore SIGURG by default.
    """
    global _main_thread
    if IS_POSIX and signal.getsignal(signal.SIGURG) is signal.SIG_DFL:
        with contextlib.suppress(ValueError):
            signal.signal(signal.SIGURG, _run_calls)
            _main_thread = patching.thread_id()
    return _main_thread is not None


def in_main_thread(call: Callable[[], object]) -> None:
    """`call` interrupts the main thread as a signal handler does. It never runs if that thread stays in native code."""
    if _main_thread is not None and signal.getsignal(signal.SIGURG) is _run_calls:
        if call not in _calls:
            _calls.append(call)
        signal.pthread_kill(_main_thread, signal.SIGURG)


def _run_calls(_number: int, _frame: FrameType | None) -> None:
    for _ in range(len(_calls)):
        if _calls:
            _calls.pop(0)()


def forget_parent() -> None:
    """The thread that has forked is the main thread of the child."""
    global _main_thread
    _calls.clear()
    _main_thread = patching.thread_id()


_sigaction = ctypes.CDLL(None).sigaction if IS_POSIX else lambda *_: 0


def native_action(number: int) -> bytes:
    """The `struct sigaction` of a signal. Python does not know the handlers that native code has set."""
    action = ctypes.create_string_buffer(256)
    _sigaction(number, None, action)
    return action.raw


def native_handler(action: bytes) -> int:
    """The address of a function, or the value of `SIG_DFL` or `SIG_IGN`."""
    return ctypes.c_size_t.from_buffer_copy(action).value


class Receiver(NamedTuple):
    """What a signal would reach without the hold."""

    handler: Any
    action: bytes
    is_native: bool


class Service(NamedTuple):
    """A signal handler may call `stop`, and any thread may call the others."""

    stop: Callable[[], object]
    is_serving: Callable[[], bool]
    # Grows while the worker catches up with a backlog.
    progress: Callable[[], int]
    # Ends a process whose data may be old, before the application's shutdown code can save that data.
    exit_if_old: Callable[[], None] = lambda: None

    def wait_for_handover(self, sleep: Callable[[float], object], is_wanted: Callable[[], bool] = lambda: True) -> None:
        """Gives up on a worker that hangs."""
        progress = None
        deadline = math.inf
        while self.is_serving() and is_wanted() and time.monotonic() < deadline:
            if progress != (progress := self.progress()):
                deadline = time.monotonic() + drain_seconds() + 3 * NODE_WAIT
            sleep(HANDOVER_INTERVAL)


class Hold:
    def __init__(self, service: Service) -> None:
        self._service = service
        self._receivers: dict[int, Receiver] = {}
        # For each signal: the handler of this object, and the native function that calls it.
        self._own: dict[int, tuple[object, int]] = {}
        self._received: int | None = None
        self._interrupts = 0
        self._pauses = list(RETAKE_PAUSES)
        self._is_over = self._is_removed = False
        self._earlier_wakeup = self._reader = self._writer = -1
        if IS_POSIX:
            self._reader, self._writer = os.pipe()
            os.set_blocking(self._writer, False)
            os.register_at_fork(after_in_child=self._remove)
            patching.start_thread(self._relay, ())
        self._take_from_any_thread()
        patching.start_thread(self._keep, ())

    def reuse(self, service: Service) -> bool:
        """Holds the signals for the next server of the process. Returns false if a signal has ended this hold."""
        if self._received is not None or self._is_removed:
            return False
        self._service = service
        self._pauses = list(RETAKE_PAUSES)
        self._take_from_any_thread()
        return True

    def _take_from_any_thread(self) -> None:
        try:
            self._take()
        except ValueError:
            in_main_thread(self._take)

    def _lacks(self, number: int) -> bool:
        now = (signal.getsignal(number), native_handler(native_action(number)))
        return now != self._own.get(number) and now[1] != signal.SIG_IGN

    def _take(self) -> None:
        """Raises `ValueError` outside the main thread."""
        if self._is_over:
            return
        for number in filter(self._lacks, STOP_SIGNALS):
            handler, action = signal.getsignal(number), native_action(number)
            own = functools.partial(self._handle, handler)
            signal.signal(number, own)
            self._own[number] = (own, native_handler(native_action(number)))
            is_native = native_handler(action) not in (signal.SIG_DFL, self._own[number][1])
            self._receivers[number] = Receiver(handler, action, is_native)
        if IS_POSIX and (earlier := signal.set_wakeup_fd(self._writer, warn_on_full_buffer=False)) != self._writer:
            self._earlier_wakeup = earlier

    def _remove(self) -> None:
        if self._is_removed:
            return
        self._is_over = self._is_removed = True
        for number, receiver in self._receivers.items():
            if not self._lacks(number):
                signal.signal(number, receiver.handler or signal.SIG_DFL)
                _sigaction(number, receiver.action, None)
        if IS_POSIX and (later := signal.set_wakeup_fd(self._earlier_wakeup)) != self._writer:
            signal.set_wakeup_fd(later)

    def _handle(self, earlier: Any, number: int, frame: FrameType | None) -> None:
        # A supervisor repeats the SIGTERM that its whole group has got. Only a second Ctrl-C ends the wait.
        self._interrupts += number == signal.SIGINT
        if not self._is_over and self._interrupts < 2:
            return self._note(number)
        self._service.exit_if_old()
        is_first = not self._is_removed and not self._lacks(number)
        self._remove()
        if earlier is signal.SIG_DFL and not self._receivers[number].is_native and can_exit():
            sys.exit(0)
        elif is_first:
            signal.raise_signal(number)
        elif callable(earlier):
            # A later handler has called this one, as the one that it has replaced.
            earlier(number, frame)

    def _note(self, number: int) -> None:
        if self._received is None:
            self._received = number
            self._service.stop()

    def _keep(self) -> None:
        while self._received is None and not self._is_removed:
            pauses = self._pauses
            patching.sleep(pauses[0] if pauses else CHECK_INTERVAL)
            if not self._service.is_serving():
                continue
            if pauses or any(map(self._lacks, STOP_SIGNALS)):
                in_main_thread(self._take)
            if len(pauses) == 1 and _main_thread is None and signal.getsignal(STOP_SIGNALS[0]) is signal.SIG_DFL:
                log.warning(NO_HANDLER)
            del pauses[:1]
        self._service.wait_for_handover(patching.sleep, lambda: not self._is_removed)
        if self._received is not None and not self._is_removed:
            self._service.exit_if_old()
            self._is_over = True
            if (receiver := self._receivers[self._received]).is_native:
                _sigaction(self._received, receiver.action, None)
            os.kill(os.getpid(), self._received) if IS_POSIX else signal.raise_signal(self._received)
            if not receiver.is_native:
                self._wake_until_handled()

    def _wake_until_handled(self) -> None:
        """A signal that arrives just before the main thread begins to wait does not interrupt that wait."""
        deadline = time.monotonic() + NODE_WAIT
        while time.monotonic() < deadline:
            patching.sleep(CHECK_INTERVAL)
            if self._is_removed:
                return
            in_main_thread(lambda: None)

    def _relay(self) -> None:
        """Python writes the number of each signal to the wakeup descriptor. The event loop gets all but the held."""
        while numbers := patching.read(self._reader, 256):
            for number in numbers:
                receiver = self._receivers.get(number)
                # A main thread that waits in native code runs no handler of Python.
                if receiver and receiver.is_native:
                    self._note(number)
                # Zero is no signal, but wakes the loop, which then lets the handlers of Python run.
                with contextlib.suppress(OSError):
                    patching.write(self._earlier_wakeup, bytes([0 if receiver else number]))


_hold: Hold | None = None


def hold(service: Service) -> None:
    """Called at each start of a server. Two holds would take the signals from each other."""
    global _hold
    if not (_hold and _hold.reuse(service)):
        _hold = Hold(service)


def can_exit() -> bool:
    """An exit lets the application clean up, but waits for all threads that are no daemons."""
    return all(thread.daemon or thread is threading.main_thread() for thread in threading.enumerate())
