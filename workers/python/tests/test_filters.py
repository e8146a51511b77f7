"""A worker applies a session filter as the nodes do."""

from unittest.mock import Mock

import pytest

from flotilla_socketio.data.private_keys import PrivateKeys
from flotilla_worker.data.session import matches


@pytest.mark.parametrize(
    ("left", "right", "is_match"),
    [
        (7, "7", True),
        (7.0, "7", True),
        (-7, "-7", True),
        (2**60, str(2**60), True),
        (float(2**60), str(2**60), False),
        (7, "07", False),
        (7.5, "7.5", False),
        (True, "1", False),
        (None, "None", False),
    ],
)
def test_a_whole_number_and_its_string_are_one_user(left: object, right: object, is_match: bool) -> None:
    assert matches({"user": left}, {"user": right}) is is_match
    assert matches({"user": right}, {"user": left}) is is_match
    assert not matches({"team": left}, {"team": right})


def socket_with(own: dict[str, object], shared: dict[str, object]) -> Mock:
    return Mock(session=own | shared, flask_session=None, shared=Mock(values=shared))


def test_a_filter_with_a_private_key_raises_if_it_misses_a_socket_and_else_warns() -> None:
    keys, socket = PrivateKeys(frozenset()), socket_with({"user": 7}, {})
    keys.note(socket)
    with pytest.raises(ValueError, match="FLOTILLA_SESSION_KEYS"):
        keys.check({"user": 7}, lambda: [socket])
    assert keys.check({"user": 8}, lambda: [socket])


def test_a_key_of_tokens_is_no_mistake_and_needs_no_search() -> None:
    keys, sockets = PrivateKeys(frozenset()), [socket_with({"user": "guest"}, {}), socket_with({}, {"user": 7, "a": 1})]
    for socket in sockets:
        keys.note(socket)
    assert keys.check({"user": 7}, lambda: sockets) is None
    assert keys.check({"user": 7, "a": 1}, Mock(side_effect=AssertionError)) is None
