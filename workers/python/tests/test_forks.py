"""A forked child loses the worker's connections, and no others."""

import os
import socket
from collections.abc import Callable, Iterator

import pytest

from flotilla_worker.process import forks

Pair = tuple[socket.socket, socket.socket]
pytestmark = pytest.mark.skipif(not hasattr(os, "fork"), reason="this system cannot fork")


@pytest.fixture
def pair() -> Iterator[Pair]:
    own, peer = socket.socketpair()
    with own, peer:
        yield own, peer


def run_in_child(*calls: Callable[[], object]) -> None:
    if (pid := os.fork()) == 0:
        for call in calls:
            try:
                call()
            except OSError:
                continue
        os._exit(0)
    os.waitpid(pid, 0)


def test_child_can_neither_write_to_a_kept_connection_nor_end_it(pair: Pair) -> None:
    own, peer = pair
    forks.keep_from_children(own)
    run_in_child(lambda: own.send(b"child"), lambda: own.shutdown(socket.SHUT_RDWR), own.close)
    own.send(b"parent")
    assert peer.recv(100) == b"parent"


def test_child_keeps_a_newer_connection_with_the_same_descriptor(pair: Pair) -> None:
    own, _ = pair
    forks.keep_from_children(own)
    newer, peer = socket.socketpair()
    with newer, peer:
        os.dup2(newer.fileno(), own.fileno())
        run_in_child(lambda: own.send(b"child "))
        own.send(b"parent")
        assert peer.recv(100) == b"child parent"
