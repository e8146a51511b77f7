"""Lists the releases, and says what this checkout lacks of one. An archive or a shallow clone has no sources."""

import os
import re
import shutil
import subprocess
import tomllib
from functools import cache
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
# The commit of each version, from the oldest on.
RELEASES: dict[str, str] = tomllib.loads((HERE / "releases.toml").read_text())["releases"]
LAST_RELEASE = list(RELEASES)[-1]


class MissingReleaseError(Exception):
    """FLOTILLA_REQUIRE_RELEASES=1 forbids a skip."""


def allowed_skip(reason: str) -> str:
    if os.environ.get("FLOTILLA_REQUIRE_RELEASES") == "1":
        raise MissingReleaseError(f"a test {reason}")
    return reason


@cache
def lacks_sources(version: str) -> str | None:
    """The reason to skip a test, if Git does not have the release."""
    command = ["git", f"--git-dir={ROOT}/.git", "cat-file", "-e", f"{RELEASES[version]}^{{commit}}"]
    if shutil.which("git") and subprocess.run(command, capture_output=True).returncode == 0:
        return None
    return allowed_skip(
        f"needs the release {version} in the Git history: use a full clone, or run git fetch --unshallow"
    )


def program_of(version: str) -> Path:
    return ROOT / "target/released" / RELEASES[version] / "flotilla"


def lacks_program(version: str) -> str | None:
    """The reason to skip a test, if the release's program is not built."""
    commit = RELEASES[version]
    if program_of(version).exists():
        return None
    return allowed_skip(f"needs the program of the release {version}: run cluster-tests/released/binary.sh {commit}")


def unpack(version: str, folder: Path, *paths: str) -> None:
    """Copies these paths of a release into the folder. Check `lacks_sources` first."""
    archive = subprocess.check_output(["git", "archive", RELEASES[version], *paths], cwd=ROOT)
    subprocess.run(["tar", "-xC", folder], input=archive, check=True)


def upgrade_steps() -> str:
    """The upgrade steps of the changelog's first section. They are empty if that section is the last release."""
    section = (ROOT / "CHANGELOG.md").read_text().split("\n## ")[1]
    if section.split()[0] == LAST_RELEASE:
        return ""
    return "\n".join(part for part in section.split("\n### ") if re.match(r"(?i).*upgrade steps", part))


def report_skip(what: str, reason: str) -> None:
    """Prints the line that the summary of `make test` repeats."""
    print(f"skipped '{what} {reason}'", flush=True)
