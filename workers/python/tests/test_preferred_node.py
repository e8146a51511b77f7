"""FLOTILLA_PREFERRED_NODE selects an address, which the worker dials first and names in its hello."""

import json

import pytest

from flotilla_worker.calls.outbound import Outbound
from flotilla_worker.link.preferred_node import find_preferred_url
from flotilla_worker.settings import Nodes, log
from flotilla_worker.sockets.namespaces import Namespaces

FIRST = "ws://a:6001/v1/workers"
SECOND = "ws://a:6002/v1/workers"
IPV6 = "ws://[::1]:6001/v1/workers"
LONG_PATH = "wss://proxy/n10/v1/workers"
SHORT_PATH = "wss://proxy/n1/v1/workers"
URLS = [FIRST, SECOND, IPV6, LONG_PATH, SHORT_PATH]


def new_nodes():
    return Nodes(Namespaces(list), Outbound(True, log), "", ",".join(URLS))


@pytest.fixture
def nodes(monkeypatch):
    monkeypatch.setenv("FLOTILLA_PREFERRED_NODE", "a:6002")
    return new_nodes()


@pytest.mark.parametrize(
    ("value", "url"),
    [
        ("a", FIRST),
        (" A:6002 ", SECOND),
        ("http://a:6002/", SECOND),
        (SECOND, SECOND),
        ("[::1]", IPV6),
        ("proxy:443", LONG_PATH),
        ("proxy/n1", SHORT_PATH),
        ("", None),
    ],
)
def test_value_selects_by_host_port_and_path(monkeypatch, caplog, value, url):
    monkeypatch.setenv("FLOTILLA_PREFERRED_NODE", value)
    assert find_preferred_url(URLS) == url
    assert not caplog.messages


@pytest.mark.parametrize("value", ["b", "a:6003", "proxy:80", "proxy/n", "a:port", "[::1"])
def test_unknown_or_invalid_node_only_causes_a_warning(monkeypatch, caplog, value):
    monkeypatch.setenv("FLOTILLA_PREFERRED_NODE", value)
    assert find_preferred_url(URLS) is None
    assert f"FLOTILLA_URL lacks {value!r}" in caplog.text


def test_worker_dials_the_preferred_node_first_and_then_all_others(nodes):
    dialled = [nodes.next_url() for _ in URLS]
    assert dialled[0] == SECOND
    assert sorted(dialled) == sorted(URLS)


def test_only_a_return_is_limited_to_the_preferred_node(nodes):
    assert list(nodes.urls_for_move(is_return=True)) == [SECOND]
    assert set(nodes.urls_for_move(is_return=False)) == set(URLS)


@pytest.mark.parametrize("ticket", [None, "ticket"])
def test_hello_says_whether_the_node_is_preferred(nodes, ticket):
    assert json.loads(nodes.hello(SECOND, ticket))["preferred"] is True
    assert json.loads(nodes.hello(FIRST, ticket))["preferred"] is False


def test_worker_without_a_preference_names_none_and_moves_to_any_node():
    nodes = new_nodes()
    assert "preferred" not in json.loads(nodes.hello(FIRST))
    assert set(nodes.urls_for_move(is_return=True)) == set(URLS)
