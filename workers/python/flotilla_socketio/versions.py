"""Warns of untested versions of the packages that this one builds on. It uses private names of most.

The extras in `pyproject.toml` have the same ranges, but an installer applies only those of the extras that were chosen.
"""

import importlib.metadata
import re
import sys

# For each module: its package, the first version that works, and the first that is not tested.
RANGES = {
    "aiohttp": ("aiohttp", "3.9", "3.15"),
    "engineio": ("python-engineio", "4.8", "4.17"),
    "flask_socketio": ("flask-socketio", "5.3", "5.8"),
    "h11": ("h11", "0.14", "1"),
    "socketio": ("python-socketio", "5.11", "5.21"),
    "uvicorn": ("uvicorn", "0.23", "0.59"),
    "websockets": ("websockets", "15", "18"),
}


def numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)]


def version_warnings(async_mode: str) -> list[str]:
    # python-socketio imports aiohttp for its client, too.
    modules = [name for name in RANGES if name in sys.modules and (name != "aiohttp" or async_mode == "aiohttp")]
    warnings = []
    for package, first, end in (RANGES[name] for name in modules):
        try:
            version = importlib.metadata.version(package)
        except importlib.metadata.PackageNotFoundError:
            continue  # A frozen program has no metadata.
        if not numbers(first) <= numbers(version) < numbers(end):
            warnings.append(
                f'{package} {version} is not tested with Flotilla. Install "{package}>={first},<{end}", '
                "or upgrade flotilla-worker"
            )
    return warnings
