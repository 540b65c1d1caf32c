"""Replicated servers, with the settings that docs/durability.md names."""

import random
import shutil
import signal
from abc import ABC, abstractmethod
from functools import partial
from pathlib import Path

from network import Network, run, wait_until

REDIS_PORT, SENTINEL_PORT = 6379, 26379
SLOTS = 16_384


class Deployment(ABC):
    """Servers that run. A partition cuts `minority`, which has a primary, off from the other hosts."""

    url: str
    minority: list[str]
    # For how many seconds after the cut the former primary may acknowledge writes, which are lost. `None` if no write may be lost.
    loss_window: float | None
    # Whether a client that reaches both primaries can tell which one counts.
    names_its_primary: bool

    @abstractmethod
    def fail_over(self) -> None:
        """Returns when the majority has a primary that takes writes."""

    def fence(self) -> None:
        """Keeps clients from the former primary, if the servers do not do so themselves."""


class RedisDeployment(Deployment):
    # The servers notice the cut after 2 s. They check once a second, and the last sign of life may be a second old.
    loss_window = 5.0
    names_its_primary = True

    def __init__(self, network: Network, programs: Path) -> None:
        self.network = network
        self.program = (programs / "redis-server").resolve()

    def start(self, host: str, *options: str) -> None:
        self.network.add_host(host)
        directory = self.network.directory / host
        directory.mkdir()

        common = ["--protected-mode", "no", "--save", "", "--repl-diskless-sync-delay", "0", "--dir", str(directory)]
        self.network.start(host, host, self.program, *common, *options)
        wait_until(f"{host} responds", lambda: self.call(host, "ping") == "PONG")

    def call(self, host: str, *command: str, port: int = REDIS_PORT) -> str:
        return run(self.program.with_name("redis-cli"), "-h", self.network.addresses[host], "-p", str(port), *command)

    def wait_for(self, host: str, text: str, *command: str, port: int = REDIS_PORT) -> None:
        wait_until(f"{host} reports {text}", lambda: text in self.call(host, *command, port=port))


class Sentinel(RedisDeployment):
    """A master and two replicas, each with a sentinel. The master's sentinel is cut off with it."""

    def __init__(self, network: Network, programs: Path, chance: random.Random) -> None:
        super().__init__(network, programs)
        hosts = ["redis0", "redis1", "redis2"]
        self.minority = hosts[:1]
        self.replicas = hosts[1:]

        settings = ["--min-replicas-to-write", "1", "--min-replicas-max-lag", "2"]
        self.start(hosts[0], *settings)
        master = network.addresses[hosts[0]]
        for host in self.replicas:
            self.start(host, *settings, "--replicaof", master, str(REDIS_PORT))
            self.wait_for(host, "master_link_status:up", "info", "replication")

        for host in hosts:
            file = network.directory / host / "sentinel.conf"
            file.write_text(
                f"protected-mode no\nsentinel monitor main {master} {REDIS_PORT} 2\n"
                "sentinel down-after-milliseconds main 2000\nsentinel failover-timeout main 5000\n"
            )
            network.start(host, f"{host}-sentinel", self.program, file, "--sentinel")
        for host in hosts:
            self.wait_for(host, "slaves=2,sentinels=3", "info", "sentinel", port=SENTINEL_PORT)

        # The first sentinel of the URL may be the one that is left with the former master.
        addresses = [f"{network.addresses[host]}:{SENTINEL_PORT}" for host in chance.sample(hosts, len(hosts))]
        self.url = f"redis-sentinel://{','.join(addresses)}/main"

    def fail_over(self) -> None:
        wait_until("a replica is promoted", lambda: any(map(self.takes_writes, self.replicas)))

    def takes_writes(self, host: str) -> bool:
        info = self.call(host, "info", "replication")
        return "role:master" in info and "min_slaves_good_slaves:0" not in info


