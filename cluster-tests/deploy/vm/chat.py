"""Keeps the clients of clients.mjs in the chat during an operation, and checks their counts."""

import contextlib
import json
import subprocess
from pathlib import Path

from guest import PATIENCE


@contextlib.contextmanager
def chatting(test, urls, push_url, push_key, stays_connected=False):
    """Fails unless each client gets each emit once and in order. Each URL gets one client for each transport."""
    options = {"urls": urls, "pushUrl": push_url, "pushKey": push_key, "patience": PATIENCE / 3}
    command = ["node", Path(__file__).with_name("clients.mjs"), json.dumps(options)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as clients:
        try:
            test.assertEqual(clients.stdout.readline(), "chatting\n")
            yield
            output, _ = clients.communicate(timeout=PATIENCE)
        finally:
            clients.kill()
    print(output, end="", flush=True)
    test.assertEqual(clients.returncode, 0)
    counts = json.loads(output)
    wrong = ["lost", "doubled", "reordered", "notRecovered"]
    # Socket.IO does not repeat an event that a client has sent into a connection that then ends.
    if stays_connected:
        wrong += ["disconnects", "unanswered"]
    test.assertEqual({name: counts[name] for name in wrong if counts[name]}, {})
