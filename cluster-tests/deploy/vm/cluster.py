"""A cluster of Kubernetes whose only machine is the guest. The control plane, CoreDNS and Traefik run beside it."""

import json
import os
import shutil

import yaml
from control_plane import ControlPlane
from guest import GUEST, LOGS, OUTSIDE, in_guest, run, until, write_in_guest

PODS = "10.244.0.0/24"
SERVICES = "10.96.0.0/16"
CONTROLLERS = ["endpointslice", "persistentvolume-binder", "pvc-protection", "disruption", "garbagecollector"]
# No volume is used twice.
VOLUMES = [f"disk-{number}" for number in range(12)]

# As kubeadm configures it, but without a forwarder.
COREFILE = f"""
cluster.local {{
  bind {OUTSIDE}
  kubernetes cluster.local {{
    kubeconfig kubeconfig test
    ttl 30
  }}
  cache 30
  loadbalance
}}
. {{
  bind {OUTSIDE}
  template ANY ANY {{
    rcode NXDOMAIN
  }}
}}
"""
BRIDGE = {
    "type": "bridge",
    "isDefaultGateway": True,
    "hairpinMode": True,
    "ipam": {"type": "host-local", "subnet": PODS},
}
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "address": GUEST,
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "clusterDNS": [OUTSIDE],
    "clusterDomain": "cluster.local",
    "runtimeRequestTimeout": "10m",
    # Measuring the disk costs the guest too much CPU time.
    "localStorageCapacityIsolation": False,
    "evictionHard": {"memory.available": "10Mi"},
}


def get(arguments):
    return json.loads(run(f"kubectl get {arguments} --output json"))


class Cluster(ControlPlane):
    def start(self):
        super().start(OUTSIDE, CONTROLLERS)
        self.callback(self.save_logs)
        os.environ["KUBECONFIG"] = str(self.kubeconfig)
        self.run("kube-scheduler", kubeconfig=self.kubeconfig, leader_elect="false", secure_port=0)
        run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
        self.start_network()
        self.add_volumes()
        self.start_machine()

    def start_network(self):
        (self.directory / "Corefile").write_text(COREFILE)
        self.run("coredns")
        run(f"ip route replace {PODS} via {GUEST}; ip route replace {SERVICES} via {GUEST}")
        traefik = {
            "global.checknewversion": "false",
            "entrypoints.websecure.address": "127.0.0.1:443",
            "entrypoints.websecure.http.tls": "true",
            "providers.kubernetesingress": "true",
        }
        self.run("traefik", **traefik)
        run("kubectl create secret tls chat-certificate --cert server.crt --key server.key", self.directory)

    def add_volumes(self):
        """Each belongs to root, like a new disk. The kubelet applies fsGroup to local volumes, but not to hostPath."""
        anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        for name in VOLUMES:
            in_guest(f"install -d -m 755 /volumes/{name}; install -d -m 700 /volumes/{name}/lost+found")
            spec = {
                "capacity": {"storage": "100Gi"},
                "accessModes": ["ReadWriteOnce"],
                "local": {"path": f"/volumes/{name}"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
            }
            self.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": spec})

    def start_machine(self):
        write_in_guest("/etc/kubeconfig", run("kubectl config view --flatten"))
        write_in_guest("/etc/kubelet.yaml", yaml.safe_dump(KUBELET))
        network = {"cniVersion": "1.0.0", "name": "pods", "plugins": [BRIDGE]}
        write_in_guest("/etc/cni/net.d/pods.conflist", json.dumps(network))
        # Docker has closed forwarding.
        in_guest("iptables -P FORWARD ACCEPT")
        for program, flags in {
            "kubelet": f"--config /etc/kubelet.yaml --node-ip {GUEST} --housekeeping-interval 5m",
            "kube-proxy": f"--proxy-mode nftables --cluster-cidr {PODS} --conntrack-max-per-core 0",
        }.items():
            in_guest(f"setsid -f {program} --kubeconfig /etc/kubeconfig {flags} &> /var/log/{program}.log")
        until("the kubelet", lambda: self.call("GET", "/api/v1/nodes/guest").ok)
        run("kubectl wait --for condition=Ready node/guest --timeout 10m")
        # The controller that would remove this taint does not run, because it would also give up a slow guest.
        run("kubectl taint node guest node.kubernetes.io/not-ready-")

    def save_logs(self):
        for path in self.directory.glob("*.log"):
            shutil.copy(path, LOGS)
        run(f"kubectl get pods,events --output wide > '{LOGS}/events.log'", check=False)
