"""Saved sessions that pass between workers, in each stored form."""

import pytest

from flotilla_socketio.data import sessions


@pytest.mark.parametrize(
    ("is_handover", "expected"),
    [(True, {"role": "admin", "theme": "dark"}), (False, {"role": "viewer", "draft": "", "theme": "dark"})],
)
def test_data_without_digests_overrides_connect_only_at_a_handover(is_handover, expected):
    packed = {"role": "admin", "theme": "dark", "flotilla:removed": ["draft"]}
    session = {"role": "viewer", "draft": ""}
    renewed = sessions.renewed_keys(sessions.written_before(packed), sessions.digests_of(session), is_handover)
    sessions.unpack(packed, session, renewed)
    assert session == expected


def test_digests_add_no_key_that_an_old_worker_would_show():
    packed = {"role": "admin"}
    sessions.add_history(packed, {"role": "admin"}, sessions.digests_of({"role": "admin", "draft": ""}))
    assert [*packed] == ["role", "flotilla:removed"]
    assert [*packed["flotilla:removed"]] == ["draft", "flotilla:connect"]


def test_order_of_keys_does_not_change_a_digest():
    assert sessions.digest_of({"id": 7, 1: "a"}) == sessions.digest_of({1: "a", "id": 7})
