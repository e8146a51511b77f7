"""Runs etcd, the API server and the controllers of Kubernetes on loopback, for one test run."""

import contextlib
import secrets
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

import requests
import yaml

from deployment import reserve_port, until

PROGRAMS = ["etcd", "kube-apiserver", "kube-controller-manager", "helm", "openssl"]


class ControlPlane(contextlib.ExitStack):
    def start(self, address="127.0.0.1", further_controllers=()):
        if missing := [program for program in PROGRAMS if not shutil.which(program)]:
            raise unittest.SkipTest(f"needs {', '.join(missing)}")
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.processes = {}
        self.token = secrets.token_hex()
        self.kubeconfig, self.certificate, key = (self.directory / name for name in ("kubeconfig", "server.crt", "server.key"))
        *ports, port = (reserve_port(self.enter_context) for _ in range(3))
        etcd, peers = (f"http://127.0.0.1:{each}" for each in ports)
        self.url = f"https://{address}:{port}"

        request = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:{address}".split()
        subprocess.run([*request, "-out", self.certificate, "-keyout", key], capture_output=True, check=True)
        (self.directory / "tokens").write_text(f"{self.token},test,test,system:masters\n")
        config = {
            "clusters": [{"name": "test", "cluster": {"server": self.url, "certificate-authority": str(self.certificate)}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(yaml.safe_dump(config))

        self.run("etcd", listen_client_urls=etcd, advertise_client_urls=etcd, listen_peer_urls=peers, unsafe_no_fsync="true")
        self.run(
            "kube-apiserver",
            etcd_servers=etcd,
            bind_address=address,
            advertise_address=address,
            secure_port=port,
            endpoint_reconciler_type="none",
            tls_cert_file=self.certificate,
            tls_private_key_file=key,
            token_auth_file="tokens",
            authorization_mode="RBAC",
            service_account_issuer=self.url,
            service_account_key_file=key,
            service_account_signing_key_file=key,
            service_cluster_ip_range="10.96.0.0/16",
            disable_admission_plugins="ServiceAccount",
        )
        until("the API server", self.is_ready)
        controllers = ",".join(["statefulset", "deployment", "replicaset", *further_controllers])
        self.run("kube-controller-manager", kubeconfig=self.kubeconfig, controllers=controllers, leader_elect="false", secure_port=0)

    def run(self, program, **flags):
        command = [program, *(f"--{name.replace('_', '-')}={value}" for name, value in flags.items())]
        with (self.directory / f"{program}.log").open("w") as log:
            self.processes[program] = self.enter_context(subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log))
        self.callback(self.processes[program].kill)

    def is_ready(self):
        for program, process in self.processes.items():
            assert process.poll() is None, (self.directory / f"{program}.log").read_text()
        with contextlib.suppress(requests.RequestException):
            return self.call("GET", "/readyz").ok

    def call(self, method, path, body=None):
        """Raises for every error but 404 and 409, which come from changes that others make at the same time."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        answer = requests.request(method, self.url + path, json=body, headers=headers, verify=self.certificate, timeout=60)
        if not answer.ok and answer.status_code not in (404, 409):
            raise requests.HTTPError(answer.text)
        return answer
