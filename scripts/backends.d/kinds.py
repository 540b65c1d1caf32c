"""The kinds of backend. A kind defines its servers, their configuration and commands, and the check that they are ready."""

import os
import re
import signal
import socket
import string
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path
from typing import NamedTuple

import clients
import downloads
from processes import BackendError, run_tool

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
LOOPBACK = "127.0.0.1"
# Tests end before an optimising compiler pays, and never cut the power of a shared server. Benchmarks need both the compiler and the disk.
FOR_TESTS = os.environ.get("BACKENDS_FOR_TESTS") == "1"
JAVA_OPTIONS = ["-XX:TieredStopAtLevel=1", "-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote"] if FOR_TESTS else []
CASSANDRA_OPTIONS = ["-Dcassandra.skip_sync=true", "-Dcassandra.test.flush_local_schema_changes=false",
                     "-Dcassandra.unsafesystem=true"] if FOR_TESTS else []


class Node(NamedTuple):
    """One server process."""
    name: str
    listens: list  # of (ip, port); the first is the one that clients use
    stage: int = 0  # stages start in ascending order, each after the nodes of the previous one answer, and stop in reverse


@cache
def docker_answers():
    try:
        return all(subprocess.run(["docker", *command], stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL,
                                  stderr=subprocess.DEVNULL, timeout=20).returncode == 0
                   for command in (["info"], ["compose", "version"]))
    except (OSError, subprocess.TimeoutExpired):
        return False


def render(template, target, **values):
    target.parent.mkdir(parents=True, exist_ok=True)
    target.write_text(string.Template((HERE / template).read_text()).substitute(values))
    return target


class Kind:
    address = ""  # shown to the user
    compose = ("", "")  # the Compose file and its profile
    prefers_native = False  # whether it runs natively even where Docker answers
    deadline = 60  # seconds until it must be ready
    stop_signal = signal.SIGTERM
    nodes: list = []

    def __init__(self, name, home):
        self.name = name
        self.home = home
        self.data = home / "data" / name
        # The value of a setting by which this script and the tests tell the server from others. crates/launcher/src/shared.rs has the same.
        self.mark = f"patterns-{name}"

    def client_addresses(self):
        return [node.listens[0] for node in self.nodes]

    def read_mark(self, address):
        """Returns the setting that holds the mark, by a request that changes nothing. Raises OSError or ValueError."""
        raise NotImplementedError

    def check_mark(self):
        """Raises OSError or ValueError unless all nodes have the mark."""
        for ip, port in self.client_addresses():
            if self.read_mark((ip, port)) != self.mark:
                raise clients.NotReady(f"the server on {ip}:{port} lacks the mark {self.mark}")

    def install(self, say):
        """Downloads missing servers, and checks the required tools. Called before anything is started."""

    def prepare(self):
        """Writes the configuration into a new data directory."""

    def command(self, node):
        """The command that runs `node` in the foreground."""
        raise NotImplementedError

    def answers(self, node):
        """Sends a request to `node`. Raises OSError or ValueError until the node answers it."""

    def form(self, until):
        """Forms a cluster of the running nodes. Called once for new data. `until(f, *args)` repeats a call until it succeeds."""

    def ready(self):
        """Raises OSError or ValueError until all nodes are ready, and have formed the cluster."""
        for node in self.nodes:
            self.answers(node)

    def version(self):
        """Returns the name and version, if possible from the running server."""
        raise NotImplementedError

    def link(self, program, path):
        """Links `path` in the directory `bin`, where tests look for programs to start private servers."""
        link = self.home / "bin" / program
        link.parent.mkdir(parents=True, exist_ok=True)
        # With that directory on PATH, `path` is the link itself.
        if not (link.exists() and link.samefile(path)):
            link.unlink(missing_ok=True)
            link.symlink_to(path)

    def image_version(self):
        """Returns the image whose name begins like that of the kind."""
        product = self.name.partition("-")[0]
        return re.search(rf"image: \S*?({product}\w*:[\w.-]+)", (ROOT / self.compose[0]).read_text())[1] + " (Docker)"


