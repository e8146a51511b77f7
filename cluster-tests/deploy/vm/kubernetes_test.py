"""The guide's steps for Kubernetes, with a real kubelet. The tests share one installation."""

import base64
import re
import unittest

import yaml
from chat import chatting
from cluster import Cluster, get
from deployment import printed_values, recovery_values
from guest import LOGS, in_guest, run, save_logs, until
from guide import SLOW_SETTINGS, clone, printed, run_printed, run_printed_block

# The guest has fewer processors and less memory than the nodes request.
REQUESTS = {"resources": {"requests": {"cpu": "100m", "memory": "200Mi"}}}
SMALL_GUEST = {"settings": SLOW_SETTINGS, "workers": REQUESTS | {"replicas": 2}, **REQUESTS}
NODES = ["flotilla-0", "flotilla-1", "flotilla-2"]

cluster = Cluster()


def setUpModule():
    unittest.addModuleCleanup(save_logs)
    unittest.addModuleCleanup(cluster.close)
    # The kubelet finds these images in the guest, so `docker push` is left out.
    run_printed("docker build --file deploy/Dockerfile --tag registry.example.com/")
    run_printed("docker build --file workers/example/Dockerfile")
    cluster.start()
    project = clone().parent / "my-app/flotilla"
    project.mkdir(parents=True)
    (project / "settings.toml").write_text('[engine]\nping_timeout = "30s"\n')
    (clone() / "values.yaml").write_text(yaml.safe_dump(printed_values()))
    (clone() / "recovery.yaml").write_text(yaml.safe_dump(recovery_values()))
    (clone() / "small-guest.yaml").write_text(yaml.safe_dump(SMALL_GUEST))
    upgrade()
    wait_for_rollouts()


def upgrade(*options):
    run_printed("helm upgrade --install", "--values recovery.yaml --values small-guest.yaml", *options)


def pods():
    return {each["metadata"]["name"]: each for each in cluster.call("GET", "/api/v1/pods").json()["items"]}


def workers():
    return {name for name in pods() if "workers" in name}


def uids(names):
    return {each["metadata"]["uid"] for name, each in pods().items() if name in names}


def container(name):
    return pods()[name]["status"]["containerStatuses"][0]


def has_started(name):
    return any(each.get("started") for each in pods().get(name, {}).get("status", {}).get("containerStatuses", []))


def wait_for_rollouts():
    """Also waits until the old pods have ended."""
    run_printed("kubectl rollout status statefulset")
    run_printed("kubectl rollout status deployment")
    until(
        "the end of the old pods", lambda: all("deletionTimestamp" not in each["metadata"] for each in pods().values())
    )


def probes(pod, kind, result):
    """How often the kubelet has had this result."""
    metrics = cluster.call("GET", "/api/v1/nodes/guest/proxy/metrics/probes").text
    labels = f'pod_uid="{pods()[pod]["metadata"]["uid"]}",probe_type="{kind}",result="{result}"'
    return sum(int(count) for count in re.findall(rf"(?m)^prober_probe_total\{{.*{labels}\}} (\d+)$", metrics))


def serving():
    """The nodes to which the Service sends clients."""
    path = "/apis/discovery.k8s.io/v1/endpointslices?labelSelector=kubernetes.io/service-name=flotilla"
    endpoints = [each for part in cluster.call("GET", path).json()["items"] for each in part["endpoints"] or []]
    return {each["targetRef"]["name"] for each in endpoints if each["conditions"]["ready"]}


def ask(name, path):
    return cluster.call("GET", f"/api/v1/namespaces/default/pods/{name}:4001/proxy{path}")


def members():
    return ask("flotilla-0", "/status").json()["members"]


def connections(name):
    return int(re.search(r"(?m)^flotilla_connections (\d+)", ask(name, "/metrics").text)[1])


def signal_node(name, signal):
    identifier = container(name)["containerID"].removeprefix("containerd://")
    in_guest(f"kill -{signal} $(cat /run/containerd/io.containerd.runtime.v2.task/k8s.io/{identifier}/init.pid)")


