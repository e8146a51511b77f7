"""Runs the commands of the Kubernetes guide in a copy of the files that they need, on stand-ins for the base images."""

import functools
import hashlib
import json
import re
import shutil
import subprocess
import tarfile
import tempfile
from pathlib import Path

from deployment import DEPLOY, FLOTILLA, ROOT, blocks, documents
from guest import DIRECTORY, in_guest, run

GUIDE = "docs/operations/docker-and-kubernetes.md"
# An emulated guest is about 20 times slower than a real machine, and all containers share its processor.
SLOW_SETTINGS = {
    "raft.heartbeat_interval": "1s",
    "raft.election_timeout_min": "4s",
    "raft.election_timeout_max": "7s",
    "raft.propose_timeout": "20s",
    "cluster.lease": "15s",
}
IDLE_IMAGE = "localhost/idle:1"


def printed(start):
    """The first command of the guide that begins with this text."""
    commands = "".join(blocks(GUIDE, "sh")).replace("\\\n", " ").splitlines()
    commands += re.findall(r"`([^`\n]+)`", (ROOT / GUIDE).read_text())
    found = [each for each in commands if each.startswith(start)]
    assert found, f"the guide has no command that begins with {start}"
    return found[0].partition(" #")[0].strip()


def run_printed(start, *options):
    return run(" ".join([printed(start), *options]), clone())


def run_printed_block(start):
    (block,) = (each for each in blocks(GUIDE, "sh") if each.startswith(start))
    return run(block, clone())


def last_stage(dockerfile):
    return "FROM " + dockerfile.read_text().rpartition("\nFROM ")[2]


def stand_ins():
    """The layers of prepare.sh and the settings of each image. Prometheus and Grafana are only placeholders."""
    (compose,) = documents(DEPLOY / "compose.yaml")
    named = {name: service.get("image") for name, service in compose["services"].items()}
    idle = (["idle"], {"Cmd": ["/busybox", "sh", "-c", "trap exit TERM; /busybox sleep inf & wait"]})
    nginx = {"Cmd": ["nginx", "-p", "/tmp", "-e", "stderr", "-c", "/etc/nginx/nginx.conf", "-g", "daemon off;"]}
    return {
        last_stage(DEPLOY / "Dockerfile").split()[1]: (["debian"], {}),
        last_stage(ROOT / "workers/example/Dockerfile").split()[1]: (["debian", "node"], {}),
        named["balancer"]: (["debian", "nginx"], nginx),
        named["prometheus"]: idle,
        named["grafana"]: idle,
        IDLE_IMAGE: idle,
    }


def load_stand_ins():
    layers = {path.stem: path for path in (DIRECTORY / "layers").glob("*.tar")}
    digests = {name: f"sha256:{hashlib.sha256(path.read_bytes()).hexdigest()}" for name, path in layers.items()}
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        manifest = []
        for number, (tag, (parts, settings)) in enumerate(stand_ins().items()):
            image = {
                "architecture": "amd64",
                "os": "linux",
                "config": settings | {"Env": ["PATH=/usr/local/bin:/usr/sbin:/usr/bin"]},
                "rootfs": {"type": "layers", "diff_ids": [digests[part] for part in parts]},
            }
            (directory / f"{number}.json").write_text(json.dumps(image))
            manifest.append(
                {"Config": f"{number}.json", "RepoTags": [tag], "Layers": [f"{part}.tar" for part in parts]}
            )
        (directory / "manifest.json").write_text(json.dumps(manifest))
        with tarfile.open(directory / "images.tar", "w") as archive:
            for path in [*directory.glob("*.json"), *layers.values()]:
                archive.add(path, path.name)
        run("docker load --quiet --input images.tar", directory)


@functools.cache
def clone():
    """Prepares Docker, and returns the copy. Its Dockerfile has the ready program in place of the build stages."""
    load_stand_ins()
    copy = Path(tempfile.mkdtemp()) / "flotilla"
    for folder in ("deploy", "workers/node", "workers/example"):
        shutil.copytree(ROOT / folder, copy / folder, ignore=shutil.ignore_patterns("node_modules", "__pycache__"))
    shutil.copy(ROOT / ".dockerignore", copy)
    for folder in ("usr/local/bin", "licences"):
        (copy / "ready" / folder).mkdir(parents=True)
    shutil.copy(ROOT / "LICENSE", copy / "ready/licences")
    subprocess.run(["strip", "-o", copy / "ready/usr/local/bin/flotilla", FLOTILLA], check=True)
    (copy / "deploy/Dockerfile").write_text(
        f"FROM scratch AS build\nCOPY ready /\n\n{last_stage(DEPLOY / 'Dockerfile')}"
    )

    # The engine looks for the files that Compose mounts in the guest.
    mounted = subprocess.run(["tar", "-cC", copy, "deploy", "workers/example"], capture_output=True, check=True).stdout
    in_guest(f"mkdir -p '{copy}' && tar -xC '{copy}'", mounted)
    return copy
