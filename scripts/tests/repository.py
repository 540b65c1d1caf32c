"""A temporary git repository for tests."""

import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path


class Repository:
    """`root` has one empty commit on the branch `main`. `outside` is a directory for everything else. Both are removed after the test."""

    def __init__(self, test: unittest.TestCase) -> None:
        self.outside = Path(tempfile.mkdtemp()).resolve()
        test.addCleanup(shutil.rmtree, self.outside)

        self.root = self.outside / "checkout"
        self.root.mkdir()
        self.git("init", "--initial-branch=main")
        self.commit()

    def git(self, *arguments: str) -> None:
        settings = ["-c", "user.name=test", "-c", "user.email=test@localhost", "-c", "commit.gpgsign=false"]
        subprocess.run(["git", *settings, *arguments], cwd=self.root, capture_output=True, check=True)

    def write(self, name: str, text: str = "") -> Path:
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def commit(self) -> None:
        self.git("add", "--all")
        self.git("commit", "--allow-empty", "--message=change")
