"""How the link sees that the thread of a handler waits."""

import queue
import select
import socket
import threading
import time
from pathlib import Path

import pytest

from flotilla_socketio.sockets.threads import Progress


def start(wait):
    progresses = queue.Queue()
    threading.Thread(target=lambda: (progresses.put(Progress()), wait()), daemon=True).start()
    progress = progresses.get()
    while not progress.is_still:
        progress.probe()
        time.sleep(0.01)
    if Path(f"/proc/self/task/{progress._native_id}/wchan").read_text() == "0":
        pytest.skip("this kernel does not name the function in which a thread waits")
    return progress


@pytest.mark.parametrize(
    "wait", [lambda own: own.recv(1), lambda own: select.select([own], [], []), lambda _own: time.sleep(600)]
)
def test_socket_or_sleep_is_a_wait(wait):
    own, peer = socket.socketpair()
    with peer:
        assert start(lambda: wait(own)).is_waiting()


def test_lock_is_no_proof_of_a_wait():
    event = threading.Event()
    assert not start(event.wait).is_waiting()
    event.set()
