"""Installs what the tests need, where it can, and records what is left out."""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from programs import ROOT


class Prerequisite(NamedTuple):
    name: str
    needed_by: str
    is_present: Callable[[], bool]
    packages: dict[str, str]  # by package manager


def succeeds(*command: str) -> bool:
    try:
        return subprocess.run(command, cwd=ROOT, stdin=subprocess.DEVNULL, capture_output=True, check=False).returncode == 0
    except OSError:
        return False


def has_browser() -> bool:
    return "CHROMIUM_BIN" in os.environ or any(map(shutil.which, ["chromium", "chromium-browser", "google-chrome"]))


def has_cxx() -> bool:
    """Tries the same compilers as the `configure` of librdkafka."""
    return any(succeeds(*compiler.split(), "--version") for compiler in [os.environ.get("CXX") or "g++", "g++", "clang++", "c++"])


PIP = Prerequisite("pip", "downloads from conda-forge", lambda: succeeds(sys.executable, "-m", "pip", "--version"),
                   {"apt-get": "python3-pip", "dnf": "python3-pip", "brew": "python"})
MAKE = Prerequisite("make", "the tests of Kafka", lambda: succeeds("make", "--version"),
                    {"apt-get": "make", "dnf": "make", "brew": "make"})
CXX = Prerequisite("a C++ compiler", "the tests of Kafka", has_cxx, {"apt-get": "g++", "dnf": "gcc-c++"})
OPENSSL = Prerequisite("OpenSSL with its headers", "the tests of TLS to Kafka and CQL",
                       lambda: succeeds("pkg-config", "--exists", "openssl"),
                       {"apt-get": "pkg-config libssl-dev", "dnf": "pkgconf openssl-devel", "brew": "pkgconf openssl"})
BROWSER = Prerequisite("Chromium", "the tests of pages", has_browser,
                       {"apt-get": "chromium", "dnf": "chromium", "brew": "--cask chromium"})
SQLITE = Prerequisite("sqlite3", "the test of restored links", lambda: succeeds("sqlite3", "--version"),
                      {"apt-get": "sqlite3", "dnf": "sqlite", "brew": "sqlite"})
CURL = Prerequisite("curl", "the test of restored recipients", lambda: succeeds("curl", "--version"),
                    {"apt-get": "curl", "dnf": "curl", "brew": "curl"})


class Setup:
    """`skipped` has a line for each thing that cannot be had, with the remedy."""

    def __init__(self) -> None:
        self.skipped: list[str] = []

    def skip(self, reason: str) -> None:
        if os.environ.get("CI") == "true":
            sys.exit(f"scripts/test: CI skips nothing, but cannot run {reason}")
        print(f"skipping {reason}", flush=True)
        self.skipped.append(reason)

    def provide(self, prerequisite: Prerequisite) -> bool:
        """Installs a missing prerequisite by the system's package manager, if this process may. Returns whether it is there."""
        if prerequisite.is_present():
            return True

        manager = next(filter(shutil.which, prerequisite.packages), "apt-get")
        command = [manager, "install", *prerequisite.packages[manager].split()]
        if os.geteuid() == 0 and manager != "brew":
            print(f"installing {prerequisite.name}: {' '.join(command)}", flush=True)
            if manager == "apt-get":
                succeeds("apt-get", "update")
            succeeds("env", "DEBIAN_FRONTEND=noninteractive", *command, "-y")
            if prerequisite.is_present():
                return True

        sudo = "" if manager == "brew" else "sudo "
        self.skip(f"{prerequisite.needed_by}, since {prerequisite.name} is missing: {sudo}{' '.join(command)}")
        return False

    def unavailable_features(self, build_directory: Path) -> list[str]:
        """Installs what the build needs. Returns a pattern for each group of features that still cannot be compiled."""
        # Only Linux has downloads from conda-forge.
        if sys.platform == "linux":
            self.provide(PIP)
            if not MAKE.is_present():
                add_tool_to_path("make")

        needs = [(MAKE, "kafka"), (CXX, "kafka"), (OPENSSL, "(kafka|scylla)-tls")]
        unavailable = [pattern for needed, pattern in needs if not self.provide(needed)]
        if problem := space_in_path(ROOT, build_directory):
            self.skip(f"the tests of Kafka, since librdkafka does not build {problem}")
            unavailable.append("kafka")
        return unavailable


def space_in_path(checkout: Path, build_directory: Path) -> str | None:
    """Returns the path that keeps librdkafka from building, with the remedy."""
    # Its `configure` runs in the build directory. It splits both the resolved path and the one in its flags into words.
    for path in (build_directory, build_directory.resolve()):
        if len(str(path).split()) > 1:
            return f"in '{path}', which has a space: set CARGO_TARGET_DIR to a path without one"

    # make splits the path of .cargo/librdkafka.mk. It ignores a part that does not exist, but stops at a directory.
    first, *rest = str(checkout).split()
    if rest and Path(first).is_dir():
        return f"from '{checkout}', which make takes for '{first}': move the checkout to a path without a space"
    return None


def add_tool_to_path(tool: str) -> None:
    path = subprocess.run(["scripts/tool", tool, "printenv", "PATH"], cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    if path.returncode == 0:
        os.environ["PATH"] = path.stdout.strip()


def provide_unpacked(setup: Setup, program: str, packages: list[str], needed_by: str) -> None:
    """Puts a program on the path, from the first of Debian's packages that has it. Installing one would start its server."""
    home = ROOT / (os.environ.get("BACKENDS_HOME") or ".backends") / "dist" / program
    os.environ["PATH"] += "".join(f"{os.pathsep}{home / 'usr' / directory}" for directory in ["bin", "sbin"])

    for package in packages:
        if not shutil.which(program) and shutil.which("apt-get"):
            with tempfile.TemporaryDirectory() as downloads:
                subprocess.run(["apt-get", "download", package], cwd=downloads, capture_output=True, check=False)
                for archive in Path(downloads).glob("*.deb"):
                    home.mkdir(parents=True, exist_ok=True)
                    succeeds("dpkg-deb", "--extract", str(archive), str(home))

    if not shutil.which(program):
        setup.skip(f"{needed_by}, since {program} is missing: it comes with the package {packages[-1]}")