class Cluster(RedisDeployment):
    """Three masters with a replica each. One master is cut off."""

    def __init__(self, network: Network, programs: Path, chance: random.Random) -> None:
        super().__init__(network, programs)
        masters = [f"master{number}" for number in range(3)]
        replicas = [f"replica{number}" for number in range(3)]
        hosts = masters + replicas
        for host in hosts:
            self.start(host, "--cluster-enabled", "yes", "--cluster-node-timeout", "2000")

        for number, host in enumerate(masters):
            self.call(host, "cluster", "addslotsrange", str(SLOTS * number // 3), str(SLOTS * (number + 1) // 3 - 1))
            self.call(host, "cluster", "set-config-epoch", str(number + 1))
        for host in hosts[1:]:
            self.call(host, "cluster", "meet", network.addresses[hosts[0]], str(REDIS_PORT))

        for master, replica in zip(masters, replicas, strict=True):
            self.wait_for(replica, "OK", "cluster", "replicate", self.call(master, "cluster", "myid"))
            self.wait_for(replica, "master_link_status:up", "info", "replication")
        for host in hosts:
            wait_until(f"{host} knows all replicas", partial(self.is_complete, host))

        shard = chance.randrange(3)
        self.minority = [masters[shard]]
        self.successor = replicas[shard]
        self.majority = [host for host in hosts if host not in self.minority]
        self.url = "redis-cluster://" + ",".join(f"{network.addresses[host]}:{REDIS_PORT}" for host in chance.sample(hosts, 3))

    def is_complete(self, host: str) -> bool:
        return self.call(host, "cluster", "nodes").count("slave") == 3 and "cluster_state:ok" in self.call(host, "cluster", "info")

    def fail_over(self) -> None:
        self.wait_for(self.successor, "role:master", "info", "replication")
        for host in self.majority:
            self.wait_for(host, "cluster_state:ok", "cluster", "info")


class Postgres(Deployment):
    """A primary with a synchronous standby. This class does the work of a failover manager."""

    loss_window = None
    names_its_primary = False
    # PostgreSQL refuses to run as root. The capability lets this user reach programs in the directories of root.
    AS_NOBODY = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "--inh-caps=+dac_override", "--ambient-caps=+dac_override")

    def __init__(self, network: Network, programs: Path, chance: random.Random) -> None:
        self.network = network
        self.programs = (programs / "postgres").resolve().parent
        self.minority = ["primary"]
        addresses = [network.add_host("primary"), network.add_host("standby")]

        data = self.make_directory("primary")
        run(*self.AS_NOBODY, self.programs / "initdb", "--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8", data)
        (data / "pg_hba.conf").write_text("host all all 198.18.0.0/16 trust\nhost replication all 198.18.0.0/16 trust\n")
        self.primary = network.start("primary", "primary", *self.server(data), "--synchronous_standby_names=*")
        wait_until("the primary responds", lambda: self.query("primary", "SELECT 1") == "1")

        data = self.make_directory("standby")
        source = f"--dbname=postgres://postgres@{addresses[0]}"
        run(*self.AS_NOBODY, self.programs / "pg_basebackup", "--no-sync", "--checkpoint=fast", "--write-recovery-conf", source, "-D", data)
        network.start("standby", "standby", *self.server(data))
        wait_until("the standby is synchronous", lambda: self.query("primary", "SELECT sync_state FROM pg_stat_replication") == "sync")

        self.url = f"postgres://postgres@{','.join(chance.sample(addresses, 2))}/postgres?target_session_attrs=read-write"

    def make_directory(self, host: str) -> Path:
        directory = self.network.directory / host
        directory.mkdir(mode=0o700)
        shutil.chown(directory, 65534, 65534)
        return directory

    def server(self, data: Path) -> list[str | Path]:
        settings = ["--listen_addresses=*", "--unix_socket_directories=", "--dynamic_shared_memory_type=mmap", "--fsync=off"]
        return [*self.AS_NOBODY, self.programs / "postgres", "-D", data, *settings]

    def query(self, host: str, sql: str) -> str:
        url = f"postgres://postgres@{self.network.addresses[host]}"
        return run(self.programs / "psql", "--no-psqlrc", "--no-align", "--tuples-only", url, f"--command={sql}")

    def fail_over(self) -> None:
        self.query("standby", "SELECT pg_promote()")

    def fence(self) -> None:
        # An immediate shutdown.
        self.primary.send_signal(signal.SIGQUIT)
        self.primary.wait()
