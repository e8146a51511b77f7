"""Lists the files of the project in the current folder, in a clone or in an unpacked archive."""

import contextlib
import os
import subprocess
from fnmatch import fnmatch
from pathlib import Path


def git(*arguments: str) -> list[str]:
    """Returns the names that a command of Git prints."""
    done = subprocess.run(["git", *arguments], capture_output=True, text=True, check=True)
    return [name for name in done.stdout.replace("\0", "\n").split("\n") if name]


def is_clone() -> bool:
    """An archive can be unpacked inside another repository, so it is not enough that Git answers."""
    return Path(".git").exists()


def project_files() -> list[str]:
    """Returns the sorted paths of all files that `.gitignore` does not name, whether they are committed or not."""
    if is_clone():
        # Git may be missing, or may refuse a clone that belongs to another user.
        with contextlib.suppress(OSError, subprocess.CalledProcessError):
            names = git("ls-files", "-z", "--cached", "--others", "--exclude-standard")
            return sorted(name for name in set(names) if os.path.isfile(name))
    return sorted(str(path) for path in walk(Path(), ["*/.git"]))


def walk(folder: Path, ignored: list[str]) -> list[Path]:
    """Understands the patterns of `.gitignore` that the project uses: names and paths with `*`, but no `!`."""
    with contextlib.suppress(FileNotFoundError):
        for line in (folder / ".gitignore").read_text().splitlines():
            pattern = line.strip().rstrip("/")
            if pattern and not pattern.startswith("#"):
                below = str("/" / folder).rstrip("/")
                ignored = [*ignored, f"{below}/{pattern.lstrip('/')}" if "/" in pattern else f"*/{pattern}"]
    found = []
    for path in folder.iterdir():
        if any(fnmatch(f"/{path}", pattern) for pattern in ignored):
            continue
        if path.is_file():
            found.append(path)
        elif path.is_dir() and not path.is_symlink():
            found += walk(path, ignored)
    return found