class Redis(Kind):
    # Tests need the program anyway, for servers of their own.
    prefers_native = True

    def __init__(self, name, home, brand, port):
        super().__init__(name, home)
        self.brand = brand
        self.compose = ("docker-compose.redis.yml", "single" if brand == "redis" else brand)
        self.address = f"{LOOPBACK}:{port}"
        self.nodes = [Node(brand, [(LOOPBACK, port)])]

    def install(self, say):
        program = f"{self.brand}-server"
        self.server = [downloads.server_on_path(program, self.brand)]
        if self.server == [None]:
            self.server = [downloads.server_from_conda(self.brand, program, "7.2", self.home / "dist" / self.brand, say)]
        self.link(program, self.server[0])

    def command(self, node):
        # WAITAOF needs the append-only file. Snapshots are off, because their forks would disturb measurements.
        # Without a collation, Redis exits if the environment names a locale that is not installed.
        folder = self.data / node.name
        folder.mkdir(parents=True, exist_ok=True)
        ip, port = node.listens[0]
        return [*self.server, "--bind", ip, "--port", port, "--dir", folder, "--appendonly", "yes", "--save", "", "--locale-collate", "C",
                "--syslog-ident", self.mark]

    def read_mark(self, address):
        with clients.Redis(address) as redis:
            reply = redis("CONFIG", "GET", "syslog-ident")
        return reply[-1] if isinstance(reply, list) and reply else None

    def answers(self, node):
        with clients.Redis(node.listens[0]) as redis:
            self._set_get(redis)

    @staticmethod
    def _set_get(redis):
        redis("PING")
        redis("SET", "backends:ready", "yes", "EX", 10)
        if redis("GET", "backends:ready") != "yes":
            raise clients.NotReady("GET does not return what SET wrote")

    def version(self):
        with clients.Redis(self.nodes[0].listens[0]) as redis:
            server = redis.info("INFO", "server")
        # For compatibility, Valkey reports a Redis version as well.
        return f"Valkey {server['valkey_version']}" if "valkey_version" in server else f"Redis {server['redis_version']}"


