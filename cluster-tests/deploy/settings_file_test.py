"""The chart gives the nodes the settings that a node would read from the project's settings.toml."""

import re
import subprocess
import tempfile
import unittest
from pathlib import Path
from typing import Any

from chart_test import EXISTING, OWN_SECRET, WORKERS, node
from deployment import CHART, FLOTILLA, SETTINGS, HelmError, check_settings, new_secret, rendered

# Blocks were pasted at the end of this file, so it repeats tables and has whole keys inside other tables.
PASTED = """\ufeff# The settings of the shop
drain_delay = "9s"

[engine]
max_payload_bytes = 20_000_000
allow_eio3 = True
transports = [
  "websocket",  # no polling
]

[engine.cors]
origin = ["https://a.example"]
credentials = true

[recovery]
max_age = "2m"
engine.path = "/chat"
socketio.parser = "msgpack"

[namespaces."/v1.0/Chat"]
recovery.max_age = "7m"

[namespaces."/news"]
delivery = "direct"

[engine]
ping_interval = "7s"
allow_upgrades = false

[log]
format = "text"

[recovery]
max_age = "3m"
"""


def listed(arguments: list[str], environment: dict[str, str]) -> list[str]:
    """The lines of `flotilla settings`, without the source of each value."""
    shown = subprocess.run([FLOTILLA, "settings", *arguments], env=environment, capture_output=True, check=True)
    return [re.sub(r"\s+#.*", "", line) for line in shown.stdout.decode().splitlines()]


class SettingsFile(unittest.TestCase):
    def setUp(self) -> None:
        self.file = Path(self.enterContext(tempfile.TemporaryDirectory())) / "settings.toml"

    def rendered(self, text: str, values: dict[str, Any] | None = None) -> Any:
        self.file.write_bytes(text.encode())
        return rendered(values or {}, EXISTING, f"--set-file=settingsFile={self.file}")

    def test_chart_reads_the_file_as_a_node_does(self) -> None:
        without_defaults = {"settings": {"drain_delay": None, "log.format": None}}
        own, _ = node(rendered(without_defaults, EXISTING), OWN_SECRET)
        for text in (PASTED, PASTED.replace("\n", "\r\n"), "[recovery]\n", "recovery = true", "# Nothing yet\n"):
            with self.subTest(text):
                environment, arguments = node(self.rendered(text, without_defaults), OWN_SECRET)
                self.assertEqual(listed(arguments, environment), listed(["--config", str(self.file)], own))

    def test_chart_knows_every_section_that_can_begin_a_whole_key(self) -> None:
        known = re.findall(r'\$sections := "(.*)"', (CHART / "templates/_settings-file.tpl").read_text())[0]
        self.assertEqual(known.split("|"), sorted({key.partition(".")[0] for key in SETTINGS if "." in key}))

    def test_values_override_the_file_but_the_defaults_of_the_chart_do_not(self) -> None:
        settings = {"engine": {"ping_interval": "8s"}, "recovery": False}
        environment, arguments = node(self.rendered(PASTED, {"settings": settings}), OWN_SECRET)
        names = ("ENGINE__PING_INTERVAL", "RECOVERY__MAX_AGE", "DRAIN_DELAY", "LOG__FORMAT")
        self.assertEqual([environment.get(f"FLOTILLA_{name}") for name in names], ["8s", None, "9s", "text"])
        self.assertIn("recovery = false", listed(arguments, environment))
        check_settings(self, environment, arguments)

    def test_addresses_of_a_developer_do_not_reach_the_pods(self) -> None:
        text = 'data_dir = "data"\nnode.name = "mine"\nlisten.address = "127.0.0.1:9000"\ngateway.address = "9001"\n'
        self.assertEqual(self.rendered(text, {"workers": WORKERS}), rendered({"workers": WORKERS}, EXISTING))

    def test_file_selects_the_path_of_the_ingress_and_the_secrets(self) -> None:
        key = new_secret()
        text = f'engine.path = "/chat"\n[auth]\nnamespaces = ["*"]\n[gateway]\nkeys = ["{key}"]\n'
        objects = self.rendered(text, {"workers": WORKERS, "ingress": {"enabled": True, "host": "shop.example.com"}})
        self.assertEqual(objects["Ingress flotilla"]["spec"]["rules"][0]["http"]["paths"][0]["path"], "/chat")
        self.assertNotIn(key, str(objects["StatefulSet flotilla"]))
        environment, arguments = node(objects, OWN_SECRET)
        self.assertIn(key, environment["FLOTILLA_GATEWAY__KEYS"])
        self.assertEqual(environment["FLOTILLA_AUTH__SECRETS"], OWN_SECRET["mine"]["auth-secret"])
        check_settings(self, environment, arguments)

    def test_mistakes_are_refused_before_a_rollout(self) -> None:
        for text, message in [
            ('[engine]\npath = "/a"\n[log]\nformat = text\n[gateway]\n', "settingsFile: .*line 4"),
            ('compatibility = "0.1.9"', "compatibility was removed"),
            ("flotilla/settings.toml", "--set-file settingsFile=flotilla/settings.toml"),
        ]:
            with self.subTest(text), self.assertRaisesRegex(HelmError, message):
                self.rendered(text)
