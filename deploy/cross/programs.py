#!/usr/bin/env python3
"""Builds the node for all systems on one Linux machine, as DIRECTORY/TARGET/flotilla. `make dist-all` calls this.

zig links for Linux and macOS, and MinGW for Windows. Tools and builds stay in target/systems.
"""

import argparse
import json
import os
import shutil
import sys
from pathlib import Path

import training
from commands import ROOT, TOOLS, CommandFailed, run

HERE = Path(__file__).resolve().parent
BUILD = ROOT / "target/systems/build"
ZIG = TOOLS / "zig"

WINDOWS = "x86_64-pc-windows-gnu"
TARGETS = [
    WINDOWS,
    "x86_64-unknown-linux-musl",
    "x86_64-unknown-linux-gnu",
    "aarch64-unknown-linux-musl",
    "aarch64-unknown-linux-gnu",
    "aarch64-apple-darwin",
    "x86_64-apple-darwin",
]
OLDEST_GLIBC = "2.17"
VARIABLES = {
    "CARGO_TARGET_DIR": str(BUILD),
    "CARGO_INCREMENTAL": "0",
    # The `strip` of this machine cannot read the programs of other systems.
    "CARGO_PROFILE_RELEASE_STRIP": "symbols",
    "CARGO_PROFILE_RELEASE_DEBUG": "0",
    "CARGO_PROFILE_QUICK_STRIP": "symbols",
    # These programs run under emulation, and the standard library would get the assertions too.
    "CARGO_PROFILE_QUICK_DEBUG_ASSERTIONS": "false",
    # The wheels name this version.
    "MACOSX_DEPLOYMENT_TARGET": "11.0",
}


def has_standard_library(target: str) -> bool:
    return Path(run("rustc", "--print=target-libdir", "--target", target)).is_dir()


def prepare_tools(targets: list[str]) -> None:
    """Names all missing tools before the first build, and installs zig."""
    commands = []
    if WINDOWS in targets and not shutil.which("x86_64-w64-mingw32-gcc"):
        commands.append("sudo apt-get install gcc-mingw-w64-x86-64-posix")
    missing = [target for target in targets if not has_standard_library(target)]
    # `toolchain_with_sources` copies the sysroot, which is all of /usr for the Rust of a distribution.
    if missing and (not shutil.which("micromamba") or run("rustc", "--print=sysroot") == "/usr"):
        commands.append(f"rustup target add {' '.join(missing)}")
    if commands:
        sys.exit(f"this needs: {' && '.join(commands)}")
    if not (ZIG / "bin/pip").exists():
        run(sys.executable, "-m", "venv", ZIG)
    run(ZIG / "bin/pip", "install", "--quiet", "--disable-pip-version-check", "-r", HERE / "requirements.txt")


def toolchain_with_sources() -> Path:
    """A copy of the installed Rust that can compile its standard library."""
    version = run("rustc", "--version").split()[1]
    toolchain = TOOLS / f"rust-{version}"
    if not toolchain.exists():
        partial = TOOLS / "rust-partial"
        shutil.rmtree(partial, ignore_errors=True)
        options = ["--quiet", "--yes", "--no-deps", "--channel", "conda-forge"]
        run("micromamba", "create", *options, "--prefix", partial, f"rust-src={version}")
        for folder in ("bin", "lib"):
            shutil.copytree(Path(run("rustc", "--print=sysroot"), folder), partial / folder, dirs_exist_ok=True)
        partial.rename(toolchain)
    return toolchain


def cargo_command(target: str, is_optimised: bool, builds_std: bool, with_tests: bool, rust_flag: str) -> list[str]:
    options = ["--locked", "--package=flotilla", "--message-format=json-render-diagnostics"]
    options.append("--release" if is_optimised else "--profile=quick")
    # Only production gains from jemalloc.
    if not (is_optimised and "linux" in target):
        options.append("--no-default-features")
    if builds_std:
        options.append("-Zbuild-std")
    if rust_flag:
        options += ["--config", f"build.rustflags={json.dumps([rust_flag], ensure_ascii=False)}"]
    options.append(f"--target={target}.{OLDEST_GLIBC}" if target.endswith("linux-gnu") else f"--target={target}")
    if with_tests:
        return ["cargo", "test", *options, "--features", "planted-bugs", "--lib", "--no-run"]
    if target == WINDOWS:
        return ["cargo", "build", *options, "--bin=flotilla"]
    command = ["cargo-zigbuild", "rustc", *options, "--bin=flotilla", "--"]
    if target.endswith("musl") and builds_std:
        # Only the library from rustup comes with musl's start files. zig has its own.
        command.append("-Clink-self-contained=no")
    if target.endswith("darwin"):
        # In place of Apple's SDK, these files list the symbols with which the node reads the trusted certificates.
        command.append(f"-Lframework={HERE / 'frameworks'}")
    if rust_flag.startswith("-Cprofile-generate"):
        # zig refuses the argument with which rustc links the profiler. This program runs only here.
        command.append("-Clinker=cc")
    return command


