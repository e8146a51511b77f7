"""Runs a command so that each of its Python processes calls `install()`: `python -m flotilla_socketio granian …`."""

import importlib.util
import os
import shutil
import signal
import site
import subprocess
import sys
import sysconfig

USAGE = """\
Runs an unchanged application of python-socketio or Flask-SocketIO on the cluster of FLOTILLA_URL.

  python -m flotilla_socketio uvicorn main:app    a command
  python -m flotilla_socketio app.py              a script
  python -m flotilla_socketio -m package          a module"""


def command_line(arguments: list[str]) -> list[str]:
    name = arguments[0]
    if name in ("-m", "-c") or name.endswith(".py"):
        return [sys.executable, *arguments]
    # The environment of this interpreter has the package, whether it is activated or not.
    if program := shutil.which(name, path=sysconfig.get_path("scripts")) or shutil.which(name):
        return [program, *arguments[1:]]
    if name.isidentifier() and importlib.util.find_spec(name):
        return [sys.executable, "-m", *arguments]
    sys.exit(f"flotilla_socketio: {name} is neither a command nor a module.\n\n{USAGE}")


def needs_python_path(program: str) -> bool:
    """Avoids the variable where it can, because a loader of `.env` files then skips the project's own value."""
    # Python reads flotilla_worker.pth only in its folders for installed packages.
    folders = [*site.getsitepackages(), site.getusersitepackages()]
    if not any(os.path.exists(os.path.join(folder, "flotilla_worker.pth")) for folder in folders):
        return True
    # Another program, such as the system's uWSGI, can have another interpreter. `flotilla try` would report that.
    is_own = program == sys.executable or os.path.dirname(os.path.abspath(program)) == sysconfig.get_path("scripts")
    return not is_own and "FLOTILLA_TRY_FOLDER" not in os.environ


def main(arguments: list[str]) -> None:
    if not arguments:
        sys.exit(USAGE)
    if arguments[0] in ("-h", "--help"):
        return print(USAGE)
    command = command_line(arguments)
    # A variable also reaches the processes that a web server or a reloader starts.
    os.environ["FLOTILLA_PRELOAD"] = "1"
    if needs_python_path(command[0]):
        preload = os.path.join(os.path.dirname(os.path.abspath(__file__)), "preload")
        os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [preload, os.environ.get("PYTHONPATH")]))
    if os.name != "posix":
        # The console also sends these to the command, which hands over before it ends.
        for name in ("SIGINT", "SIGBREAK"):
            signal.signal(getattr(signal, name), lambda *_: None)
        sys.exit(subprocess.call(command))
    # The command keeps this process id, so it gets the signals.
    os.execv(command[0], command)


if __name__ == "__main__":
    main(sys.argv[1:])