class RedisCluster(Redis):
    masters, slots = 10, 16384

    def __init__(self, name, home):
        super().__init__(name, home, "redis", 7000)
        self.compose = ("docker-compose.redis.yml", "cluster")
        ports = range(7000, 7000 + 2 * self.masters)
        self.address = f"{LOOPBACK}:{ports[0]}-{ports[-1]}"
        # The replicas are in a later stage, so that they stop first: a master waits for its replicas when it stops.
        self.nodes = [Node(str(port), [(LOOPBACK, port), (LOOPBACK, port + 10000)], stage=i // self.masters)
                      for i, port in enumerate(ports)]

    def command(self, node):
        # By default, the first synchronisation of a replica is delayed by 5 s. A master that dies before it would not be replaced.
        return [*super().command(node), "--cluster-enabled", "yes", "--cluster-node-timeout", 2000, "--repl-diskless-sync-delay", 0,
                "--cluster-link-sendbuf-limit", "256mb"]

    def answers(self, node):
        with clients.Redis(node.listens[0]) as redis:
            redis("PING")

    def form(self, until):
        masters, replicas = self.nodes[:self.masters], self.nodes[self.masters:]
        for i, node in enumerate(self.nodes):
            with clients.Redis(node.listens[0]) as redis:
                redis("CLUSTER", "SET-CONFIG-EPOCH", i + 1)
                if node in masters:
                    redis("CLUSTER", "ADDSLOTSRANGE", i * self.slots // self.masters, (i + 1) * self.slots // self.masters - 1)
                if i > 0:
                    redis("CLUSTER", "MEET", *self.nodes[0].listens[0])
        for replica, master in zip(replicas, masters):
            with clients.Redis(master.listens[0]) as redis:
                master_id = redis("CLUSTER", "MYID")
            with clients.Redis(replica.listens[0]) as redis:
                until(redis, "CLUSTER", "REPLICATE", master_id)  # fails until the node has learned of the master by gossip
        # The short node timeout speeds up the gossip. If it stayed, an idle cluster would take a tenth of a CPU, and a busy
        # machine could cause a failover.
        until(self._replicas_are_known)
        for node in self.nodes:
            with clients.Redis(node.listens[0]) as redis:
                redis("CONFIG", "SET", "cluster-node-timeout", 15000)

    def _replicas_are_known(self):
        for node in self.nodes:
            with clients.Redis(node.listens[0]) as redis:
                # A range of slots has its bounds, its master and its replicas.
                known = sum(len(slots) - 3 for slots in redis("CLUSTER", "SLOTS"))
            if known != self.masters:
                raise clients.NotReady(f"node {node.name} knows {known} of {self.masters} replicas")

    def ready(self):
        written = 0
        for node in self.nodes:
            with clients.Redis(node.listens[0]) as redis:
                cluster = redis.info("CLUSTER", "INFO")
                if (cluster["cluster_state"], cluster["cluster_known_nodes"]) != ("ok", str(len(self.nodes))):
                    raise clients.NotReady(f"node {node.name}: cluster_state is {cluster['cluster_state']}, "
                                           f"{cluster['cluster_known_nodes']} of {len(self.nodes)} nodes known")
                if redis.info("INFO", "replication").get("master_link_status", "up") != "up":
                    raise clients.NotReady(f"node {node.name}: its link to its master is down")
                try:
                    self._set_get(redis)
                    written += 1
                except clients.NotReady as error:
                    if not str(error).startswith("MOVED"):
                        raise
        if not written:
            raise clients.NotReady("no node took a write")


class Java(Kind):
    java_versions = (25, 99)
    java_link = "java"  # the name by which tests find the Java for their private servers
    deadline = 300
    server = ""  # the directory of pom.xml, pins and templates

    def install(self, say):
        self.java = downloads.java(*self.java_versions, self.home / "dist", say)
        self.link(self.java_link, self.java)
        self.jars = downloads.jars(self.server, self.home / "dist" / self.server, say)

    def jar_version(self, jar):
        found = next((self.home / "dist" / self.server).glob(f"{jar}-[0-9]*.jar"))
        return f"{self.server.capitalize()} {found.stem[len(jar) + 1:]}"


class Kafka(Java):
    server = "kafka"

    def __init__(self, name, home, profile):
        super().__init__(name, home)
        self.compose = ("docker-compose.kafka.yml", profile)
        # The mark is the id of the cluster, which is 16 bytes in Base64.
        if profile == "single":
            self.mark = "c2luZ2xlLWthZmthLW5vZA"
            self.nodes = [Node("single", [(LOOPBACK, 9092), (LOOPBACK, 9093)], stage=1)]
        else:
            self.mark = "a2Fma2EtY2x1c3Rlci0yKw"
            self.nodes = [Node(f"controller-{i}", [(LOOPBACK, 9093 + 100 * i)]) for i in (1, 2)]
            self.nodes += [Node(f"broker-{i}", [(LOOPBACK, 9092 + 100 * (i - 10))], stage=1) for i in (11, 12)]
        # The brokers are in a later stage, so that they stop first: a broker needs a controller for a clean shutdown.
        self.brokers = [node for node in self.nodes if node.stage == 1]
        self.address = ",".join(f"{ip}:{port}" for ip, port in (node.listens[0] for node in self.brokers))

    def install(self, say):
        super().install(say)
        # The brokers that tests start need half the CPU time with an archive of their classes. It is made once, and replaced with the jars.
        self.archive = self.jars / "classes.jsa"
        # Only the Java that made an archive can use it.
        maker, java = self.jars / "classes.maker", str(self.java.resolve())
        if not maker.exists() or maker.read_text() != java:
            self.archive.unlink(missing_ok=True)
            maker.write_text(java)
        self.class_list = self.data / "classes.txt" if FOR_TESTS and len(self.nodes) == 1 and not self.archive.exists() else None

    def _java(self, *arguments):
        log4j = (HERE / "kafka/log4j2.properties").as_uri()
        return [self.java, *JAVA_OPTIONS, "-XX:+UseSerialGC", f"-Dlog4j2.configurationFile={log4j}", "-cp", f"{self.jars}/*", *arguments]

    def _config(self, node):
        return self.data / node.name / "server.properties"

    def prepare(self):
        for node in self.nodes:
            role, _, number = node.name.partition("-")
            # The path is relative, because Kafka reads this file as Latin-1, and splits the value at commas.
            render(f"kafka/{role}.properties", self._config(node), id=number, port=node.listens[0][1], data=f"{node.name}/log")
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda node: run_tool("kafka storage format", self._java(
                "kafka.tools.StorageTool", "format", "-t", self.mark, "-c", self._config(node)), self.data), self.nodes))

    def command(self, node):
        heap = "512m" if node in self.brokers else "192m"
        options = [f"-XX:DumpLoadedClassList={self.class_list}"] if self.class_list else []
        return self._java(*options, f"-Xms{heap}", f"-Xmx{heap}", "-XX:+ExitOnOutOfMemoryError", "kafka.Kafka", self._config(node))

    def form(self, until):
        if self.class_list:
            until(self.ready)
            dump = self._java("-Xshare:dump", f"-XX:SharedClassListFile={self.class_list}", f"-XX:SharedArchiveFile={self.archive}")
            subprocess.run(dump, capture_output=True, check=False)  # brokers also start without the archive

    def client_addresses(self):
        return [node.listens[0] for node in self.brokers]

    def read_mark(self, address):
        return clients.kafka_metadata(address)[0]

    def ready(self):
        wanted = set(self.client_addresses())
        for broker in wanted:
            _, listed = clients.kafka_metadata(broker)
            if listed != wanted:
                raise clients.NotReady(f"broker {broker[1]} lists {sorted(port for _, port in listed)}")

    def version(self):
        return self.jar_version("kafka_2.13")


