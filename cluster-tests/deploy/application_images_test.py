"""The guide's Dockerfiles for an application: their steps run outside the checkout, and the result serves clients."""

import contextlib
import json
import os
import queue
import shlex
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import requests
import socketio
from deployment import FLOTILLA, ROOT, blocks, instructions, reserve_port, until, variables

GUIDE = "docs/operations/docker-and-kubernetes.md"
# The port that the guide's images listen on.
IMAGE_PORT = "8080"


def block(language: str, start: str) -> str:
    (found,) = (each for each in blocks(GUIDE, language) if each.startswith(start))
    return str(found)


def answers(url: str) -> bool:
    with contextlib.suppress(requests.ConnectionError):
        return requests.get(url, timeout=60).ok
    return False


class ApplicationImages(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.project, self.image = self.directory / "my-app", self.directory / "image"
        (self.project / "flotilla").mkdir(parents=True)
        (self.project / "flotilla/secrets.env").write_text("FLOTILLA_KEY=secret")
        self.image.mkdir()
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("FLOTILLA_")}

    def run_shell(self, command: str, directory: Path) -> None:
        done = subprocess.run(
            ["sh", "-ec", command], cwd=directory, env=self.environment, capture_output=True, text=True, timeout=600
        )
        self.assertEqual(done.returncode, 0, f"{command}\n{done.stdout}{done.stderr}")

    def start(self, command: list[str], directory: Path, environment: dict[str, str]) -> subprocess.Popen[bytes]:
        process = self.enterContext(subprocess.Popen(command, cwd=directory, env=self.environment | environment))
        self.addCleanup(process.kill)
        return process

    def build(self, preparation: str, dockerfile: str) -> list[str]:
        """Carries out the steps in a directory that stands for WORKDIR, and returns the image's command."""
        self.run_shell(preparation.replace("CLONE", shlex.quote(str(ROOT))), self.project)
        context = self.directory / "context"
        shutil.copytree(self.project, context, ignore=shutil.ignore_patterns(*block("gitignore", ".git").split()))
        shutil.rmtree(self.project)
        (stage,) = instructions(dockerfile)
        for name, argument in stage:
            self.assertIn(name, ("FROM", "WORKDIR", "ENV", "COPY", "RUN", "USER", "CMD"))
            if name == "ENV":
                self.environment |= variables([(name, argument)])
            elif name == "COPY":
                sources, _, target = argument.rpartition(" ")
                self.run_shell(f"cp -R {sources} {shlex.quote(str(self.image / target))}", context)
            elif name == "RUN":
                self.run_shell(argument, self.image)
        self.assertEqual(list(self.image.glob("flotilla/*.env")), [])
        return list(json.loads(dict(stage)["CMD"]))

    def check_serves_clients_of_a_node(self, command: list[str]) -> None:
        clients, admin, gateway, pages = (str(reserve_port(self.enterContext)) for _ in range(4))
        ports = {"listen": clients, "admin": admin, "gateway": gateway}
        flags = [f"--set={section}.address=127.0.0.1:{port}" for section, port in ports.items()]
        self.start([FLOTILLA, "--apps=gateway", "--set=log.filter=error", *flags], self.directory, {})
        until("the node", lambda: answers(f"http://127.0.0.1:{admin}/readyz"))

        ready = self.directory / "ready"
        own = {"FLOTILLA_URL": f"ws://127.0.0.1:{gateway}", "FLOTILLA_READY_FILE": str(ready), "PORT": pages}
        local = [{IMAGE_PORT: pages, "0.0.0.0": "127.0.0.1"}.get(word, word) for word in command]
        worker = self.start(local, self.image, own)
        until("the worker's link", lambda: ready.exists() or worker.poll() is not None)
        self.assertIsNone(worker.poll())
        until("the application's page", lambda: answers(f"http://127.0.0.1:{pages}/"))

        client, said = socketio.Client(reconnection=False), queue.Queue[str]()
        client.on("said", said.put)
        client.connect(f"http://127.0.0.1:{clients}", transports=["websocket"], wait_timeout=60)
        self.addCleanup(client.disconnect)
        client.emit("say", "ahoy")
        self.assertEqual(said.get(timeout=60), "ahoy")

    def test_image_for_node_js_runs_the_application_as_a_worker(self) -> None:
        (self.project / "app.js").write_text(blocks("docs/getting-started/nodejs.md", "js")[0])
        (self.project / "package.json").write_text(json.dumps({"name": "chat", "dependencies": {"socket.io": "^4.8"}}))
        self.environment |= {"npm_config_audit": "false", "npm_config_prefer_offline": "true"}
        self.check_serves_clients_of_a_node(self.build(block("sh", "npm install"), block("dockerfile", "FROM node:")))

    def test_image_for_python_runs_the_application_as_a_worker(self) -> None:
        (self.project / "main.py").write_text(blocks("docs/getting-started/python.md", "python")[0])
        (self.project / "index.html").write_text(blocks("docs/getting-started/python.md", "html")[0])
        (self.project / "requirements.txt").write_text("uvicorn\n")
        self.run_shell(f"{shlex.quote(sys.executable)} -m venv python", self.directory)
        self.environment["PATH"] = f"{self.directory}/python/bin:{os.environ['PATH']}"
        self.check_serves_clients_of_a_node(self.build(block("sh", "pip wheel"), block("dockerfile", "FROM python:")))
