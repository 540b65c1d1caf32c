"""Hosts in network namespaces, and a router between them that can drop their packets.

The calling process is the router. It has to run in namespaces of its own for the network, for mounts and for processes: then the hosts
cannot reach the machine, and they end with it.
"""

import itertools
import subprocess
import time
from collections.abc import Callable, Iterable
from pathlib import Path


class Failure(Exception):
    """The test cannot go on."""


class Network:
    """Each host has one link, to the router. The router reaches all of them, also during a partition."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.addresses: dict[str, str] = {}
        self.rules: list[list[str]] = []

        # `ip` keeps the names of namespaces below /run.
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        run("ip", "link", "set", "lo", "up")
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")

    def add_host(self, host: str) -> str:
        """Returns the address of the new host, which is from the range for benchmarks."""
        subnet = f"198.18.{len(self.addresses)}"
        self.addresses[host] = f"{subnet}.2"

        run("ip", "netns", "add", host)
        run("ip", "link", "add", "name", host, "type", "veth", "peer", "name", "uplink", "netns", host)
        run("ip", "address", "add", f"{subnet}.1/24", "dev", host)
        run("ip", "link", "set", "dev", host, "up")

        run("ip", "-n", host, "address", "add", f"{subnet}.2/24", "dev", "uplink")
        run("ip", "-n", host, "link", "set", "lo", "up")
        run("ip", "-n", host, "link", "set", "uplink", "up")
        run("ip", "-n", host, "route", "add", "default", "via", f"{subnet}.1")
        return self.addresses[host]

    def start(self, host: str, name: str, *command: str | Path) -> subprocess.Popen[bytes]:
        """Starts a program on a host. It writes to the files `name`.out and `name`.err."""
        with (self.directory / f"{name}.out").open("w") as out, (self.directory / f"{name}.err").open("w") as err:
            return subprocess.Popen(["ip", "netns", "exec", host, *command], stdin=subprocess.PIPE, stdout=out, stderr=err, cwd="/")

    def cut(self, side: Iterable[str], other_side: Iterable[str]) -> None:
        """Drops all packets between the two sides, without a reset and without an ICMP message."""
        for pair in itertools.product(side, other_side):
            for source, target in itertools.permutations(pair):
                self.rules.append(["from", self.addresses[source], "to", self.addresses[target], "blackhole"])
        self.change_rules("add")

    def heal(self) -> None:
        self.change_rules("delete")
        self.rules.clear()

    def change_rules(self, verb: str) -> None:
        run("ip", "-batch", "-", text="".join(f"rule {verb} {' '.join(rule)}\n" for rule in self.rules))


def run(*command: str | Path, text: str = "") -> str:
    """Runs a program with `text` as its input, and returns its output."""
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=120, check=False, cwd="/")
    if done.returncode != 0:
        raise Failure(f"{' '.join(map(str, command))}: {done.stderr.strip()}")
    return done.stdout.strip()


def holds_within(seconds: float, condition: Callable[[], bool]) -> bool:
    """Polls `condition`. A program that fails in it counts as `False`: its server may be starting."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        try:
            if condition():
                return True
        except Failure:
            pass
        time.sleep(0.2)
    return False


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    if not holds_within(90, condition):
        raise Failure(f"not within 90 s: {what}")
