"""Compose and the Kubernetes manifests: a node accepts their settings, and they fit together."""

import re
import subprocess
import tempfile
import tomllib
import unittest
from pathlib import Path

import kubernetes_validate
import yaml

from deployment import CHART, DEPLOY, ROOT, by_name, check_settings, documents, new_secret, pod, pod_environment, rendered, seconds
from deployment import blocks, created_secret, recovery_values, service_environment, time_to_stop

# isort: split
from history import LAST_RELEASE, lacks_sources, unpack

# The oldest release of Kubernetes that the manifests are checked against, and the newest that the package knows.
RELEASES = ["1.28", kubernetes_validate.latest_version()]

SECRETS = {"flotilla": dict.fromkeys(["cluster-secret", "admin-token", "gateway-key", "push-key"], "s" * 32)}


def manifests():
    return by_name(each for path in (DEPLOY / "kubernetes").glob("*.yaml") for each in documents(path))


def compose_keys():
    """The variables in the `.env` that the guide's command writes."""
    (block,) = (each for each in blocks("docs/operations/docker-and-kubernetes.md", "sh") if "docker compose" in each)
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "deploy").mkdir()
        subprocess.run(["bash", "-ec", block.splitlines()[0]], cwd=folder, check=True)
        return dict(line.split("=") for line in Path(folder, "deploy/.env").read_text().splitlines())


class Samples(unittest.TestCase):
    def test_samples_leave_the_safe_defaults_to_the_node(self):
        files = [DEPLOY / "compose.yaml", DEPLOY / "helm/README.md", ROOT / "docs/operations/docker-and-kubernetes.md", *(DEPLOY / "kubernetes").iterdir()]
        for path in (*files, CHART / "values.yaml"):
            self.assertNotRegex(path.read_text().lower(), "isolation_timeout|stall_grace|skip_middlewares", path)

    def test_samples_agree_on_the_settings_of_recovery(self):
        (listed,) = (yaml.safe_load(block) for block in blocks("deploy/helm/README.md") if "FLOTILLA_RECOVERY__MAX_AGE" in block)
        wanted = {f"FLOTILLA_RECOVERY__{name.upper()}": value for name, value in recovery_values()["settings"]["recovery"].items()}
        self.assertEqual({each["name"]: each["value"] for each in listed}, wanted)
        self.assertLessEqual(wanted.items(), documents(DEPLOY / "compose.yaml")[0]["x-settings"].items())

    def test_image_starts_without_settings_and_with_those_of_the_guide(self):
        (block,) = (each for each in blocks("docs/operations/docker-and-kubernetes.md", "sh") if "docker run" in each)
        check_settings(self, {})
        check_settings(self, dict(re.findall(r"--env (\w+)=(\S+)", block)))

    def test_settings_of_the_deb_start_a_node_only_with_a_secret(self):
        arguments = ["--config", DEPLOY / "node.toml"]
        with self.assertRaisesRegex(AssertionError, "cluster.secret.*flotilla secret"):
            check_settings(self, {}, arguments)
        check_settings(self, {"FLOTILLA_CLUSTER__SECRET": new_secret()}, arguments)

    def test_settings_of_the_deb_are_those_of_the_last_release(self):
        if reason := lacks_sources(LAST_RELEASE):
            self.skipTest(reason)
        released = Path(self.enterContext(tempfile.TemporaryDirectory()))
        unpack(LAST_RELEASE, released, "deploy/node.toml")
        problem = "after any change, dpkg stops the upgrade of each node with an edited /etc/flotilla.toml, and asks"
        self.assertEqual((DEPLOY / "node.toml").read_text(), (released / "deploy/node.toml").read_text(), problem)


