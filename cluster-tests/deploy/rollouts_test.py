"""Helm installs and upgrades the chart at a real API server, whose controllers roll real nodes out."""

import json
import queue
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

import requests
import socketio

from chart_test import EVERYTHING
from control_plane import ControlPlane
from deployment import CHART, HelmError, check_settings, helm, new_secret, parent_chart, pod_environment, printed_values
from deployment import LAST_RELEASE, created_secret, documents, released_chart, rendered, until
from deployment import ROOT, blocks, recovery_values, reserve_port
from kubelet import Kubelet

# isort: split
from history import lacks_program, lacks_sources, program_of, unpack

# No balancer needs time here, and no node may be declared dead when the machine stalls.
QUICK = ["--set=settings.drain_delay=0s", r"--set=settings.cluster\.lease=20s", r"--set=settings.raft\.durability=os"]

# The last release cannot read the data of a higher level.
RELEASED_LEVEL = 11
KEEP_ROLLBACK = f"--set=settings.cluster.max_feature_level={RELEASED_LEVEL}"

ALLOW_PLAIN = "--set=settings.cluster.allow_plain=true"

VERSION = documents(CHART / "Chart.yaml")[0]["appVersion"]

plane = ControlPlane()


def setUpModule():
    unittest.addModuleCleanup(plane.close)
    plane.start()