class Cassandra(Java):
    """The native replacement for ScyllaDB, which no package registry offers. Cassandra supports the same CQL."""
    server = "cassandra"
    # The newest that Cassandra 5.0 supports. It installs a security manager, which Java refuses since version 24.
    java_versions = (17, 17)
    java_link = "cassandra-java"

    def __init__(self, name, home, profile):
        super().__init__(name, home)
        self.compose = ("docker-compose.scylladb.yml", profile)
        # Each node has a stage of its own: the second one can join only while its seed, the first one, is running.
        ips = {"127.0.0.1": 7199} if profile == "single" else {"127.0.0.2": 7200, "127.0.0.3": 7201}
        self.nodes = [Node(ip, [(ip, 9042), (ip, 7500), (LOOPBACK, jmx)], stage) for stage, (ip, jmx) in enumerate(ips.items())]
        self.address = ",".join(f"{ip}:9042" for ip in ips)

    def prepare(self):
        for node in self.nodes:
            render("cassandra/cassandra.yaml", self.data / node.name / "conf/cassandra.yaml", mark=self.mark, ip=node.name,
                   seed=self.nodes[0].name, data=self.data / node.name)

    def command(self, node):
        folder = self.data / node.name
        return [self.java, f"@{HERE / 'cassandra/jvm.options'}", *JAVA_OPTIONS, *CASSANDRA_OPTIONS,
                f"-Dcassandra.jmx.local.port={node.listens[2][1]}",
                f"-Dcassandra.storagedir={folder}", f"-Dcassandra.config={(folder / 'conf/cassandra.yaml').as_uri()}",
                f"-Dlogback.configurationFile={(HERE / 'cassandra/logback.xml').as_uri()}", "-cp", f"{self.jars}/*",
                "org.apache.cassandra.service.CassandraDaemon"]

    def read_mark(self, address):
        [[name]] = clients.cql(address, "SELECT cluster_name FROM system.local")
        return (name or b"").decode()

    def answers(self, node):
        clients.cql(node.listens[0], "SELECT release_version FROM system.local")

    def ready(self):
        super().ready()
        for node in self.nodes:
            peers = clients.cql(node.listens[0], "SELECT rpc_address FROM system.peers")
            seen = {socket.inet_ntoa(ip) for ip, in peers if ip is not None}  # a node that still joins has no address yet
            others = {other.name for other in self.nodes} - {node.name}
            if seen != others:
                raise clients.NotReady(f"node {node.name} sees {sorted(seen)}")
            if others:
                # `system.peers` also lists nodes that are down. This keyspace has two replicas, so a read of ALL needs both nodes.
                clients.cql(node.listens[0], "SELECT session_id FROM system_traces.sessions LIMIT 1", clients.ALL)

    def version(self):
        [[release]] = clients.cql(self.nodes[0].listens[0], "SELECT release_version FROM system.local")
        return f"Cassandra {release.decode()}"


