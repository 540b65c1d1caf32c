"""Downloads servers from package registries into `.backends/dist`, once each, and checks them against pinned hashes.

A copy of the pins is stored last in each directory. It marks the directory as complete, and shows whether the pins have changed since.
Packages are installed directly into their final directory, because programs of conda-forge contain its path.
"""

import fcntl
import hashlib
import os
import platform
import re
import shutil
import ssl
import subprocess
import sys
import tempfile
import threading
from contextlib import contextmanager
from pathlib import Path

from processes import BackendError, Interrupted, interrupted, run_tool

HERE = Path(__file__).resolve().parent
# The local Maven repository is not safe for concurrent writers, and one download at a time is fast enough.
_one_at_a_time = threading.RLock()


@contextmanager
def _locked(dist):
    """Keeps other processes from filling the directory `dist`."""
    dist.parent.mkdir(parents=True, exist_ok=True)
    with open(dist.parent / f"{dist.name}.lock", "w") as lock:
        while True:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                if interrupted.wait(0.1):
                    raise Interrupted from None
        yield


def _fetched(dist, pins, fetch, say):
    """Returns the directory `dist`. Calls `fetch(folder)` to fill it, unless it is complete and the text `pins` has not changed."""
    with _one_at_a_time, _locked(dist):
        have = dist / "pins"
        if have.is_file() and have.read_text() == pins:
            return dist
        say("downloading")
        shutil.rmtree(dist, ignore_errors=True)
        dist.mkdir(parents=True)
        fetch(dist)
        have.write_text(pins)
        return dist


def server_on_path(program, brand, minimum=(7, 2)):
    """Returns the path of `redis-server` or `valkey-server` on PATH, or None if it is older than 7.2, which introduced WAITAOF."""
    path = shutil.which(program)
    if path is None:
        return None
    answer = subprocess.run([path, "--version"], capture_output=True, text=True, stdin=subprocess.DEVNULL).stdout
    version = re.match(rf"{brand} server v=(\d+)\.(\d+)", answer, re.IGNORECASE)
    return Path(path) if version and tuple(map(int, version.groups())) >= minimum else None


def postgres_on_path(oldest=15):
    """Returns the path of `postgres` on PATH or from Debian's packages, or None if there is no recent enough version."""
    on_path = [Path(path).resolve() for path in [shutil.which("postgres")] if path]
    for program in on_path + sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"), reverse=True):
        try:
            answer = subprocess.run([program, "--version"], capture_output=True, text=True, stdin=subprocess.DEVNULL).stdout
        except OSError:
            continue
        version = re.search(r"PostgreSQL\) (\d+)", answer)
        if version and int(version[1]) >= oldest and (program.parent / "initdb").exists():
            return program
    return None


def _rattler(dist, wanted, say):
    """Returns the directory of py-rattler, which installs packages from conda-forge."""
    pins = HERE / "rattler.txt"

    def fetch(folder):
        if subprocess.run([sys.executable, "-m", "pip", "--version"], capture_output=True).returncode != 0:
            raise BackendError(f"pip is missing: run {sys.executable} -m ensurepip, or put a {wanted} on PATH")
        run_tool(f"pip install of py-rattler (or put a {wanted} on PATH)", [
            sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--root-user-action=ignore",
            "--no-deps", "--require-hashes", "--only-binary=:all:", "--target", folder, "-r", pins])

    return _fetched(dist, pins.read_text(), fetch, say)


def _conda_platform():
    return {"x86_64": "linux-64", "aarch64": "linux-aarch64"}.get(platform.machine()) if sys.platform == "linux" else None


def _from_conda(specs, pins, dist, wanted, say):
    """Installs packages of conda-forge into `dist`, and returns that directory. `wanted` is what errors advise to put on PATH."""
    def fetch(folder):
        run_tool(f"installation of {dist.name} from conda-forge (or put a {wanted} on PATH)", [
            "env", f"PYTHONPATH={rattler}", sys.executable, HERE / "conda_package.py", _conda_platform(), folder, *specs])
        shutil.rmtree(folder / "cache", ignore_errors=True)

    if _conda_platform() is None:
        raise BackendError(f"no package of {dist.name} for {sys.platform} on {platform.machine()}: put a {wanted} on PATH")
    rattler = _rattler(dist.parent / "rattler", wanted, say)
    return _fetched(dist, pins, fetch, say)


