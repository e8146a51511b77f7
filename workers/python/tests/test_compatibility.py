"""The refusal of an older FLOTILLA_COMPATIBILITY, and the warning at a node with an older value."""

import asyncio
import logging
from unittest.mock import Mock

import pytest

import flotilla_socketio
from flotilla_worker import AsyncEmitter, ConfigurationError, Emitter, Worker
from flotilla_worker.link_core import Node
from flotilla_worker.link_reports import LinkReports
from flotilla_worker.settings import check_compatibility

URL = "ws://a:6001"
PROGRAMS = {
    "worker": lambda: asyncio.run(Worker(URL).serve()),
    "server": lambda: flotilla_socketio.Server(async_mode="threading"),
    "async server": lambda: flotilla_socketio.AsyncServer(async_mode="asgi"),
    "emitter": lambda: Emitter("http://a:7001"),
    "async emitter": lambda: AsyncEmitter("http://a:7001"),
    "emitter in place of a queue": lambda: Emitter("redis://a"),
}


@pytest.mark.parametrize("role", ["", "job"])
@pytest.mark.parametrize("program", PROGRAMS)
def test_program_with_an_older_variable_does_not_start(monkeypatch, program, role):
    monkeypatch.setenv("FLOTILLA_URL", URL)
    monkeypatch.setenv("FLOTILLA_ROLE", role)
    monkeypatch.setenv("FLOTILLA_COMPATIBILITY", "0.1.8")
    with pytest.raises(ConfigurationError) as error:
        PROGRAMS[program]()
    assert str(error.value) == (
        "compatibility 0.1.8 is not supported: this version always behaves like 0.1.9. "
        'Set "0.1.9" on Flotilla 0.1.11 first, and follow the upgrade steps of 0.2.0 in CHANGELOG.md'
    )


@pytest.mark.parametrize("value", ["", " ", "0.1.9", " 0.1.9\n", "0.1.10", "0.2.0", "1.0.0"])
def test_variable_may_be_empty_or_have_a_version_from_0_1_9_on(monkeypatch, value):
    monkeypatch.setenv("FLOTILLA_COMPATIBILITY", value)
    check_compatibility()


@pytest.mark.parametrize("value", ["newest", "0.2", "v0.2.0"])
def test_variable_without_a_version_is_refused(monkeypatch, value):
    monkeypatch.setenv("FLOTILLA_COMPATIBILITY", value)
    with pytest.raises(ConfigurationError, match=f"FLOTILLA_COMPATIBILITY is '{value}'"):
        check_compatibility()


def link_twice(welcome):
    reports = LinkReports(logging.getLogger("test"))
    for _ in range(2):
        reports.note_link(Node(f"{URL}/v1/workers", "127.0.0.1", {"node": "a", **welcome}), Mock(has_warned=False))


@pytest.mark.parametrize(
    ("welcome", "version"), [({}, "0.1.4"), ({"compatibility": None}, "0.1.4"), ({"compatibility": "0.1.8"}, "0.1.8")]
)
def test_node_with_an_older_value_causes_one_warning(caplog, welcome, version):
    link_twice(welcome)
    [warning] = caplog.messages
    assert f"the node a behaves like {version}," in warning


@pytest.mark.parametrize("version", ["0.1.9", "0.1.10"])
def test_node_from_0_1_9_on_causes_only_the_line_of_each_link(caplog, version):
    caplog.set_level(logging.INFO)
    link_twice({"compatibility": version})
    assert caplog.messages == ["linked to the node a at a:6001"] * 2