class Postgres(Kind):
    stop_signal = signal.SIGINT  # fast shutdown; after SIGTERM, the server waits until all clients have disconnected

    def __init__(self, name, home):
        super().__init__(name, home)
        self.compose = ("docker-compose.postgres.yml", "single")
        self.address = f"{LOOPBACK}:5432"
        self.nodes = [Node("postgres", [(LOOPBACK, 5432)])]

    def install(self, say):
        if sys.platform != "linux":
            raise BackendError("PostgreSQL runs natively on Linux only")
        self.server = downloads.postgres_on_path() or downloads.server_from_conda(
            "postgresql", "postgres", "15", self.home / "dist/postgresql", say)
        self.link("postgres", self.server)

    def _as_user(self, *command):
        # PostgreSQL refuses to run as root. The capability gives the other user access to directories that only root may enter.
        if os.getuid() != 0:
            return command
        return ["setpriv", "--reuid=nobody", "--regid=65534", "--clear-groups", "--inh-caps=+dac_override", "--ambient-caps=+dac_override",
                *command]

    def prepare(self):
        run_tool("initdb", self._as_user(self.server.parent / "initdb", "--pgdata", self.data / "postgres", "--username=postgres",
                                         "--auth=trust", "--encoding=UTF8", "--locale=C", "--no-sync"))

    def command(self, node):
        ip, port = node.listens[0]
        # Many connections are needed, because several test programs run at once, each with several pools.
        settings = {"listen_addresses": ip, "port": port, "unix_socket_directories": "", "max_connections": 500, "cluster_name": self.mark}
        if FOR_TESTS:
            settings["fsync"] = "off"
        return self._as_user(self.server, "-D", self.data / node.name, *(f"--{name}={value}" for name, value in settings.items()))

    def read_mark(self, address):
        [[name]] = clients.postgres(address, "SHOW cluster_name")
        return name

    def answers(self, node):
        clients.postgres(node.listens[0], "SELECT 1")

    def version(self):
        [[version]] = clients.postgres(self.nodes[0].listens[0], "SHOW server_version")
        return f"PostgreSQL {version.split()[0]}"


def all_kinds(home):
    return {kind.name: kind for kind in (
        Redis("redis", home, "redis", 6379), Redis("valkey", home, "valkey", 6380), RedisCluster("redis-cluster", home),
        Kafka("kafka", home, "single"), Kafka("kafka-cluster", home, "cluster"),
        Cassandra("scylla", home, "single"), Cassandra("scylla-cluster", home, "cluster"), Postgres("postgres", home))}
