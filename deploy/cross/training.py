"""Records the profile for profile-guided optimisation. cluster-tests/BENCHMARKS.md says how to measure the gain."""

import os
import shutil
import sys
from pathlib import Path

from commands import ROOT, TOOLS, CommandFailed, run

RAW_PROFILES = ROOT / "target/systems/raw-profiles"
PROFILE = ROOT / "target/systems/trained.profdata"
# Columns and loads of `make compare`. The other loads stay out, so that they can judge the result.
COLUMNS = "^(1 Flotilla, replicated|3 Flotilla, fsync|3 Flotilla, init)$"
LOADS = "login,echo,room,join,connect"


def rustc_detail(name: str) -> str:
    return next(line.split()[-1] for line in run("rustc", "-vV").splitlines() if line.startswith(f"{name}:"))


def find_profdata() -> Path:
    """The format of a profile depends on the version of LLVM, so the tool must have that of rustc."""
    of_rustup = Path(run("rustc", "--print=target-libdir")).parent / "bin/llvm-profdata"
    if of_rustup.exists():
        return of_rustup
    version = rustc_detail("LLVM version").partition(".")[0]
    prefix = TOOLS / f"llvm-{version}"
    tool = prefix / "bin/llvm-profdata"
    if not tool.exists():
        if not shutil.which("micromamba"):
            sys.exit("this needs: rustup component add llvm-tools")
        options = ["--quiet", "--yes", "--channel", "conda-forge"]
        run("micromamba", "create", *options, "--prefix", prefix, f"llvm-tools={version}")
    return tool


def train(instrumented: Path, bench: Path) -> Path:
    """Puts the loads on clusters of this program, and returns their profile."""
    shutil.rmtree(RAW_PROFILES, ignore_errors=True)
    options = [f"--flotilla={instrumented}", f"--bench={bench.absolute()}", f"--only={COLUMNS}", f"--scenario={LOADS}"]
    env = os.environ | {"LLVM_PROFILE_FILE": str(RAW_PROFILES / "%m.profraw")}
    print(run(sys.executable, "cluster-tests/compare/compare.py", *options, "--rounds=1", "--seconds=2", env=env))
    if not any(RAW_PROFILES.glob("*.profraw")):
        raise CommandFailed(
            "the nodes have written no profile. Unset RUSTFLAGS, which replaces the flags of this build"
        )
    # Without --sparse, the compiler would optimise for size all that these loads do not reach, such as TLS and polling.
    run(find_profdata(), "merge", "--sparse", "--output", PROFILE, RAW_PROFILES)
    return PROFILE
