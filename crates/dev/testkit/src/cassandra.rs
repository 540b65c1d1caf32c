//! Starts Cassandra nodes that belong to one test, from the jars that `scripts/backends` downloaded. A start
//! takes half a minute of CPU time, so one test should check all that needs such a node.

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    time::Duration,
};

use launcher::{Port, Server, backends_home, poll};

/// The port for other nodes is this far below that for clients, which is reserved.
const STORAGE_PORT_OFFSET: u16 = 10_000;

/// How long a node of a cluster may take to start, while the others compete with it for the CPUs.
const START_TIMEOUT: Duration = Duration::from_secs(400);

/// The options without which Cassandra does not run on this version of Java.
const JVM_OPTIONS: &str = include_str!("../../../../scripts/backends.d/cassandra/jvm.options");

/// These save time, at the expense of what no test needs: durability, and passwords that are hard to guess.
const QUICK_START: [&str; 6] = [
    "-XX:TieredStopAtLevel=1",
    "-Dcassandra.skip_sync=true",
    "-Dcassandra.unsafesystem=true",
    "-Dcassandra.test.flush_local_schema_changes=false",
    "-Dcassandra.superuser_setup_delay_ms=0",
    "-Dcassandra.auth_bcrypt_gensalt_log2_rounds=4",
];

const LOGBACK: &str = r#"<configuration>
  <appender name="OUT" class="ch.qos.logback.core.ConsoleAppender">
    <encoder><pattern>%-5level %logger{0}: %msg%n</pattern></encoder>
  </appender>
  <root level="WARN"><appender-ref ref="OUT"/></root>
</configuration>"#;

/// A cluster of one Cassandra node that belongs to one test.
#[derive(Debug)]
pub struct CassandraServer(Server);

impl CassandraServer {
    /// The directory with the jars of Cassandra that `scripts/backends` downloaded.
    ///
    /// # Errors
    ///
    /// Returns the reason and the remedy in one line if there is none, in the form that
    /// [`Setup::at`](crate::Setup::at) accepts.
    pub fn find() -> Result<String, String> {
        let jars = backends_home().join("dist/cassandra");
        if !jars.is_dir() {
            return Err("no Cassandra: scripts/backends up scylla".to_owned());
        }
        Ok(jars.to_string_lossy().into_owned())
    }

    /// Starts a node. `settings` has further lines of `cassandra.yaml`. If the node wants logins, it creates
    /// the user `cassandra`, with that password, soon after this call.
    ///
    /// # Errors
    ///
    /// The errors of [`Server::start`].
    pub fn start(jars: &str, settings: &str) -> io::Result<Self> {
        let arguments =
            |port, data: &Path| configure(jars, (Ipv4Addr::LOCALHOST, port).into(), data, settings);

        // A node opens its port last. A request would depend on whether it wants TLS.
        Server::start(java(), arguments, |addr| TcpStream::connect(addr).map(drop)).map(Self)
    }

    /// The address for clients.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.0.addr()
    }
}

/// A cluster of three Cassandra nodes that belongs to one test. Nodes 0 to 2 listen on 127.0.0.1 to 127.0.0.3,
/// because the driver expects the same port on all of them.
#[derive(Debug)]
pub struct CassandraCluster {
    nodes: Vec<(Server, SocketAddr)>,
    _port: Port,
}

impl CassandraCluster {
    /// Starts the nodes from the jars of [`CassandraServer::find`]. They may not know each other yet when
    /// this returns.
    ///
    /// # Errors
    ///
    /// Returns an error if a node does not start.
    pub fn start(jars: &str) -> io::Result<Self> {
        let port = Port::lock()?;
        let number = port.number();
        let mut cluster = Self {
            nodes: Vec::new(),
            _port: port,
        };

        for (host, token) in [(1, i64::MIN / 3 * 2), (2, 0), (3, i64::MAX / 3 * 2)] {
            let addr = SocketAddr::from(([127, 0, 0, host], number));
            let settings =
                format!("initial_token: {token}\nauto_bootstrap: false\ncas_contention_timeout: 30s\n");
            let arguments = |_, data: &Path| configure(jars, addr, data, &settings);
            let server = Server::start(java(), arguments, |_| Ok(()))?;
            cluster.nodes.push((server, addr));

            // Node 0 is the seed. If it stalls before it has joined the ring, the others drop it for good.
            cluster.wait_for(&[0])?;
        }

        cluster.wait_for(&[1, 2])?;
        Ok(cluster)
    }

