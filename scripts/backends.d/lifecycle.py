"""Starts and stops one kind of backend, and reports its state.

Each started process is recorded in `run/KIND.json` at once. Signals are sent only to recorded processes that still are the same ones.
A server that has the mark of its kind but no record, as after `docker compose up`, counts as up, and is never stopped.
"""

import json
import shutil
import sys
import time

from kinds import ROOT, docker_answers
from processes import (BackendError, Interrupted, alive, check_addresses_exist, check_ports_free, interrupted, last_line, rss_mb, run_tool,
                       spawn, stop)


class Record:
    """The record of a started kind.

    `docker`: whether it runs by Docker Compose. `ready`: whether it was ready once, so that its data is complete.
    `servers`: its processes, by the name of the node. `damaged`: the file cannot be read, and is treated as missing.
    """

    def __init__(self, home, kind):
        self.path = home / "run" / f"{kind.name}.json"
        self.exists = self.damaged = self.docker = self.ready = False
        self.servers = {}
        try:
            content = json.loads(self.path.read_text())
        except FileNotFoundError:
            return
        except (OSError, ValueError, RecursionError):
            content = None
        if self._is_record(content):
            self.exists = True
            self.docker, self.ready, self.servers = content["docker"], content["ready"], content["servers"]
        else:
            self.damaged = True

    @staticmethod
    def _is_record(content):
        return (isinstance(content, dict)
                and isinstance(content.get("docker"), bool)
                and isinstance(content.get("ready"), bool)
                and isinstance(content.get("servers"), dict)
                and all(isinstance(server, dict) and type(server.get("pid")) is int
                        and isinstance(server.get("identity", 0), (str, type(None))) for server in content["servers"].values()))

    def save(self):
        self.exists = True
        self.path.parent.mkdir(parents=True, exist_ok=True)
        new = self.path.with_suffix(".new")
        new.write_text(json.dumps({"docker": self.docker, "ready": self.ready, "servers": self.servers}))
        new.replace(self.path)

    def remove(self):
        self.path.unlink(missing_ok=True)


