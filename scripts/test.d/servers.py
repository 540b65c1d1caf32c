"""Starts each kind of server when the first test needs it, and stops it after the last."""

import fcntl
import os
import subprocess
import sys

from prerequisites import Setup, succeeds
from programs import ROOT, cancelled

BACKENDS = [sys.executable, "-S", "scripts/backends"]


def backends(*arguments: str, quiet: bool = False) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "BACKENDS_FOR_TESTS": "1"}
    return subprocess.run([*BACKENDS, *arguments], cwd=ROOT, env=environment, stdin=subprocess.DEVNULL,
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


def runnable(kinds: list[str], setup: Setup) -> list[str]:
    """Returns the kinds that run already, or may be started on this machine. Skips the others."""
    result = backends("check", *kinds, quiet=True)

    obstacles: dict[str, str] = {}
    for line in result.stderr.splitlines():
        names, _, reason = line.removeprefix("backends: ").partition(": ")
        obstacles.update((name, reason) for name in names.split(", "))

    # With success, the lines are warnings.
    skipped = [kind for kind in kinds if result.returncode and kind in obstacles]
    if result.returncode and not skipped:
        sys.exit(result.stderr.strip())
    for kind in skipped:
        setup.skip(f"the tests on {kind} ({obstacles[kind]})")
    return [kind for kind in kinds if kind not in skipped]


def is_up(kind: str) -> bool:
    return backends("status", kind, quiet=True).returncode == 0


def choose_runtime(compose: bool) -> None:
    """Tells scripts/backends whether it may use Docker. Left to itself, it would whenever Docker answers."""
    if compose:
        os.environ["BACKENDS_NATIVE"] = "0"
        if not has_docker():
            sys.exit("scripts/test: --compose needs Docker with Compose, but `docker info` or `docker compose version` fails")
    elif sys.platform == "linux":
        os.environ["BACKENDS_NATIVE"] = "1"


def has_docker() -> bool:
    is_native = os.environ.get("BACKENDS_NATIVE", "0") not in ("", "0")
    return not is_native and succeeds("docker", "info") and succeeds("docker", "compose", "version")


def fetch(kinds: list[str]) -> dict[str, str]:
    """Downloads the programs of these kinds of server. Returns the error of each kind that cannot run natively."""
    results = {kind: backends("fetch", kind, quiet=True) for kind in kinds if not cancelled.is_set()}
    return {kind: result.stderr.strip().removeprefix(f"backends: {kind}: ") for kind, result in results.items() if result.returncode}


class Servers:
    """The servers of one run. Those that ran before it are used, and left running.

    `available` are the kinds that have a shared server. `required` are those of them whose programs are there as well, for the tests
    that start servers of their own.
    """

    def __init__(self, kinds: list[str], errors: dict[str, str], setup: Setup) -> None:
        """`errors` are those of `fetch`."""
        by_docker = bool(errors) and has_docker()
        self.required = [kind for kind in kinds if kind not in errors]
        self.available = [kind for kind in kinds if kind not in errors or by_docker or is_up(kind)]

        for kind, error in errors.items():
            tests = f"the tests that start their own {kind}" if kind in self.available else f"the tests on {kind}"
            setup.skip(f"{tests} ({error})")

        self.running: set[str] = set()
        self.started: set[str] = set()

    def start(self, kinds: list[str]) -> None:
        """Ends the run if a server does not start."""
        wanted = [kind for kind in kinds if kind in self.available and kind not in self.running]
        self.running.update(wanted)
        self.started.update(kind for kind in wanted if not is_up(kind))

        if wanted and (result := backends("up", *wanted)).returncode:
            sys.exit(result.stderr.strip())

    def stop_all_but(self, kinds: set[str]) -> None:
        unused = self.started - kinds
        if unused:
            backends("down", *sorted(unused), quiet=True)
        self.started -= unused
        self.running -= unused
