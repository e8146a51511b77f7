"""The alert rules, the scrape configuration and the dashboards, on the cluster that is running."""

import json
import re
import shutil
import socket
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

import requests
import socketio
import yaml

from deployment import DEPLOY, NODES, ROOT, documents

PATIENCE = 60

CONFIGURATION = DEPLOY / "prometheus/prometheus.yml"

METRICS = set(re.findall(r"flotilla_[a-z_]+", (ROOT / "docs/metrics.md").read_text()))


def queries():
    """The queries of all dashboards: where each one is, and the text that Grafana sends."""
    for path in sorted((DEPLOY / "grafana").glob("*.json")):
        for panel in json.loads(path.read_text())["panels"]:
            for target in panel["targets"]:
                query = target["expr"].replace("$job", "flotilla").replace("$__rate_interval", "1m")
                yield f"{path.name}, {panel['title']}", query


def until(what, probe):
    """Waits for a true result of `probe`, and returns it."""
    give_up = time.monotonic() + PATIENCE
    while not (result := probe()):
        if time.monotonic() > give_up:
            raise AssertionError(f"waited for {what}")
        time.sleep(0.1)
    return result


class Dashboards(unittest.TestCase):
    def test_metrics_exist(self):
        for place, query in queries():
            for name in re.findall(r"flotilla_[a-z_]+", query):
                self.assertIn(name.removesuffix("_bucket"), METRICS, place)

    def test_grafana_finds_them(self):
        (compose,) = documents(DEPLOY / "compose.yaml")
        grafana = compose["services"]["grafana"]
        (provider,) = documents(DEPLOY / "grafana/provider.yml")
        folder = provider["providers"][0]["options"]["path"]
        self.assertIn(f"./grafana:{folder}:ro", grafana["volumes"])
        home = Path(grafana["environment"]["GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH"])
        self.assertEqual(str(home.parent), folder)
        self.assertTrue((DEPLOY / "grafana" / home.name).exists())


@unittest.skipUnless(shutil.which("promtool"), "needs promtool, of Debian's package prometheus")
class Files(unittest.TestCase):
    def promtool(self, *arguments):
        checked = subprocess.run(["promtool", "check", *arguments], capture_output=True, text=True, timeout=60)
        self.assertEqual(checked.returncode, 0, checked.stdout + checked.stderr)

    def test_promtool_accepts_the_alert_rules(self):
        self.promtool("rules", DEPLOY / "alerts.yml")

    def test_promtool_accepts_the_configuration_with_its_rules(self):
        self.promtool("config", CONFIGURATION)


@unittest.skipUnless(shutil.which("prometheus"), "needs Debian's package prometheus")
class RunningCluster(unittest.TestCase):
    """Prometheus with the configuration of deploy/, which reads the nodes of the running cluster each second."""

    @classmethod
    def setUpClass(cls):
        directory = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        (configuration,) = documents(CONFIGURATION)
        configuration["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        configuration["rule_files"] = [str((CONFIGURATION.parent / path).resolve()) for path in configuration["rule_files"]]
        targets = [node["admin"].removeprefix("http://") for node in NODES]
        configuration["scrape_configs"][0]["static_configs"] = [{"targets": targets}]
        (directory / "prometheus.yml").write_text(yaml.safe_dump(configuration))
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            address = f"127.0.0.1:{free.getsockname()[1]}"
        cls.api = f"http://{address}/api/v1"
        command = ["prometheus", f"--config.file={directory}/prometheus.yml", f"--storage.tsdb.path={directory}/data"]
        prometheus = subprocess.Popen([*command, f"--web.listen-address={address}", "--log.level=warn"])
        cls.addClassCleanup(prometheus.wait)
        cls.addClassCleanup(prometheus.terminate)
        until("all nodes in Prometheus", lambda: len(cls.query("up{job='flotilla'} == 1")) == len(NODES))

    @classmethod
    def get(cls, path, **parameters):
        """What Prometheus answers; None while it is starting."""
        try:
            answer = requests.get(f"{cls.api}/{path}", params=parameters, timeout=10)
        except requests.ConnectionError:
            return None
        if answer.status_code == 503:
            return None
        if answer.status_code != 200:
            raise AssertionError(f"{parameters}: {answer.text}")
        return answer.json()["data"]

    @classmethod
    def query(cls, query):
        found = cls.get("query", query=query)
        return found["result"] if found else []

    def test_each_query_of_the_dashboards_has_data(self):
        # Some metrics appear when the first client has left.
        with socketio.SimpleClient() as client:
            client.connect(NODES[0]["url"], transports=["websocket"])
            self.assertEqual(client.call("echo", "hello"), "hello")
        for place, query in queries():
            until(f"data for {place}: {query}", lambda query=query: self.query(query))

    def test_alert_rules_can_be_evaluated(self):
        def evaluated():
            rules = [rule for group in self.get("rules")["groups"] for rule in group["rules"]]
            failed = [rule for rule in rules if rule["health"] == "err"]
            self.assertEqual(failed, [])
            return rules and all(rule["health"] == "ok" for rule in rules)

        until("all rules", evaluated)
