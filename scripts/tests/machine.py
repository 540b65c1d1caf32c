"""A simulated machine for the scripts: stand-ins for Docker, cargo and other commands, and one for a Redis server."""

import json
import os
import shutil
import socket
import socketserver
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent.parent
MARK = "patterns-redis"

# The features of three packages.
FEATURES = {
    "backends": {"redis": [], "kafka": [], "kafka-tls": ["kafka"], "scylla": [], "scylla-tls": ["scylla"]},
    "saga": {},
    "shop": {"cql": ["backends/scylla"], "secure": ["backends?/scylla-tls"], "full": ["secure"]},
}
# The same, as `cargo metadata` prints them.
PACKAGES = [{"name": name, "features": features, "manifest_path": str(ROOT / "crates" / name / "Cargo.toml"),
             "targets": [{"kind": ["lib"]}], "dependencies": []} for name, features in FEATURES.items()]

# A test program with one trial, which records the servers that it is told to insist on.
PROGRAM = '''
if [ "$1" = --list ]; then echo "[redis] counts: test"; exit; fi
echo "trial servers=$REQUIRE_SERVERS backends=$REQUIRE_BACKENDS" >>"$WORK/log"
echo "test result: ok. 1 passed; 0 failed; 0 ignored"
'''


class Redis(socketserver.ThreadingTCPServer):
    """Answers what the scripts ask a Redis, and records the names of the commands. Its port is closed until `listen` is called."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), RedisConnection, bind_and_activate=False)
        self.server_bind()
        self.mark = ""
        self.commands: list[str] = []
        self.is_listening = False

    def listen(self, mark: str) -> None:
        self.mark = mark
        self.is_listening = True
        self.server_activate()
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def close(self) -> None:
        if self.is_listening:
            self.shutdown()
        self.server_close()


class RedisConnection(socketserver.StreamRequestHandler):
    server: Redis

    def handle(self) -> None:
        while count := self.rfile.readline():
            # Each word follows a line with its length.
            lines = [self.rfile.readline().decode().strip() for _ in range(2 * int(count[1:]))]
            command = lines[1]
            self.server.commands.append(command)
            replies = {"CONFIG": f"*2\r\n+syslog-ident\r\n+{self.server.mark}", "GET": "+yes", "INFO": "+redis_version:8.8.0"}
            self.wfile.write(f"{replies.get(command, '+OK')}\r\n".encode())


class Machine:
    """`system` is a value of `sys.platform`. Nothing is on the path but the stand-ins, which record their calls in `log`."""

    def __init__(self, system: str, has_docker: bool, is_root: bool = False) -> None:
        self.work = Path(tempfile.mkdtemp())
        self.redis = Redis()
        self.closed = socket.socket()
        self.closed.bind(("127.0.0.1", 0))
        self.variables: dict[str, str] = {}
        # conda-forge has no packages for this processor, so nothing is downloaded.
        self.settings = {"system": system, "processor": "unknown", "user": 0 if is_root else 1000,
                         "redis_port": self.redis.server_address[1], "closed_port": self.closed.getsockname()[1]}

        (self.work / "bin").mkdir()
        (self.work / "log").touch()
        for real in ("env", "nice"):
            (self.work / "bin" / real).symlink_to(shutil.which(real) or real)

        self.install("make")
        self.install("c++")
        self.install("pkg-config")
        self.install_cargo()
        if has_docker:
            self.install("docker")

    def close(self) -> None:
        self.redis.close()
        self.closed.close()
        shutil.rmtree(self.work)

    def install(self, command: str, body: str = "") -> Path:
        path = self.work / "bin" / command
        path.write_text(f'#!/bin/sh\necho "{command} $*" >>"$WORK/log"\n{body}\n')
        path.chmod(0o755)
        return path

    def uninstall(self, command: str) -> None:
        (self.work / "bin" / command).unlink()

    def install_cargo(self, target: str = "target") -> None:
        artifact = {"reason": "compiler-artifact", "profile": {"test": True}, "executable": str(self.install("program", PROGRAM)),
                    "manifest_path": str(ROOT / "crates/saga/Cargo.toml"), "target": {"name": "conformance"}}
        # Cargo leaves this one out if it is asked for integration tests.
        unit_tests = {**artifact, "executable": str(self.install("unit-tests", PROGRAM)), "target": {"name": "saga"}}
        self.install("cargo", f'''
            case "$*" in
                metadata*) echo '{json.dumps({"packages": PACKAGES, "build_directory": str(self.work / target)})}' ;;
                *--no-run*) echo BUILDING >&2; echo '{json.dumps(artifact)}' ;;
            esac
            case "$UNIT_TESTS $*" in
                *--test=*) ;;
                compile*--no-run*) echo '{json.dumps(unit_tests)}' ;;
                fail*--no-run*) echo "error: mismatched types" >&2; exit 101 ;;
            esac''')

    def log(self) -> str:
        return (self.work / "log").read_text()

    def backends(self, *arguments: str) -> tuple[int, str]:
        return self.run("scripts/backends", *arguments)

    def test(self, *arguments: str) -> tuple[int, str]:
        return self.run("scripts/test.d/main.py", *arguments)

    def run(self, *command: str) -> tuple[int, str]:
        """Returns the exit status and both streams of output. Redis begins to listen once Compose has been told to start it."""
        variables = {"PATH": str(self.work / "bin"), "WORK": str(self.work), "BACKENDS_HOME": str(self.work / "home"),
                     "SIMULATED": json.dumps(self.settings), "PYTHONDONTWRITEBYTECODE": "1", **self.variables}
        with subprocess.Popen([sys.executable, "-S", Path(__file__).with_name("simulate.py"), *command], cwd=ROOT, env=variables,
                              stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            while True:
                try:
                    output, _ = process.communicate(timeout=0.02)
                    return process.returncode, output
                except subprocess.TimeoutExpired:
                    if not self.redis.is_listening and "docker-compose.redis.yml --profile single up" in self.log():
                        self.redis.listen(MARK)


def is_linux() -> bool:
    """Linux can be simulated only on Linux, since the scripts then read /proc."""
    return os.path.exists("/proc/net/tcp")
