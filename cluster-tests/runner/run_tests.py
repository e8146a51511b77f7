"""Runs the tests in this folder, and counts them for CI."""

import sys
import unittest
from pathlib import Path

if __name__ == "__main__":
    tests = unittest.defaultTestLoader.discover(str(Path(__file__).parent), pattern="*_test.py")
    result = unittest.TextTestRunner(verbosity=2).run(tests)
    failed = len(result.failures) + len(result.errors)
    # In the words of Node.js, which CI counts.
    for word, count in {"tests": result.testsRun, "pass": result.testsRun - failed, "fail": failed}.items():
        print(f"\N{INFORMATION SOURCE} {word} {count}")
    sys.exit(0 if result.wasSuccessful() else 1)
