"""A worker applies a session filter as the nodes do."""

import pytest

from flotilla_worker.session import matches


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
