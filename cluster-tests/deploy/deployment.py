"""What the tests of deploy/ share: its files, the variables of its containers, and the nodes of the running cluster."""

import base64
import json
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
import time
import unittest
from collections.abc import Callable
from pathlib import Path

import yaml

sys.path.append(str(Path(__file__).resolve().parents[1] / "released"))
from history import LAST_RELEASE, RELEASES, lacks_sources

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"
CHART = DEPLOY / "helm/flotilla"

# The cluster that `make deploy-test` has started. `make vm-test` has only a program.
NODES = json.loads(Path(os.environ["FLOTILLA_NODES"]).read_text()) if "FLOTILLA_NODES" in os.environ else []
FLOTILLA = NODES[0]["cmd"][0] if NODES else os.environ["FLOTILLA_BIN"]

# All settings with their defaults, from the table of the documentation.
SETTINGS = dict(re.findall(r"^\| `([a-z0-9_.]+)` \| (?:`([^`]*)`)?", (ROOT / "docs/reference/configuration.md").read_text(), re.MULTILINE))


def reserve_port(enter_context: Callable[[socket.socket], socket.socket]) -> int:
    """The port stays bound without a listener until the context ends. Linux then gives it only to a server that names it."""
    holder = enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    return int(holder.getsockname()[1])


def documents(path):
    """The objects of a YAML file."""
    return [document for document in yaml.safe_load_all(path.read_text()) if document]