def server_from_conda(name, program, oldest, dist, say):
    """Installs the conda-forge package that `NAME/package.txt` specifies for this platform, and returns the path of its server.

    `oldest` is the minimum version that a server on PATH needs, for error messages.
    """
    pins = (HERE / name / "package.txt").read_text()
    spec = dict(line.split(maxsplit=1) for line in pins.splitlines()).get(_conda_platform())
    return _from_conda([spec], pins, dist, f"{program} >= {oldest}", say) / "bin" / program


def tools():
    """Returns the packages of each tool in `tools.txt`."""
    lines = [line.split() for line in (HERE / "tools.txt").read_text().splitlines() if not line.startswith("#")]
    return {name: specs for name, *specs in lines}


def tool(name, dists, say):
    """Installs a tool of `tools.txt` into a directory below `dists`, and returns that directory."""
    specs = tools()[name]
    return _from_conda(specs, " ".join(specs), dists / name, name, say)


def jars(name, dist, say):
    """Downloads the jars that `NAME/pom.xml` lists and `NAME/sha256sums` pins, and returns their directory."""
    pins = HERE / name / "sha256sums"

    def fetch(folder):
        # Maven writes `target` beside the pom, so a copy is used outside of the checkout.
        with tempfile.TemporaryDirectory() as scratch:
            shutil.copy(HERE / name / "pom.xml", scratch)
            run_tool(f"mvn download of {name}", [*_maven(dist.parent, Path(scratch), say), "-q", "-B", "-f", Path(scratch) / "pom.xml",
                                             "dependency:copy-dependencies", f"-DoutputDirectory={folder}", "-DincludeScope=runtime"])
        pinned = dict(reversed(line.split()) for line in pins.read_text().splitlines())
        found = {jar.name: hashlib.sha256(jar.read_bytes()).hexdigest() for jar in folder.iterdir()}
        if found != pinned:
            wrong = sorted(n for n in found.keys() | pinned.keys() if found.get(n) != pinned.get(n))
            raise BackendError(f"jars differ from {pins}: {', '.join(wrong[:5])}: download again, or update the pins")

    return _fetched(dist, pins.read_text(), fetch, say)


def _maven(dists, scratch, say):
    """Returns the command that runs Maven: that on PATH if it finds a Java, or else that of conda-forge."""
    if shutil.which("mvn") and subprocess.run(["mvn", "--version"], capture_output=True, stdin=subprocess.DEVNULL).returncode == 0:
        return ["mvn"]
    prefix = tool("java-25", dists, say)
    command = ["env", f"JAVA_HOME={prefix / 'lib/jvm'}", prefix / "bin/mvn"]

    # This Java has its own list of authorities, which lacks those of a company's proxy.
    authorities = ssl.get_default_verify_paths().cafile
    if authorities:
        store = scratch / "authorities.jks"
        run_tool("conversion of the system's certificates", [prefix / "bin/java", HERE / "TrustStore.java", authorities, store])
        command.append(f"-Djavax.net.ssl.trustStore={store}")
    return command


def java(oldest, newest, dists, say):
    """Returns the path of a Java with a version from `oldest` to `newest`, from JAVA_HOME, PATH, /usr/lib/jvm or conda-forge.

    `tools.txt` must have the tool `java-OLDEST`.
    """
    homes = [os.environ["JAVA_HOME"]] if os.environ.get("JAVA_HOME") else []
    candidates = [Path(home) / "bin/java" for home in homes]
    candidates += [Path(p) for p in [shutil.which("java")] if p] + sorted(Path("/usr/lib/jvm").glob("*/bin/java"))
    for candidate in candidates:
        try:
            answer = subprocess.run([candidate, "-version"], capture_output=True, text=True, stdin=subprocess.DEVNULL).stderr
        except OSError:
            continue
        version = re.search(r'version "(\d+)', answer)
        if version and oldest <= int(version[1]) <= newest:
            return candidate
    return tool(f"java-{oldest}", dists, say) / "lib/jvm/bin/java"