class Rollouts(unittest.TestCase):
    def setUp(self):
        self.namespace = self._testMethodName.replace("_", "-")[:60].strip("-")
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        plane.call("POST", "/api/v1/namespaces", {"metadata": {"name": self.namespace, "labels": labels}})
        self.stateful_set = f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/flotilla"
        self.kubelet = Kubelet(plane, self.namespace)
        self.addCleanup(self.kubelet.stop)

    def upgrade(self, values, *flags, chart=CHART):
        """Returns the notes."""
        place = [f"--kubeconfig={plane.kubeconfig}", f"--namespace={self.namespace}"]
        return helm("upgrade", "--install", "flotilla", chart, *place, *QUICK, *flags, values=values)

    def roll_out(self, values, *flags, chart=CHART):
        notes = self.upgrade(values, *flags, chart=chart)
        self.wait()
        return notes

    def wait(self):
        try:
            until("the end of the rollout", self.is_rolled_out)
        except AssertionError as error:
            self.fail(f"{error}\n{self.kubelet.logs()}")

    def is_rolled_out(self, path=None):
        self.kubelet.step()
        found = plane.call("GET", path or self.stateful_set).json()
        counts = {found["status"].get(name) for name in ("replicas", "readyReplicas", "updatedReplicas")}
        return found["status"].get("observedGeneration") == found["metadata"]["generation"] and counts == {found["spec"]["replicas"]}

    def variable(self, name):
        """What a new node would get."""
        (container,) = plane.call("GET", self.stateful_set).json()["spec"]["template"]["spec"]["containers"]
        return pod_environment(container, self.kubelet.secrets()).get(f"FLOTILLA_{name}")

    def url(self, port, node=0):
        return f"http://{self.kubelet.running[f'flotilla-{node}'].address}:{port}"

    def roles(self):
        members = requests.get(f"{self.url(4001)}/status", timeout=60).json()["members"]
        return {member["name"]: member["role"] != "learner" for member in members}

    def connect(self, node, auth):
        client, events = socketio.Client(reconnection=False), queue.Queue()
        client.on("*", lambda *event: events.put(event))
        client.connect(self.url(3001, node), auth=auth, transports=["websocket"], wait_timeout=60)
        self.addCleanup(client.disconnect)
        return client, events

    def create_secret(self, name, content):
        plane.call("POST", f"{self.kubelet.path}/secrets", {"metadata": {"name": name}, "stringData": content})

    def released_chart(self):
        return released_chart(self.enterContext(tempfile.TemporaryDirectory()))

    def use_released_program(self):
        if reason := lacks_program(LAST_RELEASE):
            self.skipTest(reason)
        self.kubelet.programs[f"flotilla:{LAST_RELEASE}"] = program_of(LAST_RELEASE)

    def install_last_release(self, values, has_secret=True):
        """The chart generates no secret for a release that has its headless Service already."""
        self.use_released_program()
        chart = self.released_chart()
        if not has_secret:
            service = rendered({}, ALLOW_PLAIN, chart=chart)["Service flotilla-nodes"]
            service["metadata"]["labels"]["app.kubernetes.io/managed-by"] = "Helm"
            service["metadata"]["annotations"] = {"meta.helm.sh/release-name": "flotilla", "meta.helm.sh/release-namespace": self.namespace}
            plane.call("POST", f"{self.kubelet.path}/services", service)
        self.upgrade(values, *([] if has_secret else [ALLOW_PLAIN]), chart=chart)

    def wait_for_version(self, version):
        def versions():
            members = requests.get(f"{self.url(4001)}/status", timeout=60).json()["members"]
            return [member["version"] for member in members]

        self.wait()
        until(f"three nodes of {version}", lambda: versions() == [version] * 3)

    def roll_back(self):
        helm("rollback", "flotilla", f"--kubeconfig={plane.kubeconfig}", f"--namespace={self.namespace}")

    def use_chat_of_the_guide(self):
        """The tag of the image `guide` is the version of its worker package."""
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        if reason := lacks_sources(LAST_RELEASE):
            self.skipTest(reason)
        unpack(LAST_RELEASE, folder, "workers/node")
        (folder / "node_modules").symlink_to(ROOT / "workers/node_modules")
        (folder / "app.js").write_text(blocks("docs/getting-started/nodejs.md", "js")[0])
        for version, root in ((LAST_RELEASE, folder), (VERSION, ROOT)):
            self.kubelet.applications[f"guide:{version}"] = ["--require", root / "workers/node/register.js", folder / "app.js"]

    def watch_clients(self):
        """Starts numbered-clients.mjs. The returned function waits until they get further emits, and expects no gap."""
        port = reserve_port(self.enterContext)
        options = {"port": port, "pushKey": self.kubelet.secrets()["flotilla-keys"]["push-key"]}
        options |= {"urls": [self.url(3001, node) for node in range(3)], "pushUrls": [self.url(7001, node) for node in range(3)]}
        command = ["node", ROOT / "cluster-tests/js/packages/numbered-clients.mjs", "200", json.dumps(options)]
        self.addCleanup(self.enterContext(subprocess.Popen(command)).kill)

        def report():
            try:
                return requests.get(f"http://127.0.0.1:{port}", timeout=120).json()
            except requests.ConnectionError:
                return None

        return lambda: self.assertEqual(until("the clients", report)["gaps"], [], self.kubelet.logs())

    def test_secret_of_the_webhook_is_generated_once(self):
        values = {"settings": {"presence": {"rooms": ["user:*"], "notify": "webhook"}, "webhook": {"url": "http://shop"}}}
        self.assertIn("{.data.webhook-secret}", self.upgrade(values))
        secret = self.kubelet.secrets()["flotilla-keys"]["webhook-secret"]
        self.assertRegex(secret, r"^whsec_\w{48}$")
        self.upgrade(values)
        self.assertEqual(self.variable("WEBHOOK__SECRETS"), secret)
        names = ("PRESENCE__ROOMS", "PRESENCE__NOTIFY", "WEBHOOK__URL", "WEBHOOK__SECRETS")
        check_settings(self, {f"FLOTILLA_{name}": self.variable(name) for name in names})

    def test_one_command_gives_a_closed_cluster_whose_secret_can_change(self):
        values = {"workers": {"enabled": True, "replicas": 1, "image": {"repository": "chat"}}, "push": {"enabled": True}}
        self.assertNotIn("WARNING", self.roll_out(values))
        self.assertEqual(self.variable("CLUSTER__ALLOW_PLAIN"), None)
        self.assertEqual(requests.post(f"{self.url(4001)}/drain", timeout=60).status_code, 401)
        emit = {"to": {"rooms": ["lobby"]}, "event": "news"}
        self.assertEqual(requests.post(f"{self.url(7001)}/v1/emit", json=emit, timeout=60).status_code, 401)

        def has_worker():
            self.kubelet.step()
            return any("\nflotilla_workers 1" in requests.get(f"{self.url(4001, n)}/metrics", timeout=60).text for n in range(3))

        until("a worker", has_worker)
        client, events = self.connect(1, {"name": "Ann"})
        self.assertEqual(events.get(timeout=60), ("notice", "Ann joined"))
        headers = {"Authorization": f"Bearer {self.kubelet.secrets()['flotilla-keys']['push-key']}"}
        requests.post(f"{self.url(7001)}/v1/emit", json=emit, headers=headers, timeout=60).raise_for_status()
        self.assertEqual(events.get(timeout=60), ("news",))
        client.disconnect()

        secrets, starts = self.kubelet.secrets(), self.kubelet.starts
        self.roll_out(values)
        self.assertEqual((self.kubelet.secrets(), self.kubelet.starts), (secrets, starts))

        old, new = self.variable("CLUSTER__SECRET"), new_secret()
        self.assertIn("ONE STEP IS LEFT", self.upgrade(values | {"clusterSecret": new}))
        # No node has restarted yet, so the old secret must stay.
        self.upgrade(values)
        self.assertEqual(self.variable("CLUSTER__SECRET"), f"{new},{old}")
        with self.assertRaisesRegex(HelmError, "has not reached all nodes"):
            self.upgrade(values | {"clusterSecret": new_secret()})
        self.wait()
        self.assertNotIn("ONE STEP IS LEFT", self.roll_out(values))
        self.assertEqual(self.variable("CLUSTER__SECRET"), new)

    def test_feathers_with_single_sees_the_writes_at_all_pods_through_a_rollout(self):
        deployment = f"/apis/apps/v1/namespaces/{self.namespace}/deployments/flotilla-workers"

        def has_rolled_out():
            self.kubelet.step()
            found = plane.call("GET", deployment).json()
            counts = {found["status"].get(name) for name in ("replicas", "readyReplicas", "updatedReplicas")}
            return found["status"].get("observedGeneration") == found["metadata"]["generation"] and counts == {2} and len(pods()) == 2

        def pods():
            return [f"http://{running.address}:8080" for name, running in self.kubelet.running.items() if "workers" in name]

        def has_active_worker():
            return sorted(requests.get(f"{pod}/socket.io/active", timeout=60).status_code for pod in pods()) == [200, 503]

        for tag in ("1", "2"):
            workers = {"enabled": True, "replicas": 2, "port": 8080, "image": {"repository": "feathers", "tag": tag}}
            workers["extraEnv"] = [{"name": "FLOTILLA_TAKEOVER", "value": "immediate"}]
            self.roll_out({"replicas": 1, "workers": workers, "settings": {"gateway.placement": "single"}})
            until("the rollout of the workers", has_rolled_out)
            until("one active worker", has_active_worker)
            client, events = self.connect(0, None)
            for number, pod in enumerate(pods() * 2):
                self.assertEqual(requests.post(f"{pod}/messages", json={}, timeout=60).json(), {"id": number}, self.kubelet.logs())
                self.assertEqual(events.get(timeout=60), ("messages created", {"id": number}))
            client.disconnect()

    def test_workers_of_the_printed_values_are_ready_from_their_first_link_on(self):
        def deploy(image, nodes=1):
            self.upgrade(printed_values(), f"--set=workers.image.repository={image}", f"--set=replicas={nodes}")

        def workers():
            self.kubelet.step()
            return {name: running for name, running in self.kubelet.running.items() if "workers" in name}

        def readiness():
            return sorted(running.is_ready for running in workers().values())

        deploy("chat")
        until("three ready workers", lambda: readiness() == [True] * 3)
        old = workers()

        # A worker without the probe would be ready at the step after its start.
        deploy("hangs")
        until("the new worker", lambda: len(workers()) == 4)
        client, events = self.connect(0, {"name": "Ann"})
        self.assertEqual(events.get(timeout=60)[:2], ("notice", "Ann joined"))
        client.disconnect()
        self.assertEqual(readiness(), [False, True, True, True])
        deploy("chat")
        until("the end of the bad worker", lambda: workers() == old)

        deploy("chat", nodes=0)
        until("the end of the node", lambda: workers() and "flotilla-0" not in self.kubelet.running)
        self.assertEqual(readiness(), [True] * 3)

    def test_recreated_worker_starts_only_after_the_old_ones_have_ended(self):
        def workers():
            self.kubelet.step()
            return {name for name in self.kubelet.running if "workers" in name}

        def is_replaced(old):
            found = workers()
            self.assertTrue(found <= old or len(found) == 1, found)
            return found and not found & old

        values = {"replicas": 1, "workers": {"enabled": True, "replicas": 2, "image": {"repository": "chat", "tag": "1"}}}
        self.roll_out(values)
        until("two linked workers", lambda: len(workers()) == 2 and "\nflotilla_workers 2" in requests.get(f"{self.url(4001)}/metrics", timeout=60).text)
        old = workers()
        self.upgrade(values, "--set=workers.replicas=1", "--set=workers.strategy=Recreate", "--set=workers.image.tag=2")
        until("the new worker", lambda: is_replaced(old))

    def test_installed_volumes_keep_their_size(self):
        self.upgrade({})
        self.assertIn("keep their size of 2Gi", self.upgrade(printed_values()))
        plane.call("DELETE", self.stateful_set)
        self.assertNotIn("keep their size", self.upgrade(printed_values()))
        (claim,) = plane.call("GET", self.stateful_set).json()["spec"]["volumeClaimTemplates"]
        self.assertEqual(claim["spec"]["resources"]["requests"]["storage"], "5Gi")

    def test_cluster_gets_no_secret_when_its_volumes_are_enlarged(self):
        self.install_last_release({}, has_secret=False)
        plane.call("DELETE", self.stateful_set)
        with self.assertRaisesRegex(HelmError, "the nodes have no secret"):
            self.upgrade({"storage": {"size": "5Gi"}})

    def test_cluster_without_a_secret_is_refused_until_it_gets_one(self):
        self.install_last_release({"settings": {"apps": "relay"}}, has_secret=False)
        self.wait_for_version(LAST_RELEASE)
        before = plane.call("GET", self.stateful_set).json()["spec"]
        with self.assertRaisesRegex(HelmError, r"--set clusterSecret=\$\(openssl rand -hex 32\)"):
            self.upgrade({"settings": {"apps": "relay"}})
        self.assertEqual(plane.call("GET", self.stateful_set).json()["spec"], before)

        secret = new_secret()
        self.assertRegex(self.upgrade({"clusterSecret": secret, "settings": {"apps": "relay"}}), "(?s)ONE STEP IS LEFT.*run the relay")
        self.wait_for_version(VERSION)
        self.assertNotIn("ONE STEP IS LEFT", self.roll_out({}))
        names = ("CLUSTER__SECRET", "CLUSTER__ALLOW_PLAIN", "ADMIN__TOKEN", "APPS")
        self.assertEqual([self.variable(name) for name in names], [secret, None, None, None])

    def test_trusted_network_without_a_secret_is_upgraded_and_rolled_back(self):
        self.install_last_release({}, has_secret=False)
        self.wait_for_version(LAST_RELEASE)
        self.assertIn("any pod can join", self.upgrade({"settings": {"cluster": {"allow_plain": True}}}, KEEP_ROLLBACK))
        self.wait_for_version(VERSION)
        self.assertEqual(self.variable("CLUSTER__SECRET"), None)
        with self.assertRaisesRegex(HelmError, "the nodes have no secret"):
            self.upgrade({})
        self.roll_back()
        self.wait_for_version(LAST_RELEASE)

    def test_template_upgrades_a_cluster_without_a_secret_in_two_rollouts(self):
        def apply(values, *flags, chart=CHART):
            stateful_set = rendered(values, *QUICK, *flags, chart=chart)["StatefulSet flotilla"]
            if not plane.call("PATCH", self.stateful_set, stateful_set).ok:
                plane.call("POST", self.stateful_set.removesuffix("/flotilla"), stateful_set)

        self.use_released_program()
        apply({}, ALLOW_PLAIN, chart=self.released_chart())
        self.wait_for_version(LAST_RELEASE)
        with self.assertRaisesRegex(HelmError, "settings.cluster.allow_plain=true for the first rollout") as refusal:
            apply({})
        name, content = created_secret(re.search("kubectl .*", str(refusal.exception))[0])
        self.create_secret(name, content)
        apply({"existingSecret": name}, ALLOW_PLAIN)
        self.wait_for_version(VERSION)
        apply({"existingSecret": name})
        self.wait()
        self.assertEqual([self.variable("CLUSTER__SECRET"), self.variable("CLUSTER__ALLOW_PLAIN")], [content["cluster-secret"], None])

    def test_cluster_of_the_last_release_is_upgraded_and_rolled_back_with_its_secrets(self):
        self.install_last_release({"push": {"enabled": True}})
        self.wait_for_version(LAST_RELEASE)
        secrets = self.kubelet.secrets()
        # This flag keeps the defaults of the released chart, and hides those of the current one.
        self.upgrade({}, "--reuse-values", KEEP_ROLLBACK)
        self.wait_for_version(VERSION)
        self.assertEqual(self.kubelet.secrets(), secrets)

        self.roll_back()
        self.wait_for_version(LAST_RELEASE)
        self.assertEqual(self.kubelet.secrets(), secrets)

    def test_upgrade_steps_lose_no_emit(self):
        deployment = f"/apis/apps/v1/namespaces/{self.namespace}/deployments/flotilla-workers"

        def status():
            return requests.get(f"{self.url(4001)}/status", timeout=60).json()

        def wait_for(nodes, workers):
            def has_workers():
                is_complete = self.is_rolled_out(deployment) and len(self.kubelet.running) == 5
                return is_complete and [each["version"].split()[-1] for each in status()["workers"]] == [workers] * 2

            self.wait_for_version(nodes)
            until(f"two workers of {workers}", has_workers)

        def has_reached_second_node():
            self.kubelet.step()
            second = self.kubelet.running.get("flotilla-1")
            return second and second.process.args[0] != program_of(LAST_RELEASE)

        self.use_chat_of_the_guide()
        workers = {"enabled": True, "replicas": 2, "image": {"repository": "guide", "tag": LAST_RELEASE}, "extraEnv": [{"name": "PORT", "value": "0"}]}
        values = recovery_values() | {"workers": workers, "push": {"enabled": True}}
        values["settings"]["compatibility"] = "0.1.9"
        self.install_last_release(values)
        wait_for(LAST_RELEASE, LAST_RELEASE)
        assert_no_gap = self.watch_clients()
        assert_no_gap()

        del values["settings"]["compatibility"]

        # The rollout begins with the highest number.
        last = self.kubelet.running["flotilla-0"]
        self.upgrade(values, KEEP_ROLLBACK)
        until("the second new node", has_reached_second_node)
        self.roll_back()
        wait_for(LAST_RELEASE, LAST_RELEASE)
        self.assertIs(self.kubelet.running["flotilla-0"], last)
        assert_no_gap()

        self.upgrade(values, KEEP_ROLLBACK)
        wait_for(VERSION, LAST_RELEASE)
        self.assertEqual(status()["feature_level"], RELEASED_LEVEL)
        assert_no_gap()

        self.upgrade(values, f"--set=workers.image.tag={VERSION}")
        wait_for(VERSION, VERSION)
        until("a higher feature level", lambda: status()["feature_level"] > RELEASED_LEVEL)
        assert_no_gap()

    def test_upgrade_with_a_removed_setting_changes_nothing(self):
        self.upgrade({"settings": {"compatibility": "0.1.9"}}, chart=self.released_chart())
        before = plane.call("GET", self.stateful_set).json()["spec"]
        with self.assertRaisesRegex(HelmError, "compatibility was removed.*--set settings.compatibility=null"):
            self.upgrade({}, "--reuse-values")
        self.assertEqual(plane.call("GET", self.stateful_set).json()["spec"], before)
        self.upgrade({}, "--reset-then-reuse-values", "--set=settings.compatibility=null")
        self.assertIsNone(self.variable("COMPATIBILITY"))

    def test_one_node_grows_to_five_and_shrinks_to_three(self):
        self.roll_out({"replicas": 1})
        self.roll_out({"replicas": 5})
        self.assertEqual(len(self.roles()), 5)
        self.roll_out({"replicas": 3})
        self.assertEqual({name for name, votes in self.roles().items() if votes}, {"flotilla-0", "flotilla-1", "flotilla-2"})
        with self.assertRaisesRegex(HelmError, "could break the quorum"):
            self.upgrade({"replicas": 1})

    def test_secret_made_by_hand_stays_in_use(self):
        secret, token = new_secret(), new_secret()
        self.create_secret("flotilla", {"cluster-secret": secret})
        self.upgrade({"adminToken": token, "settings": {"apps": "push"}})
        self.assertEqual([self.variable("CLUSTER__SECRET"), self.variable("ADMIN__TOKEN")], [secret, token])
        self.assertEqual(set(self.kubelet.secrets()["flotilla-keys"]), {"admin-token", "push-key", "auth-secret"})

    def test_upgrade_that_would_stall_is_refused(self):
        self.create_secret("mine", {"cluster-secret": new_secret()})
        self.create_secret("other", {"cluster-secret": new_secret()})
        self.upgrade({"existingSecret": "mine"})
        for values, reason in [
            ({}, "--reuse-values"),
            ({"existingSecret": "other"}, "NEW,OLD"),
            ({"clusterSecret": "short"}, "32 characters"),
            ({"tls": {"nodes": {"secretName": "nodes"}}}, "allow_plain"),
        ]:
            with self.subTest(reason), self.assertRaisesRegex(HelmError, reason):
                self.upgrade(values)

    def test_installed_cluster_is_not_renamed(self):
        self.upgrade({})
        with self.assertRaisesRegex(HelmError, "Set fullnameOverride=flotilla,"):
            self.upgrade({"nameOverride": "chat"})
        self.upgrade({"nameOverride": "chat", "fullnameOverride": "flotilla"})

    def test_last_release_keeps_its_name_and_its_secrets(self):
        values = {"nameOverride": "chat", "push": {"enabled": True}, "settings": {"webhook.url": "http://shop"}}
        self.upgrade(values, chart=self.released_chart())
        secrets = self.kubelet.secrets()
        self.assertIn("webhook-secret", secrets["flotilla-chat-keys"])
        self.upgrade({}, "--reuse-values")
        self.assertEqual(self.kubelet.secrets(), secrets)

    def test_last_release_keeps_its_secrets_and_gets_no_setting_unasked(self):
        self.upgrade({"push": {"enabled": True}}, chart=self.released_chart())
        secrets = self.kubelet.secrets()
        for values, flags in (({}, ["--reuse-values"]), ({"push": {"enabled": True}}, [])):
            self.upgrade(values, *flags)
            self.assertIsNone(self.variable("CLUSTER__ISOLATION_TIMEOUT"))
            self.assertEqual(self.kubelet.secrets(), secrets)

    def test_subchart_of_the_last_release_is_not_renamed(self):
        old, new = (self.enterContext(tempfile.TemporaryDirectory()) for _ in range(2))
        parents = [parent_chart(old, "chat", chart=self.released_chart()), parent_chart(new, "chat")]
        for parent in parents:
            # It would have the name of the cluster's own Service.
            (parent / "templates/service.yaml").unlink()
        self.upgrade({}, chart=parents[0])
        with self.assertRaisesRegex(HelmError, "Set fullnameOverride=flotilla,"):
            self.upgrade({"chat": {"nameOverride": "chat"}}, chart=parents[1])
        self.upgrade({}, chart=parents[1])

    def test_subchart_keeps_its_secrets_when_a_second_one_is_added(self):
        directory = self.enterContext(tempfile.TemporaryDirectory())
        values = {"chat": {"nameOverride": "chat", "push": {"enabled": True}}, "news": {"fullnameOverride": "news"}}
        self.upgrade(values, chart=parent_chart(directory, "chat"))
        before = self.kubelet.secrets()
        self.upgrade(values, chart=parent_chart(directory, "chat", "news"))
        after = self.kubelet.secrets()
        for name in ("flotilla-chat", "flotilla-chat-keys"):
            self.assertEqual(after[name], before[name])
        self.assertNotEqual(after["news"]["cluster-secret"], after["flotilla-chat"]["cluster-secret"])
        with self.assertRaisesRegex(HelmError, "Set fullnameOverride=news,"):
            self.upgrade(values | {"news": {"nameOverride": "news"}}, chart=directory)

    def test_api_server_accepts_all_values(self):
        self.upgrade(EVERYTHING)
        # The controllers can create only pods that the security level of the namespace allows.
        until("all pods", lambda: len(plane.call("GET", f"{self.kubelet.path}/pods").json()["items"]) == 6)
