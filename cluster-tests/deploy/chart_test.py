"""What the chart makes of its values."""

import re
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

import kubernetes_validate
import yaml

from deployment import CHART, DEPLOY, FLOTILLA, ROOT, HelmError, check_settings, contents, documents, helm, new_secret, pod
from deployment import LAST_RELEASE, blocks, created_secret, parent_chart, pod_environment, printed_values, recovery_values, released_chart, rendered

POD_VALUES = {
    "extraEnv": [{"name": "TZ", "value": "UTC"}],
    "extraVolumes": [{"name": "scratch", "emptyDir": {}}],
    "extraVolumeMounts": [{"name": "scratch", "mountPath": "/scratch"}],
    "podAnnotations": {"example.com/team": "chat"},
    "podLabels": {"team": "chat"},
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"key": "dedicated", "operator": "Exists"}],
    "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "zone"}]}},
    "serviceAccountName": "chat",
    "podSecurityContext": {"runAsUser": 2000},
    "securityContext": {"readOnlyRootFilesystem": False},
}

WORKERS = {"enabled": True, "image": {"repository": "chat", "tag": 20261225}}

EVERYTHING = POD_VALUES | {
    "imagePullSecrets": [{"name": "registry"}],
    "clusterSecret": "c" * 32,
    "settings": {"gateway.keys": "g" * 16, "push.keys": "p" * 16},
    "push": {"enabled": True},
    "workers": WORKERS | POD_VALUES | {"port": 8080, "command": ["node"], "extraEnvFrom": [{"secretRef": {"name": "chat"}}]},
    "service": {"type": "LoadBalancer", "annotations": {"example.com/public": "true"}},
    "ingress": {"enabled": True, "host": "*.example.com", "className": "traefik", "tlsSecretName": "public"},
    "tls": {"clients": {"secretName": "clients", "privateCa": True}},
}

# `helm template` generates no secrets.
EXISTING = "--set=existingSecret=mine"
OLDEST_KUBERNETES = "--kube-version=1.28.0"
OWN_SECRET = {"mine": dict.fromkeys(["cluster-secret", "gateway-key", "push-key", "auth-secret", "webhook-secret"], "m" * 32)}


def node(objects, secrets=None, **fields):
    """The variables and the arguments of a node."""
    (container,) = pod(objects)["containers"]
    return pod_environment(container, contents(objects.values()) | (secrets or {}), **fields), container.get("args", [])