class Kubernetes(unittest.TestCase):
    def tearDown(self):
        """A later test may delete the pods, and their logs with them."""
        (LOGS / f"{self._testMethodName}.log").write_text(in_guest("tail -v -n 300 /var/log/pods/*/*/*.log || true"))

    def chatting(self, **options):
        """Clients connect through the Ingress, and through the Service. So does the backend."""
        clients, push = (get(f"service {name}")["spec"]["clusterIP"] for name in ("flotilla", "flotilla-push"))
        key = base64.b64decode(get("secret flotilla-keys")["data"]["push-key"]).decode()
        return chatting(self, ["https://chat.example.com", f"http://{clients}"], f"http://{push}:7001", key, **options)

    def test_node_has_no_privileges_and_writes_only_to_the_volume_that_fsgroup_gives_it(self):
        process = run("kubectl exec flotilla-0 -- cat /proc/1/status")
        for line in ("Name:\tflotilla", "Uid:\t10001\t", "CapBnd:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"):
            self.assertIn(line, process)
        self.assertIn("Read-only file system", run("kubectl exec flotilla-0 -- touch /tmp/file", check=False))
        volume = f"/volumes/{get('pvc data-flotilla-0')['spec']['volumeName']}"
        self.assertEqual(in_guest(f"stat --printf '%u:%g %a' {volume}"), "0:10001 2775")
        self.assertNotEqual(in_guest(f"find {volume} -type f -uid 10001 -size +0"), "")

    def test_probes_restart_frozen_nodes_and_only_take_a_node_without_quorum_out_of_service(self):
        for kind in ("Startup", "Readiness", "Liveness"):
            until(f"a successful probe: {kind}", lambda kind=kind: probes("flotilla-0", kind, "successful"))
        restarts = {name: container(name)["restartCount"] for name in [*NODES, *workers()]}
        for name in NODES[1:]:
            signal_node(name, "STOP")
            restarts[name] += 1
        until("the readiness probes", lambda: serving() == set())
        until("the liveness probes", lambda: all(container(name)["restartCount"] >= restarts[name] for name in NODES))
        until("three nodes in service", lambda: serving() == set(NODES))
        with self.chatting():
            self.assertEqual({name: container(name)["restartCount"] for name in restarts}, restarts)

    def test_clients_miss_nothing_when_a_pod_is_deleted(self):
        with self.chatting():
            name = max(NODES, key=connections)
            old = pods()[name]["status"]["podIP"]
            run(f"kubectl delete pod {name}")
            until("the new pod", lambda: serving() == set(NODES))
        self.assertNotEqual(pods()[name]["status"]["podIP"], old)

    def test_clients_miss_nothing_in_a_rollout_of_the_nodes(self):
        old = uids(NODES)
        with self.chatting():
            run("kubectl rollout restart statefulset/flotilla")
            wait_for_rollouts()
        self.assertEqual(uids(NODES) & old, set())

    def test_clients_stay_connected_in_a_rollout_of_the_workers(self):
        old = workers()
        with self.chatting(stays_connected=True):
            run("kubectl rollout restart deployment/flotilla-workers")
            wait_for_rollouts()
        self.assertEqual(workers() & old, set())
        for name in workers():
            self.assertEqual(probes(name, "Startup", "successful"), 1)

    def test_worker_that_hangs_stops_the_rollout_and_the_old_workers_serve_on(self):
        old = workers()
        with self.chatting(stays_connected=True):
            upgrade("""--set-json 'workers.command=["bash", "-c", "trap exit TERM; sleep inf & wait"]'""")
            (bad,) = until("the new worker", lambda: workers() - old)
            # These probes take longer than minReadySeconds, after which a ready worker would replace an old one.
            until("ten failed probes", lambda: probes(bad, "Startup", "failed") >= 10)
            self.assertEqual(workers(), old | {bad})
            self.assertEqual((container(bad)["ready"], container(bad)["restartCount"]), (False, 0))
            run_printed("helm rollback flotilla")
            wait_for_rollouts()
        self.assertEqual(workers(), old)

    def test_clients_miss_nothing_when_nodes_and_workers_scale(self):
        with self.chatting():
            upgrade("--set replicas=4,workers.replicas=3")
            wait_for_rollouts()
            self.assertEqual((len(serving()), len(members()), len(workers())), (4, 4, 3))
            run_printed("kubectl exec flotilla-0 -- flotilla rebalance")
            upgrade()
            wait_for_rollouts()
            remove = printed("kubectl exec flotilla-0 -- flotilla remove flotilla-3")
            # The command is refused while the node still counts as alive.
            until("the removal", lambda: run(remove, check=False) and len(members()) == 3)
            run_printed("kubectl delete pvc data-flotilla-3")
        self.assertEqual((serving(), len(workers())), (set(NODES), 2))

    def test_volume_of_one_node_recovers_a_lost_majority(self):
        run("kubectl delete pvc/data-flotilla-{1,2} pod/flotilla-{1,2}")
        until("the empty nodes", lambda: all(has_started(name) for name in NODES) and serving() == set())
        run_printed_block("kubectl debug")
        until("three nodes in service", lambda: serving() == set(NODES))
        with self.chatting():
            self.assertEqual(len(members()), 3)

    def test_volumes_are_deleted_and_the_same_workers_serve_a_new_cluster(self):
        old = workers()
        run_printed_block("kubectl scale statefulset/flotilla --replicas=0")
        until("three nodes in service", lambda: serving() == set(NODES))
        with self.chatting():
            self.assertEqual(workers(), old)
