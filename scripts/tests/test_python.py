"""Which Python the scripts run on: scripts/check scripts"""
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from machine import ROOT

VERSION = (ROOT / ".python-version").read_text().strip()
SCRIPTS = ["scripts/backends", "scripts/test", "scripts/tool"]

# A `python3` that claims to be the release before the required one.
OLD_PYTHON = f"""#!/bin/sh
exec '{sys.executable}' -c '
import runpy, sys
major, minor = map(int, "{VERSION}".split("."))
sys.version_info = (major, minor - 1)
sys.argv = [argument for argument in sys.argv[1:] if argument != "-S"]
if sys.argv[0] == "-c":
    exec(sys.argv[1])
else:
    runpy.run_path(sys.argv[0], run_name="__main__")
' "$@"
"""


class OldDefault(unittest.TestCase):
    def setUp(self) -> None:
        self.path = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for real in ("bash", "dirname"):
            (self.path / real).symlink_to(shutil.which(real) or real)
        for name, text in {"python3": OLD_PYTHON, "cargo": "#!/bin/sh\n"}.items():
            (self.path / name).write_text(text)
            (self.path / name).chmod(0o755)

    def help(self, script: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([ROOT / script, "--help"], env={"PATH": str(self.path)}, capture_output=True, text=True, check=False)

    def test_a_script_says_in_one_line_which_version_it_needs(self) -> None:
        for script in SCRIPTS:
            with self.subTest(script):
                result = self.help(script)
                self.assertEqual((result.returncode, result.stdout), (1, ""))
                self.assertRegex(result.stderr, rf"\Athe scripts need Python {VERSION} or newer.*\n\Z")

    def test_a_script_runs_on_a_newer_python_beside_it(self) -> None:
        (self.path / f"python{VERSION}").symlink_to(sys.executable)
        for script in SCRIPTS:
            with self.subTest(script):
                result = self.help(script)
                self.assertEqual((result.returncode, result.stderr), (0, ""))
                self.assertIn("usage:", result.stdout)
