"""The guide's commands for Docker and Compose, on a real engine."""

import contextlib
import json
import subprocess
import unittest

import requests
import yaml
from chat import chatting
from deployment import documents
from guest import GUEST, LOGS, in_guest, run, save_logs, until
from guide import IDLE_IMAGE, SLOW_SETTINGS, clone, printed, run_printed

NODES = ["n1", "n2", "n3"]
BALANCER = f"http://{GUEST}:8080"
HANDSHAKE = "/socket.io/?EIO=4&transport=polling"


def setUpModule():
    unittest.addModuleCleanup(save_logs)


def get(url):
    """Returns a response that is false unless the request has succeeded."""
    with contextlib.suppress(requests.RequestException):
        return requests.get(url, timeout=30)


def compose(arguments):
    return run(f"docker compose --file deploy/compose.yaml {arguments}", clone())


def inspect(service):
    return json.loads(run(f"docker inspect flotilla-{service}-1"))[0]


def address(service):
    return inspect(service)["NetworkSettings"]["Networks"]["flotilla_default"]["IPAddress"]


def wait_for_nodes():
    until("three ready nodes", lambda: all(get(f"http://{GUEST}:{port}/readyz") for port in (4001, 4002, 4003)))


def stretch_timers(path):
    (content,) = documents(path)
    for name in NODES:
        service = content["services"][name]
        for key, value in SLOW_SETTINGS.items():
            service["environment"][f"FLOTILLA_{key.replace('.', '__').upper()}"] = value
        service["healthcheck"] = {"interval": "1m", "timeout": "1m", "start_period": "5m", "start_interval": "20s"}
    path.write_text(yaml.safe_dump(content))


class Docker(unittest.TestCase):
    def test_single_node_serves_the_demo_page_and_stops_on_sigterm(self):
        run_printed("docker build --file deploy/Dockerfile --tag flotilla")
        log = self.enterContext((LOGS / "single-node.log").open("w"))
        client = subprocess.Popen(f"exec {printed('docker run')}", shell=True, stdout=log, stderr=log)
        self.addCleanup(client.kill)
        self.assertIn("<html", until("the demo page", lambda: get(f"http://{GUEST}:3001/")).text)
        client.terminate()
        self.assertEqual(client.wait(120), 0)


class Compose(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        stretch_timers(clone() / "deploy/compose.yaml")
        run_printed("for key in FLOTILLA_KEY")
        cls.push_key = run(". deploy/.env; echo $FLOTILLA_PUSH_KEY", clone()).strip()
        cls.addClassCleanup(compose, "down --volumes")
        cls.addClassCleanup(compose, f"logs > '{LOGS}/compose.log'")
        run_printed("docker compose", "--detach")
        wait_for_nodes()

    def chatting(self, **options):
        return chatting(self, [BALANCER], f"http://{GUEST}:7001", self.push_key, **options)

    def test_page_printed_request_and_health_check_work(self):
        self.assertIn("page.mjs", get(BALANCER).text)
        in_guest(f"FLOTILLA_PUSH_KEY={self.push_key}; {printed('curl 127.0.0.1:7001')} --fail-with-body --silent")
        until("healthy nodes", lambda: all(inspect(name)["State"]["Health"]["Status"] == "healthy" for name in NODES))

    def test_with_the_file_for_podman_nginx_reaches_the_nodes(self):
        compose("--file deploy/compose.podman.yaml up --detach --no-deps balancer")
        self.assertEqual(inspect("balancer")["Path"], "sh")
        until("a node behind nginx", self.upstream)

    def test_clients_stay_connected_while_the_workers_are_replaced(self):
        with self.chatting(stays_connected=True):
            compose("up --detach --no-deps --force-recreate worker")

    def test_nginx_follows_replaced_nodes_and_clients_miss_nothing(self):
        old = {address(name) for name in NODES}
        with self.chatting():
            for name in NODES:
                compose(f"stop {name}")
                self.assertEqual(inspect(name)["State"]["ExitCode"], 0)
                # Another container takes the free address, so the node gets a new one.
                run(f"docker run --detach --name after-{name} --network flotilla_default {IDLE_IMAGE}")
                self.addCleanup(run, f"docker rm --force after-{name}")
                compose(f"up --detach --no-deps --force-recreate {name}")
                wait_for_nodes()
                # nginx must know this node before the last of the old ones stops.
                upstream = f"{address(name)}:3001"
                until(f"nginx to use {upstream}", lambda wanted=upstream: self.upstream() == wanted)
        self.assertEqual(old & {address(name) for name in NODES}, set())

    def upstream(self):
        """The node that answers a handshake. The stand-in's nginx names each node that it has tried."""
        response = get(BALANCER + HANDSHAKE)
        return response.headers["X-Upstream"] if response else None