class Chart(unittest.TestCase):
    maxDiff = None

    def test_chart_has_no_errors(self):
        self.assertIn("0 chart(s) failed", helm("lint", "--strict", CHART, values=EVERYTHING))

    def test_objects_fit_the_schemas(self):
        for name, each in rendered(EVERYTHING | {"dashboards": {"enabled": True}}, OLDEST_KUBERNETES).items():
            with self.subTest(name):
                kubernetes_validate.validate(each, "1.28", strict=True)

    def objects_of_the_guide(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        # The values for presence are an alternative to workers.
        printed = blocks("docs/operations/docker-and-kubernetes.md") + blocks("docs/guides/stateful-and-single-process-apps.md")
        for number, block in enumerate(block for block in printed if "presence" not in block):
            (folder / str(number)).write_text(block)
        return rendered(None, EXISTING, *(f"--values={file}" for file in sorted(folder.iterdir())))

    def test_annotations_for_traefik_name_the_objects_of_the_guide(self):
        objects = self.objects_of_the_guide()
        for owner, annotation, kind in [("Ingress", "router.middlewares", "Middleware"), ("Service", "service.serverstransport", "ServersTransport")]:
            reference = objects[f"{owner} flotilla"]["metadata"]["annotations"][f"traefik.ingress.kubernetes.io/{annotation}"]
            self.assertIn(f"{kind} {re.fullmatch('default-(.*)@kubernetescrd', reference)[1]}", objects)

    def test_printed_values_protect_the_workers(self):
        objects = rendered(printed_values(), EXISTING, OLDEST_KUBERNETES, "--set=workers.port=8080")
        spec, budget = pod(objects, "Deployment flotilla-workers"), objects["PodDisruptionBudget flotilla-workers"]["spec"]
        selector = objects["Deployment flotilla-workers"]["spec"]["selector"]
        self.assertEqual(budget, {"maxUnavailable": 1, "unhealthyPodEvictionPolicy": "AlwaysAllow", "selector": selector})
        (spread,) = spec["topologySpreadConstraints"]
        self.assertEqual([spread["whenUnsatisfiable"], spread["labelSelector"]], ["ScheduleAnyway", selector])
        (container,) = spec["containers"]
        self.assertGreater(container["startupProbe"]["failureThreshold"] * container["startupProbe"]["periodSeconds"], 365 * 86400)
        self.assertEqual(container["readinessProbe"], {"tcpSocket": {"port": "http"}})
        for each in objects.values():
            kubernetes_validate.validate(each, "1.28", strict=True)

    def test_worker_with_a_port_waits_before_it_stops_and_keeps_its_time_to_drain(self):
        for workers, flags, hook, grace in [
            ({"port": 8080}, [], {"sleep": {"seconds": 5}}, 35),
            ({"port": 8080}, ["--kube-version=v1.30.2-eks-1"], {"sleep": {"seconds": 5}}, 35),
            ({"port": 8080}, [OLDEST_KUBERNETES], {"exec": {"command": ["sleep", "5"]}}, 35),
            ({"port": 8080, "preStopSeconds": 40, "terminationGracePeriodSeconds": "20"}, [], {"sleep": {"seconds": 40}}, 60),
            ({"port": 8080, "preStopSeconds": 0}, [], None, 30),
            ({"port": 8080, "strategy": "Recreate"}, [], None, 30),
            ({}, [], None, 30),
        ]:
            with self.subTest(workers, flags=flags):
                spec = pod(rendered({"workers": WORKERS | workers}, EXISTING, *flags), "Deployment flotilla-workers")
                self.assertEqual(spec["containers"][0].get("lifecycle"), hook and {"preStop": hook})
                self.assertEqual(spec["terminationGracePeriodSeconds"], grace)

    def test_workers_get_the_liveness_probe_of_the_guide(self):
        (container,) = pod(self.objects_of_the_guide(), "Deployment flotilla-workers")["containers"]
        self.assertEqual(container["livenessProbe"]["httpGet"], {"path": "/health", "port": container["ports"][0]["name"]})

    def test_dashboards_are_those_of_the_grafana_directory(self):
        wanted = {f"flotilla-{path.name}": path.read_text() for path in (DEPLOY / "grafana").glob("*.json")}
        found = self.objects_of_the_guide()["ConfigMap flotilla-dashboards"]
        self.assertTrue(found["data"] == wanted, "run: cp deploy/grafana/*.json deploy/helm/flotilla/dashboards/")
        self.assertEqual(found["metadata"]["labels"]["grafana_dashboard"], "1")
        own = {"labels": {"dashboard": "yes"}, "annotations": {"grafana_folder": "Chat"}, "namespace": "monitoring"}
        metadata = rendered({"dashboards": {"enabled": True} | own}, EXISTING)["ConfigMap flotilla-dashboards"]["metadata"]
        metadata["labels"] = {name: value for name, value in metadata["labels"].items() if "/" not in name}
        self.assertEqual(metadata, own | {"name": "flotilla-dashboards"})

    def test_values_for_one_process_recreate_one_worker_with_its_volume(self):
        objects = self.objects_of_the_guide()
        deployment = objects["Deployment flotilla-workers"]
        self.assertEqual([deployment["spec"]["replicas"], deployment["spec"]["strategy"]], [1, {"type": "Recreate"}])
        self.assertIn({"name": "data", "persistentVolumeClaim": {"claimName": "chat-data"}}, deployment["spec"]["template"]["spec"]["volumes"])
        self.assertEqual(node(objects, OWN_SECRET)[0]["FLOTILLA_GATEWAY__ONE_PROCESS"], "true")
        kubernetes_validate.validate(deployment, "1.28", strict=True)

    def test_http_route_leads_to_the_ports_of_the_services(self):
        (block,) = (block for block in blocks("deploy/helm/README.md") if "httpRoute" in block)
        for values in ({"workers": WORKERS | {"port": 8080}}, EVERYTHING):
            objects = rendered(values | yaml.safe_load(block), EXISTING)
            rules = objects["HTTPRoute flotilla"]["spec"]["rules"]
            ports = {name: objects[f"Service {name}"]["spec"]["ports"][0]["port"] for name in ("flotilla", "flotilla-workers")}
            self.assertEqual([rule["backendRefs"] for rule in rules], [[{"name": name, "port": port}] for name, port in ports.items()])
            self.assertEqual([rule["matches"][0]["path"]["value"] for rule in rules], ["/socket.io", "/"])
            self.assertEqual(rules[0]["timeouts"], {"request": "0s"})
            self.assertEqual(objects["Service flotilla"]["spec"]["ports"][0]["appProtocol"], "kubernetes.io/ws")
        self.assertNotIn("appProtocol", rendered(EVERYTHING)["Service flotilla"]["spec"]["ports"][0])

    def test_paths_of_a_rust_program_lead_to_the_nodes_only_on_request(self):
        route = {"enabled": True, "parentRefs": [{"name": "public"}], "rule": {"retry": {"codes": [503]}}}
        values = {"ingress": {"enabled": True, "host": "shop.example.com"}, "httpRoute": route}
        for paths in ([], ["/"], ["/api", "/login"]):
            objects = rendered(values | {"program": {"paths": paths}}, EXISTING)
            kubernetes_validate.validate(objects["Ingress flotilla"], "1.28", strict=True)
            (host,) = objects["Ingress flotilla"]["spec"]["rules"]
            nodes = {"service": {"name": "flotilla", "port": {"name": "clients"}}}
            found = [(each["path"], each["backend"]) for each in host["http"]["paths"]]
            self.assertEqual(found, [(path, nodes) for path in ["/socket.io", *paths]])
            first, *others = objects["HTTPRoute flotilla"]["spec"]["rules"]
            matches = [{"path": {"type": "PathPrefix", "value": path}} for path in paths]
            self.assertEqual(others, [{"matches": matches, "backendRefs": first["backendRefs"]}] if paths else [])
        with self.assertRaisesRegex(HelmError, "already leads to workers.port"):
            rendered(EVERYTHING | {"program": {"paths": ["/"]}})

    def test_chart_works_with_the_defaults_of_a_release_in_place_of_its_own(self):
        released = released_chart(self.enterContext(tempfile.TemporaryDirectory()))
        (defaults,) = documents(Path(released) / "values.yaml")
        # With --reuse-values at each upgrade, all keys are absent that the chart has gained since the installation.
        del defaults["program"], defaults["httpRoute"], defaults["extraObjects"]
        defaults["workers"]["replicas"] = 3
        for name in ("linkProbe", "disruptionBudget", "spread", "strategy", "trafficDistribution"):
            del defaults["workers"][name]
        chart = shutil.copytree(CHART, Path(self.enterContext(tempfile.TemporaryDirectory())) / "flotilla")
        (chart / "values.yaml").write_text(yaml.safe_dump(defaults))
        for values in (EVERYTHING, printed_values(), {"httpRoute": {"enabled": True, "parentRefs": [{"name": "public"}]}}):
            self.assertEqual(rendered(values, EXISTING, chart=chart), rendered(values, EXISTING))

    def test_only_the_service_for_workers_prefers_the_same_machine_and_only_on_request(self):
        for choice, expected in [("", {}), ("PreferSameNode", {"Service flotilla-gateway": "PreferSameNode"})]:
            objects = rendered({"existingSecret": "mine", "workers": WORKERS | {"trafficDistribution": choice}})
            found = {name: each.get("spec", {}).get("trafficDistribution") for name, each in objects.items()}
            self.assertEqual({name: value for name, value in found.items() if value}, expected)

    def test_values_of_the_guide_work(self):
        objects = self.objects_of_the_guide()
        self.assertLessEqual({"Deployment flotilla-workers", "Ingress flotilla", "PrometheusRule flotilla"}, set(objects))
        check_settings(self, *node(objects, OWN_SECRET))

    def test_values_of_the_guide_have_recovery_only_on_request(self):
        self.assertNotIn("RECOVERY", yaml.safe_dump(rendered(printed_values(), EXISTING)))
        self.assertEqual(node(rendered(recovery_values(), EXISTING), OWN_SECRET)[0]["FLOTILLA_RECOVERY__MAX_AGE"], "2m")

    def test_values_of_the_guide_switch_presence_and_the_webhook_on(self):
        (block,) = re.findall(r"```yaml\n([^`]*presence[^`]*)```", (ROOT / "docs/operations/docker-and-kubernetes.md").read_text())
        environment, arguments = node(rendered(yaml.safe_load(block), EXISTING), OWN_SECRET)
        self.assertEqual(environment["FLOTILLA_PRESENCE__ROOMS"], '["user:*"]')
        self.assertEqual(environment["FLOTILLA_WEBHOOK__SECRETS"], OWN_SECRET["mine"]["webhook-secret"])
        check_settings(self, environment, arguments)

    def test_nodes_sign_with_all_secrets_of_the_webhook_and_the_backend_gets_the_first(self):
        secrets = [f"whsec_{letter * 32}" for letter in "ab"]
        settings = {"presence": {"rooms": ["*"], "notify": "webhook"}, "webhook": {"url": "http://shop", "secrets": secrets}}
        objects = rendered({"settings": settings, "clusterSecret": new_secret()})
        self.assertNotIn("whsec_", yaml.safe_dump([each for each in objects.values() if each["kind"] != "Secret"]))
        self.assertEqual(contents(objects.values())["flotilla-keys"]["webhook-secret"], secrets[0])
        environment, _ = node(objects)
        self.assertEqual(yaml.safe_load(environment["FLOTILLA_WEBHOOK__SECRETS"]), secrets)
        check_settings(self, environment)

    def test_nodes_run_no_application_unasked(self):
        self.assertNotIn("FLOTILLA_APPS", node(rendered({}, EXISTING), OWN_SECRET)[0])

    def test_nodes_accept_addresses_of_both_families(self):
        objects = rendered({"workers": WORKERS, "push": {"enabled": True}, "existingSecret": "mine"})
        for address in ("10.0.0.7", "fd00:10:244::5"):
            check_settings(self, *node(objects, OWN_SECRET, address=address))

    def test_settings_reach_the_node_in_each_form(self):
        settings = {
            "apps": ["push"],
            "engine.max_payload_bytes": 20_000_000,
            "engine.transports": ["websocket"],
            "engine": {"allow_eio3": True, "cors": {"origin": ["https://a.example"], "credentials": True}},
            "log": {"format": "text"},
            "namespaces": {"/v1.0/Chat": {"recovery": {"max_age": "7m"}}},
            "namespaces./news.delivery": "direct",
            "push.keys": [{"key": "k" * 16, "scopes": ["emit"]}],
        }
        objects = rendered({"settings": settings, "existingSecret": "mine"}, "--set=settings.engine.ping_interval=7s")
        environment, arguments = node(objects, OWN_SECRET)
        check_settings(self, environment, arguments)
        shown = subprocess.run([FLOTILLA, "settings", *arguments], env=environment, capture_output=True, text=True, check=True).stdout
        for line in [
            r"max_payload_bytes\W+20000000",
            r"ping_interval\W+7s",
            r"allow_eio3\W+true",
            r"https://a\.example",
            r"format\W+text",
            r"/v1\.0/Chat.*7m",
            r"/news.*direct",
        ]:
            self.assertRegex(shown, line)

    def test_audience_may_be_a_number_that_keeps_its_digits(self):
        for audience, flags, wanted in [
            (2**53 - 1, [], str(2**53 - 1)),
            ([12345678, 1.5, "web"], [], '["12345678","1.5","web"]'),
            ("9" * 21, [], "9" * 21),
            (None, [f"--set=settings.auth.audience={2**62 + 1}"], str(2**62 + 1)),
        ]:
            values = {"existingSecret": "mine", "settings": {"apps": "push", "auth": {"audience": audience}}}
            environment, _ = node(rendered(values, *flags), OWN_SECRET)
            self.assertEqual(environment["FLOTILLA_AUTH__AUDIENCE"], wanted)
            check_settings(self, environment)

    def test_removed_settings_and_values_are_refused_in_each_place(self):
        removed = {"compatibility": "0.1.9", "cluster.relay_timeout": "8s", "cluster.stall_grace": "0s", "cluster.max_feature_level": 10}
        for key, value in removed.items():
            places = [{"settings": {key: value}}, {"args": [f"--set={key}={value}"]}, {"args": ["--set", f"{key}={value}"]}]
            if "." in key:
                places.append({"extraEnv": [{"name": f"FLOTILLA_{key.upper().replace('.', '__')}", "value": str(value)}]})
            for values in places:
                with self.subTest(values), self.assertRaisesRegex(HelmError, f"the setting {key} .*upgrade steps of 0.3.0"):
                    rendered(values, EXISTING)

    def test_compatibility_variable_and_current_values_are_accepted(self):
        values = {
            "extraEnv": [{"name": "FLOTILLA_COMPATIBILITY", "value": "0.1.9"}],
            "settings": {"compatibility": "0.1.9", "cluster": {"stall_grace": "500ms", "max_feature_level": 11}},
        }
        environment, arguments = node(rendered(values, EXISTING, "--set=settings.compatibility=null"), OWN_SECRET)
        self.assertEqual(environment.pop("FLOTILLA_COMPATIBILITY"), "0.1.9")
        check_settings(self, environment, arguments)

    def test_workers_get_standby_emits_only_if_it_is_chosen(self):
        for flags, wanted in (([], []), (["--set=workers.standbyEmits=local"], ["local"])):
            objects = rendered({"workers": WORKERS, "existingSecret": "mine", "settings": {"gateway.placement": "single"}}, *flags)
            variables = pod(objects, "Deployment flotilla-workers")["containers"][0]["env"]
            self.assertEqual([each["value"] for each in variables if each["name"] == "FLOTILLA_STANDBY_EMITS"], wanted)

    def test_secrets_stand_only_in_secrets(self):
        keys = ["cluster.secret", "admin.token", "gateway.keys", "push.keys", "auth.secrets", "session.secrets", "admin_ui.password"]
        secrets = {key: new_secret() for key in keys}
        objects = rendered({"settings": secrets | {"auth.namespaces": "/"}, "workers": WORKERS, "push": {"enabled": True}})
        public = yaml.safe_dump([each for each in objects.values() if each["kind"] != "Secret"])
        environment, _ = node(objects)
        for key, secret in secrets.items():
            self.assertNotIn(secret, public)
            self.assertEqual(environment[f"FLOTILLA_{key.replace('.', '__').upper()}"], secret)
        check_settings(self, environment)

    def test_nodes_get_timers_only_from_the_values_and_accept_a_bare_off(self):
        for setting in ("isolation_timeout", "rebalance_after"):
            # YAML reads a bare `off` as false.
            for value, wanted in [(None, None), ("1m", "1m"), ("off", "off"), (False, "off"), ("", "off")]:
                environment, _ = node(rendered({"settings": {"cluster": {setting: value}}}, EXISTING), OWN_SECRET)
                self.assertEqual(environment.get(f"FLOTILLA_CLUSTER__{setting.upper()}"), wanted)
                check_settings(self, environment)

    def test_template_fails_with_a_command_that_creates_all_missing_secrets(self):
        backend = {"settings": {"apps": "push,admin", "webhook": {"url": "https://shop", "events": ["say"]}}}
        trusting = {"workers": WORKERS, "settings": {"cluster.allow_plain": True}}
        for values in ({}, {"adminToken": new_secret()}, printed_values(), backend, trusting):
            with self.subTest(values):
                with self.assertRaises(HelmError) as refusal:
                    rendered(values)
                message = str(refusal.exception)
                name, content = created_secret(re.search("kubectl .*", message)[0])
                self.assertIn(f"set existingSecret={name}:", message)
                environment, _ = node(rendered(values | {"existingSecret": name}), {name: content})
                self.assertEqual(environment["FLOTILLA_CLUSTER__SECRET"], content["cluster-secret"])
                self.assertIn("FLOTILLA_ADMIN__TOKEN", environment)
                check_settings(self, environment)

    def test_template_needs_no_secret_for_a_trusted_network_or_one_from_elsewhere(self):
        variable = {"name": "FLOTILLA_CLUSTER__SECRET", "value": new_secret()}
        for values in ({"settings": {"cluster": {"allow_plain": True}}}, {"extraEnv": [variable]}):
            objects = rendered(values)
            self.assertEqual(contents(objects.values()), {})
            check_settings(self, *node(objects))
        environment, _ = node(rendered({"settings": {"cluster.secret_file": "/vault/secret"}}))
        self.assertNotIn("FLOTILLA_CLUSTER__SECRET", environment)

    def test_workers_get_a_key_that_the_nodes_accept_and_are_no_nodes(self):
        keys = [f"sha256:{'0' * 64}", "a" * 16, "b" * 16]
        objects = rendered({"workers": WORKERS, "clusterSecret": new_secret(), "settings": {"gateway.keys": keys}})
        (container,) = pod(objects, "Deployment flotilla-workers")["containers"]
        expected = {"FLOTILLA_URL": "ws://flotilla-gateway:6001", "FLOTILLA_KEY": keys[1]}
        self.assertEqual(pod_environment(container, contents(objects.values())), expected)
        self.assertEqual(container["image"], "chat:20261225")
        labels = objects["Deployment flotilla-workers"]["spec"]["template"]["metadata"]["labels"]
        self.assertFalse(objects["Service flotilla"]["spec"]["selector"].items() <= labels.items())

    def test_values_for_pods_reach_nodes_and_workers(self):
        objects = rendered(EVERYTHING)
        for owner in ("StatefulSet flotilla", "Deployment flotilla-workers"):
            spec, metadata = pod(objects, owner), objects[owner]["spec"]["template"]["metadata"]
            (container,) = spec["containers"]
            for name in ("nodeSelector", "tolerations", "affinity", "serviceAccountName", "imagePullSecrets"):
                self.assertEqual(spec[name], EVERYTHING[name])
            lists = {"extraEnv": container["env"], "extraVolumes": spec["volumes"], "extraVolumeMounts": container["volumeMounts"]}
            for name, found in lists.items():
                self.assertIn(POD_VALUES[name][0], found)
            self.assertEqual([metadata["labels"]["team"], metadata["annotations"]["example.com/team"]], ["chat", "chat"])
            self.assertEqual([spec["securityContext"]["runAsUser"], container["securityContext"]["readOnlyRootFilesystem"]], [2000, False])

    def test_only_the_port_for_clients_is_public(self):
        objects = rendered(EVERYTHING)
        (public,) = (each["spec"] for each in objects.values() if each.get("spec", {}).get("type") == "LoadBalancer")
        self.assertEqual(public["ports"], [{"name": "clients", "port": 443, "targetPort": "clients"}])
        paths = objects["Ingress flotilla"]["spec"]["rules"][0]["http"]["paths"]
        services = {each["path"]: each["backend"]["service"]["name"] for each in paths}
        self.assertEqual(services, {"/socket.io": "flotilla", "/": "flotilla-workers"})

    def test_nodes_read_mounted_certificates(self):
        objects = rendered({"tls": {"clients": {"secretName": "a"}, "nodes": {"secretName": "b"}}})
        root = self.enterContext(tempfile.TemporaryDirectory())
        mounts = {mount["name"]: Path(root + mount["mountPath"]) for mount in pod(objects)["containers"][0]["volumeMounts"]}
        request = "openssl req -x509 -newkey ed25519 -nodes".split()
        for volume in pod(objects)["volumes"]:
            directory = mounts[volume["name"]]
            directory.mkdir(parents=True)
            signed = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:flotilla"
            for files in ("-subj /CN=ca -out ca.crt -keyout ca.key", f"-subj /CN=node -out tls.crt -keyout tls.key {signed}"):
                subprocess.run(request + files.split(), cwd=directory, capture_output=True, check=True)
        environment = {name: value.replace("/etc/", f"{root}/etc/") for name, value in node(objects)[0].items()}
        self.assertEqual(len([name for name in environment if "__TLS__" in name]), 5)
        check_settings(self, environment)

    def test_rules_are_those_of_the_alerts_file(self):
        same = (CHART / "alerts.yml").read_text() == (DEPLOY / "alerts.yml").read_text()
        self.assertTrue(same, "run: cp deploy/alerts.yml deploy/helm/flotilla/")
        values = {"existingSecret": "mine", "prometheusRule": {"enabled": True}, "serviceMonitor": {"labels": {"release": "monitoring"}}}
        rule = rendered(values)["PrometheusRule flotilla"]
        # Another release with the same job must not hide one whose pods never start.
        own = (DEPLOY / "alerts.yml").read_text().replace('job="flotilla"', 'job="flotilla",namespace="shop"')
        self.assertEqual(rendered(values, "--namespace=shop")["PrometheusRule flotilla"]["spec"], yaml.safe_load(own))
        self.assertEqual(rule["metadata"]["labels"]["release"], "monitoring")
        renamed = rendered(values, "--set=serviceMonitor.job=chat")["PrometheusRule flotilla"]
        self.assertNotIn('"flotilla"', " ".join(each["expr"] for group in renamed["spec"]["groups"] for each in group["rules"]))

    def test_mistakes_are_refused_with_their_name(self):
        for values, name in [
            ({"replica": 5}, "replica"),
            ({"image": {"tags": "1"}}, "tags"),
            ({"replicas": -1}, "replicas"),
            ({"nameOverride": "Chat"}, "nameOverride"),
            ({"fullnameOverride": "1chat"}, "fullnameOverride"),
            ({"nameOverride": "n" * 44}, "shorter fullnameOverride"),
            ({"workers": {"enabled": True}}, "workers.image.repository"),
            ({"workers": WORKERS, "settings": {"apps": "relay"}}, "settings.apps"),
            ({"workers": WORKERS, "settings": {"gateway.keys": "sha256:00"}, "existingSecret": "", "clusterSecret": "c" * 32}, "FLOTILLA_KEY"),
            ({"workers": WORKERS, "existingSecret": "", "clusterSecret": "c" * 32}, "settings.gateway.keys.*openssl"),
            ({"existingSecret": "", "clusterSecret": "short"}, "32 characters"),
            ({"existingSecret": "", "settings": {"cluster": {"secret": "", "allow_plain": False}}}, "settings.cluster.secret"),
            ({"settings": {"auth": {"audience": 2**53 + 1}}}, "auth.audience.*quotes"),
            ({"settings": {"auth.audience": ["web", 123456789012.123456789012]}}, "auth.audience.*quotes"),
            ({"settings": {"auth.issuer": 10**21 + 1}}, "auth.issuer.*quotes"),
            ({"ingress": {"enabled": True}}, "ingress.host"),
            ({"httpRoute": {"enabled": True}}, "httpRoute.parentRefs"),
            ({"extraObjects": [{"kind": "NetworkPolicy"}]}, "apiVersion"),
            ({"workers": WORKERS | {"linkProbe": {"enabled": True}, "extraEnv": [{"name": "FLOTILLA_READY_FILE"}]}}, "workers.extraEnv"),
            ({"existingSecret": "", "clusterSecret": "c" * 32, "tls": {"nodes": {"secretName": "b"}}}, "clusterSecret"),
        ]:
            with self.subTest(name), self.assertRaisesRegex(HelmError, name):
                rendered({"existingSecret": "mine"} | values)

    def test_overridden_name_acts_as_the_name_of_the_release(self):
        values = EVERYTHING | {"serviceMonitor": {"enabled": True}, "prometheusRule": {"enabled": True}}
        wanted = helm("template", "shop-chat", CHART, values=values)
        for names in ({"nameOverride": "chat"}, {"fullnameOverride": "shop-chat", "nameOverride": "other"}):
            self.assertEqual(helm("template", "shop", CHART, values=values | names), wanted)

    def test_parent_chart_contains_two_clusters_that_select_only_their_own_pods(self):
        chart = parent_chart(self.enterContext(tempfile.TemporaryDirectory()), "chat", "news")
        news = {"fullnameOverride": "news", "existingSecret": "mine"}
        values = {"global": {"region": "north"}, "chat": EVERYTHING | {"nameOverride": "chat"}, "news": news}
        objects = rendered(values, chart=chart)
        self.assertEqual(objects.pop("Service flotilla")["metadata"]["annotations"], {"nodes": "flotilla-chat"})
        alone = rendered(values["chat"]) | rendered(values["news"])
        for name in ("StatefulSet flotilla-chat", "StatefulSet news"):
            del objects[name]["metadata"]["annotations"], alone[name]["metadata"]["annotations"]
        self.assertEqual(objects, alone)
        self.assertNotEqual(*(objects[f"Service {name}-nodes"]["spec"]["selector"] for name in ("flotilla-chat", "news")))

        values["news"]["enabled"] = False
        self.assertEqual([name for name in rendered(values, chart=chart) if "news" in name], [])
        values["news"] = {"replica": 5}
        with self.assertRaisesRegex(HelmError, "replica"):
            rendered(values, chart=chart)

    def test_subchart_keeps_the_names_of_the_last_release(self):
        chart = parent_chart(self.enterContext(tempfile.TemporaryDirectory()), "chat")
        released = released_chart(self.enterContext(tempfile.TemporaryDirectory()))
        self.assertLessEqual(set(rendered(EVERYTHING, chart=released)), set(rendered({"chat": EVERYTHING}, chart=chart)))

    def test_unchanged_values_install_the_pods_of_the_last_release(self):
        chart = released_chart(self.enterContext(tempfile.TemporaryDirectory()))
        for values in ({"clusterSecret": "c" * 32}, EVERYTHING, {"existingSecret": "mine", "workers": WORKERS}):
            values = values | {"image": {"tag": "mine"}}
            # The last release has no preStop hook.
            old, new = rendered(values, chart=chart), rendered(values, "--set=workers.preStopSeconds=0")
            self.assertEqual(set(new), set(old))
            for owner in {"StatefulSet flotilla", "Deployment flotilla-workers"} & set(old):
                self.assertEqual(pod(new, owner), pod(old, owner))

    def test_values_of_the_last_release_give_the_same_settings_and_immutable_fields(self):
        chart = released_chart(self.enterContext(tempfile.TemporaryDirectory()))
        (defaults,) = documents(Path(chart) / "values.yaml")
        immutable = {
            "StatefulSet": ("selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates"),
            "Deployment": ("selector",),
            "Service": ("clusterIP", "selector", "ports"),
        }
        gateway = {"apps": "gateway,admin", "gateway.address": "0.0.0.0:6100", "gateway.keys": ["k" * 16], "admin_ui.password": "p" * 12}
        presence = {"auth": {"audience": ["1", "2"]}, "presence": {"rooms": ["*"]}, "webhook": {"url": "http://shop"}}
        cluster = {"cluster": {"isolation_timeout": "1m", "rebalance_after": "1m"}}
        for values in [
            {"existingSecret": "mine"},
            EVERYTHING,
            {"clusterSecret": "c" * 32, "adminToken": "a" * 16, "storage": {"size": "9Gi", "className": "ssd"}},
            {"existingSecret": "mine", "clusterSecret": "c" * 32, "args": ["--set=namespaces./chat.delivery=direct"]},
            {"settings": gateway | {"cluster.secret": "s" * 32, "node.threads": 2}},
            {"existingSecret": "mine", "settings": {"auth": {"audience": 123456, "issuer": 2**53 - 1}}},
            {"nameOverride": "chat", "fullnameOverride": "flotilla", "existingSecret": "mine", "settings": presence},
            {"existingSecret": "mine", "workers": WORKERS, "settings": cluster},
            {"existingSecret": "mine", "replicas": 5, "voters": 5, "workers": WORKERS, "settings": {"raft.parcel_bytes": 0}},
            {"tls": {"nodes": {"secretName": "nodes"}}, "adminToken": "a" * 16, "serviceMonitor": {"enabled": True}},
        ]:
            # With --reuse-values, the released defaults take the place of the current ones.
            values = defaults | values | {"image": {"tag": LAST_RELEASE}}
            old, new = rendered(values, chart=chart), rendered(values)
            self.assertEqual(node(new, OWN_SECRET), node(old, OWN_SECRET))
            self.assertLessEqual(set(old), set(new))
            for name, before in old.items():
                for field in immutable.get(before["kind"], ()):
                    self.assertEqual(new[name]["spec"].get(field), before["spec"].get(field), f"{name}: {field}")
