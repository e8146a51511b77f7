"""Starts gunicorn with gevent, which imports `socketio_flask` in a child process."""

import os
import socket
import sys

from gunicorn.app.wsgiapp import run

listener = socket.create_server(("127.0.0.1", 0))
print(f"port {listener.getsockname()[1]}", flush=True)
sys.argv[1:] = ["-k", "gevent", "--no-control-socket", "-b", f"fd://{os.dup(listener.fileno())}", "socketio_flask:app"]
run()