class Compose(unittest.TestCase):
    def setUp(self):
        (self.file,) = documents(DEPLOY / "compose.yaml")
        self.nodes = {name: each for name, each in self.file["services"].items() if each.get("image") == "flotilla"}
        self.keys = compose_keys()

    def test_nodes_accept_their_settings(self):
        for shell in ({}, {"FLOTILLA_ADMIN__TOKEN": new_secret()}):
            for service in self.nodes.values():
                environment = service_environment(service, self.keys | shell)
                self.assertEqual(environment["FLOTILLA_CLUSTER__SECRET"], self.keys["FLOTILLA_CLUSTER__SECRET"])
                check_settings(self, environment)

    def test_error_for_a_missing_secret_has_a_command_that_adds_it(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (folder / "deploy").mkdir()
        for command in re.findall(r":\?run ([^}]*)", (DEPLOY / "compose.yaml").read_text()):
            subprocess.run(["bash", "-ec", command.replace("$$", "$")], cwd=folder, check=True)
        keys = dict(line.split("=") for line in (folder / "deploy/.env").read_text().splitlines())
        self.assertEqual(set(keys), set(self.keys))
        check_settings(self, service_environment(self.nodes["n1"], keys))

    def test_nodes_know_each_other(self):
        addresses = [f"{name}:5001" for name in self.nodes]
        for name, service in self.nodes.items():
            environment = service["environment"]
            self.assertEqual(environment["FLOTILLA_NODE__NAME"], name)
            self.assertEqual(environment["FLOTILLA_CLUSTER__ADVERTISE"], f"{name}:5001")
            self.assertEqual(environment["FLOTILLA_CLUSTER__SEEDS"].split(","), addresses)
            self.assertEqual(environment["FLOTILLA_CLUSTER__BOOTSTRAP_EXPECT"], len(self.nodes))

    def test_balancer_follows_the_addresses_of_the_nodes(self):
        config = (ROOT / "workers/example/nginx.conf").read_text()
        self.assertEqual(re.findall(r"server (\w+):3001 resolve;", config), list(self.nodes))
        # The free nginx has `resolve` since 1.27.3.
        version = re.match(r"nginx:(\d+)\.(\d+)", self.file["services"]["balancer"]["image"])
        self.assertGreaterEqual(tuple(map(int, version.groups())), (1, 28))

    def test_image_of_the_nodes_is_built_once_and_never_pulled(self):
        self.assertEqual([name for name, service in self.nodes.items() if "build" in service], ["n1"])
        self.assertEqual({service["pull_policy"] for service in self.nodes.values()}, {"never"})

    def test_workers_know_the_nodes_and_their_key(self):
        for shell in (self.keys, self.keys | {"FLOTILLA_KEY": new_secret()}):
            worker = service_environment(self.file["services"]["worker"], shell)
            self.assertEqual(worker["FLOTILLA_URL"].split(","), [f"ws://{name}:6001" for name in self.nodes])
            for service in self.nodes.values():
                node = service_environment(service, shell)
                self.assertEqual([node["FLOTILLA_APPS"], node["FLOTILLA_GATEWAY__KEYS"]], ["gateway", worker["FLOTILLA_KEY"]])

    def test_nodes_have_the_time_to_stop(self):
        for service in self.nodes.values():
            self.assertGreater(seconds(service["stop_grace_period"]), time_to_stop(service_environment(service, self.keys)))

    def test_ports_are_open_to_this_machine_only(self):
        for service in self.file["services"].values():
            for port in service.get("ports", []):
                self.assertTrue(port.startswith("127.0.0.1:"), port)

    def test_mounted_files_and_volumes_exist(self):
        for service in self.file["services"].values():
            for volume in service.get("volumes", []):
                source = volume.split(":")[0]
                exists = (DEPLOY / source).exists() if source.startswith(".") else source in self.file["volumes"]
                self.assertTrue(exists, volume)


class Kubernetes(unittest.TestCase):
    maxDiff = None

    def test_chart_makes_the_same_objects_as_the_manifests(self):
        on = {"enabled": True}
        workers = on | {"image": {"repository": "chat", "tag": "1"}}
        self.assertEqual(rendered({"existingSecret": "flotilla", "workers": workers, "push": on, "serviceMonitor": on}), manifests())

    def test_objects_fit_the_schemas(self):
        # The schema of a ServiceMonitor belongs to the Prometheus Operator.
        known = [each for each in manifests().values() if each["kind"] != "ServiceMonitor"]
        for each in known:
            for release in RELEASES:
                with self.subTest(each["kind"], release=release):
                    kubernetes_validate.validate(each, release, strict=True)

    def test_versions_are_those_of_the_program(self):
        version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
        (chart,) = documents(CHART / "Chart.yaml")
        self.assertEqual([chart["version"], chart["appVersion"]], [version, version])
        self.assertEqual(pod(manifests())["containers"][0]["image"], f"flotilla:{version}")

    def test_nodes_wait_for_the_secret_of_the_guide_and_accept_their_settings(self):
        (block,) = (each for each in blocks("deploy/helm/README.md", "sh") if "create secret" in each)
        name, content = created_secret(block)
        (container,) = pod(manifests())["containers"]
        with self.assertRaisesRegex(KeyError, "cluster-secret"):
            pod_environment(container, {name: {key: value for key, value in content.items() if key != "cluster-secret"}})
        for address in ("10.0.0.7", "fd00:10:244::5"):
            check_settings(self, pod_environment(container, {name: content}, address=address))

    def test_nodes_find_each_other_before_they_are_ready(self):
        objects = manifests()
        stateful_set = objects["StatefulSet flotilla"]["spec"]
        self.assertEqual(stateful_set["podManagementPolicy"], "Parallel")
        service = objects[f"Service {stateful_set['serviceName']}"]["spec"]
        self.assertEqual(service["clusterIP"], "None")
        self.assertTrue(service["publishNotReadyAddresses"])
        environment = pod_environment(pod(objects)["containers"][0], SECRETS)
        self.assertEqual(environment["FLOTILLA_CLUSTER__SEEDS"], f"{stateful_set['serviceName']}:5001")
        self.assertEqual(environment["FLOTILLA_CLUSTER__BOOTSTRAP_EXPECT"], str(stateful_set["replicas"]))

    def test_nodes_have_the_time_to_stop(self):
        spec = pod(manifests())
        environment = pod_environment(spec["containers"][0], SECRETS)
        self.assertGreater(spec["terminationGracePeriodSeconds"], time_to_stop(environment))

    def test_selectors_and_ports_lead_to_the_nodes(self):
        objects = manifests()
        labels = objects["StatefulSet flotilla"]["spec"]["template"]["metadata"]["labels"]
        (container,) = pod(objects)["containers"]
        ports = {port["name"] for port in container["ports"]}
        for name in ("Service flotilla", "Service flotilla-nodes", "Service flotilla-gateway", "Service flotilla-push"):
            self.assertEqual(objects[name]["spec"]["selector"], labels)
            self.assertLessEqual({port["targetPort"] for port in objects[name]["spec"]["ports"]}, ports)
        self.assertEqual(objects["PodDisruptionBudget flotilla"]["spec"]["selector"]["matchLabels"], labels)
        paths = {"startupProbe": "/healthz", "livenessProbe": "/healthz", "readinessProbe": "/readyz"}
        for probe, path in paths.items():
            self.assertEqual(container[probe]["httpGet"], {"path": path, "port": "admin"})

    def test_prometheus_reads_the_admin_port_of_each_node(self):
        objects = manifests()
        monitor = objects["ServiceMonitor flotilla"]["spec"]
        service = objects["Service flotilla-nodes"]
        self.assertEqual(monitor["selector"]["matchLabels"], service["metadata"]["labels"])
        self.assertIn(monitor["endpoints"][0]["port"], {port["name"] for port in service["spec"]["ports"]})
