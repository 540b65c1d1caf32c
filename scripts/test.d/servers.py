"""Starts each kind of server when the first test needs it, and stops it after the last."""
from __future__ import annotations

import fcntl
import os
import subprocess
import sys

from prerequisites import Setup, succeeds
from programs import ROOT, cancelled


def backends(*arguments: str, quiet: bool = False) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "BACKENDS_FOR_TESTS": "1"}
    return subprocess.run(["scripts/backends", *arguments], cwd=ROOT, env=environment, stdin=subprocess.DEVNULL,
                          stdout=subprocess.DEVNULL if quiet else None, stderr=subprocess.PIPE, text=True, check=False)


def reserve(exclusive: bool) -> None:
    """Locks the servers until this process ends. A run that stops servers needs them for itself."""
    home = ROOT / (os.environ.get("BACKENDS_HOME") or ".backends")
    home.mkdir(parents=True, exist_ok=True)
    lock = os.open(home / "test.lock", os.O_RDWR | os.O_CREAT, 0o666)
    mode = fcntl.LOCK_EX if exclusive else fcntl.LOCK_SH
    try:
        fcntl.flock(lock, mode | fcntl.LOCK_NB)
    except BlockingIOError:
        print("waiting for another scripts/test", file=sys.stderr)
        fcntl.flock(lock, mode)


def fetch(kinds: list[str]) -> dict[str, str]:
    """Downloads the programs of these kinds of server. Returns the error of each kind that cannot run natively."""
    results = {kind: backends("fetch", kind, quiet=True) for kind in kinds if not cancelled.is_set()}
    return {kind: result.stderr.strip().removeprefix("backends: ") for kind, result in results.items() if result.returncode}


class Servers:
    """The servers of one run. Those that ran before it are used, and left running."""

    def __init__(self, kinds: list[str], errors: dict[str, str], setup: Setup) -> None:
        has_docker = bool(errors) and succeeds("docker", "info")
        for kind, error in errors.items():
            tests = f"the tests that start their own {kind}" if has_docker else f"the tests on {kind}"
            setup.skip(f"{tests} ({error})")

        self.required = [kind for kind in kinds if kind not in errors]
        self.available = kinds if has_docker else self.required
        self.running: set[str] = set()
        self.started: set[str] = set()

    def start(self, kinds: list[str]) -> None:
        """Ends the run if a server does not start."""
        wanted = [kind for kind in kinds if kind in self.available and kind not in self.running]
        self.running.update(wanted)
        self.started.update(kind for kind in wanted if backends("status", kind, quiet=True).returncode)

        if wanted and (result := backends("up", *wanted)).returncode:
            sys.exit(result.stderr.strip())

    def stop_all_but(self, kinds: set[str]) -> None:
        unused = self.started - kinds
        if unused:
            backends("down", *sorted(unused), quiet=True)
        self.started -= unused
        self.running -= unused
