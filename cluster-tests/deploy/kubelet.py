"""Stands in for the scheduler and the kubelet: runs the pods of one namespace as processes, each on a loopback address."""

import random
import re
import shutil
import socket
import subprocess
from dataclasses import dataclass
from pathlib import Path

import requests

from deployment import FLOTILLA, ROOT, contents, image_environment, pod_environment

# The arguments of Node.js for each image of a worker.
APPLICATIONS = {
    "chat": [ROOT / "workers/example/chat.js"],
    "hangs": ["--require", ROOT / "workers/node/register.js", "--eval", "process.on('SIGTERM', () => process.exit()); setInterval(() => {}, 1000)"],
    "feathers": ["--import", ROOT / "workers/node/register.js", ROOT / "workers/test/apps/feathers/app.mjs"],
}


@dataclass
class Running:
    process: subprocess.Popen
    address: str
    environment: dict
    log: Path
    has_started: bool = False
    is_ready: bool = False
    is_stopping: bool = False


class Kubelet:
    def __init__(self, plane, namespace):
        self.plane = plane
        self.path = f"/api/v1/namespaces/{namespace}"
        self.directory = plane.directory / namespace
        self.directory.mkdir()
        self.network = f"127.{random.randrange(1, 255)}.{random.randrange(256)}"
        self.running = {}
        self.starts = 0
        # The program of a node's image, unless that is today's.
        self.programs = {}
        # Adds to APPLICATIONS, for images with a tag.
        self.applications = {}

    def secrets(self):
        items = self.plane.call("GET", f"{self.path}/secrets?fieldSelector=type=Opaque").json()["items"]
        return contents(items)

    def step(self):
        """Starts new pods, stops deleted ones, and reports which are ready."""
        pods = self.plane.call("GET", f"{self.path}/pods").json()["items"]
        for pod in pods:
            name = pod["metadata"]["name"]
            path = f"{self.path}/pods/{name}"
            running = self.running.get(name)
            if "deletionTimestamp" in pod["metadata"]:
                if running and not running.is_stopping:
                    running.is_stopping = True
                    running.process.terminate()
                if not running or running.process.poll() is not None:
                    assert not running or running.process.returncode == 0, running.log.read_text()
                    self.running.pop(name, None)
                    self.plane.call("DELETE", path, {"gracePeriodSeconds": 0, "preconditions": {"uid": pod["metadata"]["uid"]}})
            elif "nodeName" not in pod["spec"]:
                self.plane.call("POST", f"{path}/binding", {"metadata": {"name": name}, "target": {"name": "machine"}})
            elif not running:
                self.running[name] = self.start(pod, pods)
            else:
                assert running.process.poll() is None, running.log.read_text()
                if running.is_ready != self.probe(pod, running):
                    running.is_ready = not running.is_ready
                    since = pod["metadata"]["creationTimestamp"]
                    condition = {"type": "Ready", "status": str(running.is_ready), "lastTransitionTime": since}
                    self.plane.call("PATCH", f"{path}/status", {"status": {"phase": "Running", "conditions": [condition]}})

    def address(self, name):
        return f"{self.network}.{int(name.rpartition('-')[2]) + 1}"

    def node_addresses(self, pods):
        """A started pod never learns of later ones, so this includes those that the StatefulSet has yet to create."""
        sets = self.plane.call("GET", self.path.replace("/api/", "/apis/apps/") + "/statefulsets").json()["items"]
        names = {f"{each['metadata']['name']}-{number}" for each in sets for number in range(each["spec"]["replicas"])}
        names |= {each["metadata"]["name"] for each in pods if each["spec"]["containers"][0]["name"] == "flotilla"}
        return [self.address(name) for name in sorted(names)]

    def start(self, pod, pods):
        name = pod["metadata"]["name"]
        (container,) = pod["spec"]["containers"]
        is_node = container["name"] == "flotilla"
        address = self.address(name) if is_node else f"{self.network}.{100 + self.starts}"
        environment = (image_environment() if is_node else {}) | pod_environment(container, self.secrets(), name, address)
        nodes = self.node_addresses(pods)

        # Without a network and a DNS of its own, a pod listens on its address only, and a Service becomes a list of nodes.
        def on_loopback(value):
            if service := re.fullmatch(r"(\w+://)?flotilla-(?:nodes|gateway|push)(:\d+)", value):
                return ",".join(f"{service[1] or ''}{node}{service[2]}" for node in nodes)
            return re.sub(r"^(\[::\]|0\.0\.0\.0):", f"{address}:", value).replace("/var/lib/flotilla", str(self.directory / name))

        image = container["image"]
        if is_node:
            command = [self.programs.get(image, FLOTILLA)]
        else:
            command = [shutil.which("node"), *(self.applications.get(image) or APPLICATIONS[image.partition(":")[0]])]
        if not is_node and "ports" in container:
            environment |= {"HOST": address, "PORT": str(container["ports"][0]["containerPort"])}
        environment = {variable: self.in_volumes(pod, on_loopback(value)) for variable, value in environment.items()}
        return self.spawn(name, command + container.get("args", []), environment, address)

    def in_volumes(self, pod, text):
        """Leads a path in an emptyDir of the pod to a folder of its own."""
        empty = {volume["name"] for volume in pod["spec"].get("volumes", []) if "emptyDir" in volume}
        for mount in pod["spec"]["containers"][0].get("volumeMounts", []):
            if mount["name"] in empty and text.startswith(mount["mountPath"]):
                folder = self.directory / f"{pod['metadata']['uid']}-{mount['name']}"
                folder.mkdir(exist_ok=True)
                return text.replace(mount["mountPath"], str(folder), 1)
        return text

    def spawn(self, name, command, environment, address):
        self.starts += 1
        path = self.directory / f"{name}.log"
        with path.open("a") as log:
            return Running(subprocess.Popen(command, env=environment, stdout=log, stderr=log), address, environment, path)

    def probe(self, pod, running):
        (container,) = pod["spec"]["containers"]
        running.has_started = running.has_started or self.passes(container.get("startupProbe"), pod, running)
        return running.has_started and self.passes(container.get("readinessProbe"), pod, running)

    def passes(self, probe, pod, running):
        (container,) = pod["spec"]["containers"]
        if not probe:
            return True
        if "exec" in probe:
            command = [self.in_volumes(pod, word) for word in probe["exec"]["command"]]
            return subprocess.run(command, capture_output=True, timeout=60).returncode == 0
        request = probe.get("httpGet") or probe["tcpSocket"]
        (port,) = (port["containerPort"] for port in container["ports"] if port["name"] == request["port"])
        try:
            if "path" not in request:
                socket.create_connection((running.address, port), timeout=10).close()
                return True
            return requests.get(f"http://{running.address}:{port}{request['path']}", timeout=10).ok
        except OSError:
            return False

    def logs(self):
        return "\n".join(f"{path.name}:\n{path.read_text()[-3000:]}" for path in sorted(self.directory.glob("*.log")))

    def stop(self):
        for running in self.running.values():
            running.process.kill()
            running.process.wait()