def blocks(page, language="yaml"):
    """The code blocks of a page."""
    return re.findall(rf"```{language}\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)


def printed_values():
    """The file values.yaml of the guide."""
    return yaml.safe_load(blocks("docs/operations/docker-and-kubernetes.md")[0])


def recovery_values():
    """The values that the guide gives for recovery."""
    (block,) = (each for each in blocks("docs/operations/docker-and-kubernetes.md") if "recovery:" in each)
    return yaml.safe_load(block)


def created_secret(command):
    """The name and the content of the Secret that a printed `kubectl create secret` creates."""
    script = f'kubectl() {{ printf "%s\\n" "$@"; }}\n{command}'
    words = subprocess.run(["bash", "-ec", script], capture_output=True, text=True, check=True).stdout.splitlines()
    content = dict(word.split("=")[1:] for word in words if word.startswith("--from-literal="))
    return words[words.index("generic") + 1], content


def instructions(dockerfile=None):
    """The instructions of a Dockerfile's text with their arguments, a list for each stage. By default, those of the node's image."""
    text = re.sub(r"^#.*\n", "", dockerfile or (DEPLOY / "Dockerfile").read_text(), flags=re.MULTILINE)
    stages = []
    for line in text.replace("\\\n", " ").splitlines():
        if line.strip():
            name, argument = line.split(maxsplit=1)
            if name == "FROM":
                stages.append([])
            stages[-1].append((name, argument))
    return stages


def variables(stage):
    """The environment variables that a stage of the Dockerfile sets."""
    words = [word for name, argument in stage if name == "ENV" for word in shlex.split(argument)]
    return dict(word.split("=", 1) for word in words)


def service_environment(service, shell):
    """The variables that Compose sets for a service. Those without a value come from the shell."""
    environment = {}
    for name, value in service["environment"].items():
        if value is not None:
            environment[name] = re.sub(r"\$\{(\w+):\?[^}]*\}", lambda found: shell[found[1]], str(value))
        elif name in shell:
            environment[name] = shell[name]
    return environment


def image_environment():
    return variables(instructions()[-1])


def pod_environment(container, secrets, name="flotilla-0", address="10.0.0.7"):
    """The variables that Kubernetes sets for a container. `secrets` has the content of each Secret by its name."""
    environment = {}
    for variable in container["env"]:
        source = variable.get("valueFrom", {})
        if "fieldRef" in source:
            value = {"metadata.name": name, "status.podIP": address}[source["fieldRef"]["fieldPath"]]
        elif reference := source.get("secretKeyRef"):
            if reference.get("optional") and reference["key"] not in secrets.get(reference["name"], {}):
                continue
            value = secrets[reference["name"]][reference["key"]]
        else:
            # Kubernetes replaces only references to variables further up.
            value = re.sub(r"\$\((\w+)\)", lambda found: environment.get(found[1], found[0]), variable.get("value", ""))
        environment[variable["name"]] = value
    return environment


def contents(objects):
    """The content of each Secret among the objects, by its name."""
    return {
        each["metadata"]["name"]: {key: base64.b64decode(value).decode() for key, value in each.get("data", {}).items()}
        for each in objects
        if each.get("kind", "Secret") == "Secret"
    }


def by_name(objects):
    return {f"{each['kind']} {each['metadata']['name']}": each for each in objects}


def pod(objects, owner="StatefulSet flotilla"):
    return objects[owner]["spec"]["template"]["spec"]


class HelmError(Exception):
    pass


def helm(*arguments, values=None):
    if not shutil.which("helm"):
        raise unittest.SkipTest("needs helm")
    command = ["helm", *arguments, *([] if values is None else ["--values=-"])]
    done = subprocess.run(command, input=yaml.safe_dump(values), capture_output=True, text=True, timeout=120)
    if done.returncode != 0:
        raise HelmError(done.stderr)
    return done.stdout


def rendered(values=None, *flags, chart=CHART):
    """The objects that `helm template` makes for a release with the name flotilla."""
    return by_name(each for each in yaml.safe_load_all(helm("template", "flotilla", chart, *flags, values=values)) if each)


def released_chart(directory):
    """Unpacks the chart of the last release into a directory. Skips the test if Git does not have the release."""
    if reason := lacks_sources(LAST_RELEASE):
        raise unittest.SkipTest(reason)
    command = ["git", "-C", ROOT, "archive", f"{RELEASES[LAST_RELEASE]}:deploy/helm/flotilla"]
    subprocess.run(["tar", "-xC", directory], input=subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout, check=True)
    return directory


def parent_chart(directory, *aliases, chart=CHART):
    """Writes a chart that contains ours once for each alias, and a Service with the bare name of the release."""
    parent = Path(directory)
    shutil.copytree(chart, parent / "charts/flotilla", dirs_exist_ok=True)
    dependencies = [{"name": "flotilla", "version": "*", "alias": alias, "condition": f"{alias}.enabled"} for alias in aliases]
    (parent / "Chart.yaml").write_text(yaml.safe_dump({"apiVersion": "v2", "name": "shop", "version": "9.0.0", "dependencies": dependencies}))
    (parent / "templates").mkdir(exist_ok=True)
    (parent / "templates/service.yaml").write_text(
        "apiVersion: v1\nkind: Service\nspec: {ports: [{port: 80}]}\nmetadata:\n  name: {{ .Release.Name }}\n"
        f'  annotations: {{nodes: {{{{ include "flotilla.fullname" .Subcharts.{aliases[0]} }}}} }}\n'
    )
    return parent


def until(what, probe, patience=120):
    """Waits for a true result of `probe`, and returns it."""
    give_up = time.monotonic() + patience
    while not (result := probe()):
        if time.monotonic() > give_up:
            raise AssertionError(f"waited for {what}")
        time.sleep(0.1)
    return result


def key(variable):
    """The setting that an environment variable sets."""
    return variable.removeprefix("FLOTILLA_").lower().replace("__", ".")


def seconds(duration):
    number, unit = re.fullmatch(r"(\d+)(ms|s|m)", duration).groups()
    return int(number) * {"ms": 0.001, "s": 1, "m": 60}[unit]


def time_to_stop(environment):
    """How long a node with these variables may take to stop, in seconds."""
    given = {key(name): value for name, value in environment.items()}
    return sum(seconds(given.get(name, SETTINGS[name])) for name in ("drain_delay", "drain_timeout"))


def check_settings(test, environment, arguments=()):
    """Fails if the node does not start with these variables, or ignores one of them."""
    environment = image_environment() | environment
    keys = [key(name) for name in environment if name.startswith("FLOTILLA_")]
    unknown = [each for each in keys if each not in SETTINGS and each.rpartition(".")[0] not in SETTINGS and ".tls." not in each]
    test.assertEqual(unknown, [], "not in docs/reference/configuration.md")
    command = [FLOTILLA, "--check-config", *arguments]
    checked = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)
    test.assertEqual(checked.returncode, 0, checked.stderr)


def new_secret():
    """A secret for the connections between nodes, as an operator makes it."""
    return subprocess.run([FLOTILLA, "secret"], capture_output=True, text=True, check=True, timeout=60).stdout.strip()