class Lifecycle:
    def __init__(self, kind, home, native):
        self.kind = kind
        self.record = Record(home, kind)
        self.logs = home / "log" / kind.name
        self.native = native
        if not self.record.exists:
            self.record.docker = not (kind.prefers_native and sys.platform == "linux") and self.may_use_docker()

    def may_use_docker(self):
        return not self.native and docker_answers()

    def _is_started_elsewhere(self):
        """Whether servers with the mark run, but not as recorded. A record outlives a restart of the machine."""
        if self.record.exists and (self.record.docker or any(map(alive, self.record.servers.values()))):
            return False
        try:
            check_addresses_exist(self.kind.client_addresses())
            self.kind.check_mark()
        except (BackendError, OSError, ValueError):
            return False
        return True

    def _ready(self):
        # The check for readiness writes to Redis, so the server has to be recognised first.
        self.kind.check_mark()
        self.kind.ready()

    def check(self):
        """Raises what would keep `up` from succeeding, as far as that is known without a download. Returns how the kind would run."""
        if self._is_started_elsewhere():
            return "running"
        if not self.record.docker:
            self._check_system()
        elif not docker_answers():
            raise BackendError("was started by Docker, which does not answer")
        if not self.record.exists:
            self._check_addresses()
        elif self.record.ready and not self._missing():
            self._check_recorded_server()
        return "by Docker" if self.record.docker else "natively"

    @staticmethod
    def _check_system():
        if sys.platform != "linux":
            raise BackendError("runs natively on Linux only, and elsewhere needs Docker with Compose")

    def _check_recorded_server(self):
        try:
            self.kind.check_mark()
        except ValueError as error:
            raise BackendError(f"{error}: scripts/backends down {self.kind.name}, then up") from None
        except OSError:
            pass  # `up` starts it again

    def _check_addresses(self):
        check_addresses_exist(self.kind.client_addresses())
        check_ports_free([node.listens[0] for node in self.kind.nodes])

    def log(self, node):
        return self.logs / f"{node.name}.log"

    def _dead(self):
        """Returns the nodes whose recorded process has ended."""
        return [node for node in self.kind.nodes if node.name in self.record.servers and not alive(self.record.servers[node.name])]

    def _missing(self):
        """Returns the nodes that have to be restarted if the kind was ready before."""
        if self.record.docker:
            return []
        return [node for node in self.kind.nodes if node.name not in self.record.servers] + self._dead()

    def up(self, say, warn):
        """Starts the kind, and waits until it is ready. Returns `already up` or `ready`."""
        if self._is_started_elsewhere():
            self.record.servers = {}
            self.record.remove()
            self._until(self.kind.deadline, self._ready)
            return "already up"
        if self.record.ready and not self._missing():
            try:
                self._until(10, self._ready)
                return "already up"
            except BackendError as error:
                # A node that was still exiting at the first check has ended by now, and is restarted below.
                if not self.record.docker and not self._missing():
                    raise BackendError(f"{error}; if that lasts: scripts/backends down {self.kind.name}, then up") from None
        if not self.record.exists and not self.record.docker and self.may_use_docker():
            try:
                self.kind.install(say)
            except BackendError:
                self.record.docker = True
        if self.record.docker:
            self._up_by_compose(say)
        else:
            self._up_natively(say, warn)
        self.record.ready = True
        self.record.save()
        return "ready"

    def _compose(self, *command):
        file, profile = self.kind.compose
        # Each kind is a separate project. Profiles of the same file would otherwise be stopped together.
        return ["docker", "compose", "-p", f"backends-{self.kind.name}", "-f", ROOT / file, "--profile", profile, *command]

    def _up_by_compose(self, say):
        if not self.record.exists:
            self._check_addresses()
        self.record.save()
        say("compose up")
        run_tool("docker compose up", self._compose("up", "-d", "--wait"))
        self._until(self.kind.deadline, self._ready)

    def _up_natively(self, say, warn):
        self._check_system()
        self.kind.install(say)
        restart = self.record.ready and self.kind.data.is_dir()
        timeout = 10 if self.record.servers else 0  # the kernel may free the ports of ended processes with a delay
        if restart:
            todo = self._missing()
            for node in todo:
                warn(f"{node.name} had died (log: {self.log(node)}), restarting it")
                self.record.servers.pop(node.name, None)
        else:
            todo = self.kind.nodes
            self._discard()
        check_ports_free([address for node in todo for address in node.listens], timeout)
        if not restart:
            self.kind.data.mkdir(parents=True)
            self.record.save()
            self.kind.prepare()
        for stage in sorted({node.stage for node in self.kind.nodes}):
            for node in todo:
                if node.stage == stage:
                    if interrupted.is_set():
                        raise Interrupted
                    self.record.servers[node.name] = spawn(self.kind.command(node), self.log(node), self.kind.data, append=restart)
                    self.record.save()
            for node in self.kind.nodes:
                if node.stage == stage:
                    self._until(self.kind.deadline, self.kind.answers, node)
        if not restart:
            self.kind.form(lambda *call: self._until(self.kind.deadline, *call))
        self._until(self.kind.deadline, self._ready)

    def _until(self, seconds, step, *args):
        end = time.monotonic() + seconds
        while True:
            for node in self._dead():
                raise BackendError(f"{node.name} died: {last_line(self.log(node))} (all of it: {self.log(node)})")
            try:
                return step(*args)
            except (OSError, ValueError) as error:
                if time.monotonic() > end:
                    raise BackendError(f"not ready in {seconds} s: {error} (logs: {self.logs})") from None
            if interrupted.wait(0.1):
                raise Interrupted

    def _discard(self):
        """Stops all recorded processes, the last stage first, and removes the data."""
        for stage in sorted({node.stage for node in self.kind.nodes}, reverse=True):
            stop([self.record.servers[node.name] for node in self.kind.nodes if node.stage == stage and node.name in self.record.servers],
                 self.kind.stop_signal)
        stop(self.record.servers.values(), self.kind.stop_signal)  # nodes that an earlier version of this script started
        self.record.servers = {}
        shutil.rmtree(self.kind.data, ignore_errors=True)

    def down(self):
        """Stops the servers that `up` started, and removes their data but not the logs. Returns what it did."""
        if self.record.docker and self.record.exists:
            run_tool("docker compose down", self._compose("down", "--volumes"))
        running = any(map(alive, self.record.servers.values())) or (self.record.exists and self.record.docker)
        self._discard()
        self.record.remove()
        if running:
            return "stopped"
        return "left running" if self._is_started_elsewhere() else "was not up"

    def status(self):
        """Returns the state, the version or an error, the pids, and the memory in MB."""
        if self._is_started_elsewhere():
            return "up", "started elsewhere, such as by docker compose", [], 0
        if not self.record.exists:
            try:
                check_ports_free([address for node in self.kind.nodes for address in node.listens])
            except BackendError as error:
                return "down", str(error), [], 0
            return "down", "", [], 0
        pids = [server["pid"] for server in self.record.servers.values() if alive(server)]
        memory = sum(map(rss_mb, pids))
        dead = self._missing() if self.record.ready else self._dead()
        if dead:
            return "dead", f"{', '.join(node.name for node in dead)} died, see {self.log(dead[0])}", pids, memory
        try:
            self._ready()
            version = self.kind.image_version() if self.record.docker else self.kind.version()
        except (OSError, ValueError) as error:
            return "not ready", str(error), pids, memory
        # If the record is not marked as ready, `up` was interrupted. The next `up` starts with new data.
        return "up" if self.record.ready else "not ready", version, pids, memory
