"""The alert rules, the scrape configuration and the dashboards, on the cluster that is running."""

import json
import re
import shutil
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

import requests
import yaml

from deployment import DEPLOY, FLOTILLA, NODES, ROOT, documents, reserve_port

PATIENCE = 60

CONFIGURATION = DEPLOY / "prometheus/prometheus.yml"

METRIC = r"(?:flotilla|process)_[a-z_]+"

METRICS = set(re.findall(METRIC, (ROOT / "docs/reference/metrics.md").read_text()))


def targets():
    """The queries of all dashboards: where each one is, the type of its panel, and the query as it is stored."""
    for path in sorted((DEPLOY / "grafana").glob("*.json")):
        for panel in json.loads(path.read_text())["panels"]:
            for target in panel["targets"]:
                yield f"{path.name}, {panel['title']}", panel["type"], target


def sent(target):
    """The text that Grafana sends for a query."""
    values = {"job": "flotilla", "namespace": "", "cluster": "", "__rate_interval": "1m"}
    return re.sub(r"\$(\w+)", lambda variable: values[variable[1]], target["expr"])


def scrape(admin):
    """The metrics of a node; empty while it does not listen."""
    try:
        return requests.get(f"{admin}/metrics", timeout=PATIENCE).text
    except requests.ConnectionError:
        return ""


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
        for place, _, target in targets():
            for name in re.findall(METRIC, target["expr"]):
                self.assertIn(name.removesuffix("_bucket"), METRICS, place)

    def test_each_query_selects_one_cluster(self):
        for place, _, target in targets():
            selector = "cluster='$cluster', namespace='$namespace', job='$job'"
            self.assertEqual(target["expr"].count(selector), target["expr"].count("{"), place)

    def test_numbers_come_from_instant_queries(self):
        # Of a range query, Grafana shows the last value, however old it is.
        for place, kind, target in targets():
            if kind == "stat":
                self.assertEqual((target.get("instant"), target.get("range")), (True, False), place)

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
    def promtool(self, *arguments, text=""):
        checked = subprocess.run(["promtool", "check", *arguments], input=text, capture_output=True, text=True, timeout=60)
        self.assertEqual(checked.returncode, 0, checked.stdout + checked.stderr)

    def test_promtool_accepts_the_alert_rules(self):
        self.promtool("rules", DEPLOY / "alerts.yml")

    def test_promtool_accepts_the_configuration_with_its_rules(self):
        self.promtool("config", CONFIGURATION)

    def test_promtool_accepts_the_metrics_of_a_node(self):
        text = scrape(NODES[0]["admin"])
        self.assertIn('\nflotilla_connections_closed_total{reason="slow_consumer"} 0\n', text)
        self.promtool("metrics", text=text)


class OwnCluster(unittest.TestCase):
    def test_killed_voter_is_down_also_without_a_quorum(self):
        directory = self.enterContext(tempfile.TemporaryDirectory())
        addresses = [f"127.0.0.1:{reserve_port(self.enterContext)}" for _ in range(6)]
        seeds, admins, nodes = addresses[:3], addresses[3:], []
        for number, (seed, admin) in enumerate(zip(seeds, admins, strict=True)):
            own = ["--name", f"n{number}", "--data-dir", f"{directory}/{number}", "--admin", admin, "--cluster-address", seed]
            common = ["--listen", "127.0.0.1:0", "--seeds", ",".join(seeds), "--bootstrap-expect", "3", "--durability", "os"]
            nodes.append(subprocess.Popen([FLOTILLA, *own, *common, "--apps", "relay", "--log", "off"]))
            self.addCleanup(nodes[-1].wait)
            self.addCleanup(nodes[-1].kill)
        for down in range(3):
            lines = {'flotilla_members{role="voter"} 3', f'flotilla_members_down{{role="voter"}} {down}'}
            until(lines, lambda lines=lines: lines <= set(scrape(f"http://{admins[0]}").splitlines()))
            nodes.pop().kill()


@unittest.skipUnless(shutil.which("prometheus"), "needs Debian's package prometheus")
class RunningCluster(unittest.TestCase):
    """Prometheus with the configuration of deploy/, which reads the nodes of the running cluster each second."""

    @classmethod
    def setUpClass(cls):
        directory = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        (configuration,) = documents(CONFIGURATION)
        configuration["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        configuration["rule_files"] = [str((CONFIGURATION.parent / path).resolve()) for path in configuration["rule_files"]]
        cls.discovered = directory / "targets.json"
        cls.discover(NODES)
        del configuration["scrape_configs"][0]["static_configs"]
        configuration["scrape_configs"][0]["file_sd_configs"] = [{"files": [str(cls.discovered)], "refresh_interval": "1s"}]
        (directory / "prometheus.yml").write_text(yaml.safe_dump(configuration))
        address = f"127.0.0.1:{reserve_port(cls.enterClassContext)}"
        cls.api = f"http://{address}/api/v1"
        command = ["prometheus", f"--config.file={directory}/prometheus.yml", f"--storage.tsdb.path={directory}/data"]
        prometheus = subprocess.Popen([*command, f"--web.listen-address={address}", "--log.level=warn"])
        cls.addClassCleanup(prometheus.wait)
        cls.addClassCleanup(prometheus.terminate)

    def setUp(self):
        self.discover(NODES)
        until("all nodes in Prometheus", lambda: len(self.query("up{job='flotilla'} == 1")) == len(NODES))

    @classmethod
    def discover(cls, nodes):
        """Makes these nodes the targets, as Kubernetes does with the pods that exist."""
        draft = cls.discovered.with_suffix(".draft")
        draft.write_text(json.dumps([{"targets": [node["admin"].removeprefix("http://") for node in nodes]}]))
        draft.replace(cls.discovered)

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
        for place, _, target in targets():
            query = sent(target)
            if "certificate" in query:
                self.assertEqual(self.query(query), [], "these nodes have no certificate")
            else:
                until(f"data for {place}: {query}", lambda query=query: self.query(query))

    def test_loss_of_all_targets_shows_in_panels_and_alerts(self):
        numbers = {place: sent(target) for place, kind, target in targets() if kind == "stat"}

        def shown(place):
            return [series["value"][1] for series in self.query(numbers[place])]

        until("a leader", lambda: shown("overview.json, Leaders") == ["1"])
        self.discover([])
        until("no node", lambda: shown("overview.json, Nodes") == shown("overview.json, Leaders") == ["0"])
        self.assertEqual(shown("consensus.json, Leader"), [])
        until("the alert", lambda: self.query("ALERTS{alertname='FlotillaNoNodes'}"))

    def test_alert_rules_can_be_evaluated(self):
        def evaluated():
            rules = [rule for group in self.get("rules")["groups"] for rule in group["rules"]]
            failed = [rule for rule in rules if rule["health"] == "err"]
            self.assertEqual(failed, [])
            return rules and all(rule["health"] == "ok" for rule in rules)

        until("all rules", evaluated)
