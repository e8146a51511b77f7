"""Tests which advisories of npm fail deploy/audit.py. A script takes the place of npm."""

import json
import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CAUSE = {"name": "old", "range": "*", "url": "https://example.com/1", "title": "A bug", "severity": "low"}
REPORT = {"vulnerabilities": {"old": {"via": [CAUSE], "nodes": ["node_modules/old"]}}}


class Audit(unittest.TestCase):
    def test_only_shipped_packages_fail_but_all_are_printed(self) -> None:
        cases = [("cluster-tests/js", False, 0), ("workers", True, 0), ("workers", False, 1), ("node/web", True, 1)]
        for folder, is_dev, status in cases:
            root = Path(self.enterContext(tempfile.TemporaryDirectory()))
            for name in (folder, "deploy", "bin"):
                (root / name).mkdir(parents=True)
            shutil.copy(ROOT / "deploy/audit.py", root / "deploy")
            lock = {"packages": {"node_modules/old": {"dev": is_dev}}}
            (root / folder / "package-lock.json").write_text(json.dumps(lock))
            for name, output in {"npm": json.dumps(REPORT), "git": f"{folder}/package-lock.json"}.items():
                (root / "bin" / name).write_text(f"#!/bin/sh\necho '{output}'\n")
                (root / "bin" / name).chmod(0o755)
            variables = os.environ | {"PATH": f"{root}/bin:{os.environ['PATH']}"}
            done = subprocess.run([root / "deploy/audit.py", "npm"], env=variables, capture_output=True, text=True)
            self.assertIn("old *: https://example.com/1 A bug", done.stdout, done.stderr)
            self.assertEqual((done.returncode, "only in tests" in done.stdout), (status, status == 0), folder)
