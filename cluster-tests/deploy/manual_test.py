"""A node accepts the configuration files that the manual shows."""

import re
import tempfile
import unittest
from pathlib import Path

from deployment import ROOT, check_settings, new_secret


class Samples(unittest.TestCase):
    def test_node_accepts_each_sample(self):
        secret = Path(self.enterContext(tempfile.TemporaryDirectory())) / "secret"
        secret.write_text(new_secret())
        for page in ("reference/configuration.md", "concepts/delivery-guarantees.md"):
            samples = re.findall(r"```toml\n(.*?)```", (ROOT / "docs" / page).read_text(), re.DOTALL)
            self.assertTrue(samples, page)
            for sample in samples:
                with self.subTest(sample), tempfile.NamedTemporaryFile("w", suffix=".toml") as file:
                    file.write(re.sub(r'_file = ".*?"', f'_file = "{secret}"', sample))
                    file.flush()
                    check_settings(self, {}, ["--config", file.name])