    /// The URL of node 0, without a keyspace.
    #[must_use]
    pub fn url(&self) -> String {
        format!("scylla://{}", self.nodes[0].1)
    }

    /// Shuts a node down gracefully. Its data remains.
    ///
    /// # Errors
    ///
    /// The errors of [`Server::terminate`].
    pub fn stop(&mut self, node: usize) -> io::Result<()> {
        self.nodes[node].0.terminate()
    }

    /// Starts stopped nodes again, all at once.
    ///
    /// # Errors
    ///
    /// Returns an error if a node does not start.
    pub fn restart(&mut self, nodes: &[usize]) -> io::Result<()> {
        for &node in nodes {
            self.nodes[node].0.restart()?;
        }
        self.wait_for(nodes)
    }

    fn wait_for(&self, nodes: &[usize]) -> io::Result<()> {
        for &node in nodes {
            let (server, addr) = &self.nodes[node];
            if let Err(error) = poll(START_TIMEOUT, || TcpStream::connect(addr)) {
                let log = fs::read_to_string(server.log())?;
                return Err(io::Error::other(format!("{addr}: {error}; its log:\n{log}")));
            }
        }
        Ok(())
    }
}

/// Writes the configuration of a node into `data`, and returns the arguments for Java.
fn configure(jars: &str, addr: SocketAddr, data: &Path, settings: &str) -> Vec<String> {
    // If this fails, the server fails too, and reports why.
    let _ = write_files(addr, data, settings);

    let data = data.display();
    let mut arguments = vec![format!("@{data}/jvm.options")];
    arguments.extend(QUICK_START.map(str::to_owned));
    arguments.extend([
        format!("-Dcassandra.storagedir={data}"),
        format!("-Dcassandra.config=file://{data}/cassandra.yaml"),
        format!("-Dlogback.configurationFile={data}/logback.xml"),
        format!("--class-path={jars}/*"),
        "org.apache.cassandra.service.CassandraDaemon".to_owned(),
    ]);
    arguments
}

fn write_files(addr: SocketAddr, data: &Path, settings: &str) -> io::Result<()> {
    let (ip, port) = (addr.ip(), addr.port());
    let storage_port = port - STORAGE_PORT_OFFSET;
    // Each node is its own seed too, or it would give up if it restarted before the first.
    let yaml = format!(
        "cluster_name: own\n\
         num_tokens: 1\n\
         partitioner: org.apache.cassandra.dht.Murmur3Partitioner\n\
         endpoint_snitch: SimpleSnitch\n\
         commitlog_sync: batch\n\
         seed_provider: [{{class_name: org.apache.cassandra.locator.SimpleSeedProvider, parameters: [seeds: '127.0.0.1,{ip}']}}]\n\
         listen_address: {ip}\n\
         rpc_address: {ip}\n\
         native_transport_port: {port}\n\
         storage_port: {storage_port}\n\
         read_request_timeout: 30s\n\
         write_request_timeout: 30s\n\
         {settings}"
    );

    fs::write(data.join("cassandra.yaml"), yaml)?;
    fs::write(data.join("jvm.options"), JVM_OPTIONS)?;
    fs::write(data.join("logback.xml"), LOGBACK)
}

/// The Java that `scripts/backends` chose for Cassandra, which does not run on that of Kafka.
fn java() -> PathBuf {
    fs::canonicalize(backends_home().join("bin/cassandra-java")).unwrap_or_else(|_| "java".into())
}