def build(target: str, is_optimised: bool, with_tests: bool = False, rust_flag: str = "") -> Path:
    """Returns the program, or with `with_tests` that of the unit tests."""
    env = os.environ | VARIABLES
    env["PATH"] = f"{ZIG / 'bin'}:{env['PATH']}"
    builds_std = not has_standard_library(target)
    if builds_std:
        toolchain = toolchain_with_sources()
        env["PATH"] = f"{toolchain / 'bin'}:{env['PATH']}"
        # As under rustup. Otherwise the tool that strips a program for macOS does not find LLVM.
        env["LD_LIBRARY_PATH"] = str(toolchain / "lib")
    if not all(map(has_standard_library, TARGETS)) and shutil.which("micromamba"):
        # Allows -Zbuild-std. All targets get this variable, because a change of it rebuilds the shared macros.
        env["RUSTC_BOOTSTRAP"] = "1"
    output = run(*cargo_command(target, is_optimised, builds_std, with_tests, rust_flag), env=env)
    programs = [message for message in map(json.loads, output.splitlines()) if message.get("executable")]
    return next(Path(program["executable"]) for program in programs if program["target"]["name"] == "flotilla")


def build_with_profile(target: str, bench: Path) -> Path:
    """Both builds need the same options. Otherwise the profile does not fit the functions."""
    instrumented = build(target, is_optimised=True, rust_flag=f"-Cprofile-generate={training.RAW_PROFILES}")
    profile = training.train(instrumented, bench)
    return build(target, is_optimised=True, rust_flag=f"-Cprofile-use={profile}")


def linker_notices(target: str) -> str:
    """The licences of the code that the linker adds. dist.sh appends them to those of the crates."""
    zig = next(ZIG.glob("lib/python*/site-packages/ziglang"))
    files = {"MinGW-w64": "lib/libc/mingw/COPYING"} if target == WINDOWS else {"the runtime of zig": "LICENSE"}
    if "linux" in target:
        files["libunwind"] = "lib/libunwind/LICENSE.TXT"
    if target.endswith("musl"):
        files["musl"] = "lib/libc/musl/COPYRIGHT"
    return "".join(f"\n{'=' * 100}\nFor {name}\n\n{(zig / path).read_text('utf-8')}" for name, path in files.items())


def build_into(folder: Path, target: str, is_optimised: bool, with_tests: bool, bench: Path | None) -> None:
    # If the build fails, the program of an earlier build must not be packed.
    shutil.rmtree(folder, ignore_errors=True)
    if bench and is_optimised and target == training.rustc_detail("host"):
        program = build_with_profile(target, bench)
    else:
        program = build(target, is_optimised)
    folder.mkdir(parents=True)
    shutil.copy2(program, folder)
    (folder / "LINKER-NOTICES").write_text(linker_notices(target), encoding="utf-8")
    if with_tests and target == WINDOWS:
        shutil.copy2(build(target, is_optimised, with_tests=True), folder / "tests.exe")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("--targets", nargs="+", choices=TARGETS, default=TARGETS, metavar="TARGET")
    parser.add_argument("--optimised", nargs="*", choices=TARGETS, default=TARGETS, metavar="TARGET")
    parser.add_argument("--tests", action="store_true", help="also builds tests.exe, the unit tests for Windows")
    parser.add_argument("--allow-failures", action="store_true", help="succeeds even if some targets do not build")
    parser.add_argument("--bench", type=Path, help="optimises this machine's target for the loads of this program")
    options = parser.parse_args()
    if sys.platform != "linux":
        sys.exit("building for all systems needs Linux. make dist packs for this machine")

    if options.bench:
        training.find_profdata()
    prepare_tools(options.targets)
    failed = []
    for target in options.targets:
        print(f"building for {target}", flush=True)
        try:
            build_into(options.directory / target, target, target in options.optimised, options.tests, options.bench)
        except CommandFailed as failure:
            print(failure, file=sys.stderr)
            failed.append(target)
    if failed:
        print(f"the build has failed for {', '.join(failed)}", file=sys.stderr)
        if not options.allow_failures:
            sys.exit(1)


if __name__ == "__main__":
    try:
        main()
    except CommandFailed as failure:
        sys.exit(str(failure))
