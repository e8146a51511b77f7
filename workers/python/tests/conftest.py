"""The set-up of all tests in this folder. They need no node."""

import importlib.util
import os

import pytest


def pytest_sessionstart():
    if not all(importlib.util.find_spec(name) for name in ("h11", "socketio", "websockets")):
        raise pytest.UsageError("run `make setup` in the root folder, and then `. workers/.venv/bin/activate`")


@pytest.fixture(autouse=True)
def clear_settings(monkeypatch):
    """The variables of the developer's shell must not configure the workers."""
    for name in list(os.environ):
        if name.startswith("FLOTILLA_"):
            monkeypatch.delenv(name)
