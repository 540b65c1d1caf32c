//! Starts Kafka brokers that belong to one test, from the jars that `scripts/backends` downloaded.
//!
//! The *controller* is the role that manages the metadata of a cluster. The first broker has it too, on a
//! second port.

use std::{
    fs, io,
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use launcher::{Port, Server, backends_home};

/// Further listeners of a broker have ports that are this far below its own. Ports above may be in use by
/// outgoing connections.
const EXTRA_PORT_OFFSET: u16 = 10_000;

/// The id of the broker that is the controller, too.
const FIRST_BROKER: u8 = 1;
/// All brokers of a cluster have to share its id.
const CLUSTER_ID: &str = "b3duLWNsdXN0ZXItMTIzNA";

// Codes of Kafka's protocol.
const API_VERSIONS: u16 = 18;
const CREATE_ACLS: u16 = 30;
const RESOURCE_TOPIC: u8 = 2;
const PATTERN_LITERAL: u8 = 3;
const OPERATION_READ: u8 = 3;
const OPERATION_WRITE: u8 = 4;
const PERMISSION_ALLOW: u8 = 3;

/// A Kafka broker that belongs to one test, and keeps one replica of everything.
pub struct KafkaServer {
    server: Server,
    /// The port of the controller, if this broker is one.
    _controller: Option<Port>,
}

impl KafkaServer {
    /// The directory with the jars of Kafka that `scripts/backends` downloaded.
    ///
    /// # Errors
    ///
    /// Returns the reason and the remedy in one line if there is none, in the form that
    /// [`Setup::at`](crate::Setup::at) accepts.
    pub fn find() -> Result<String, String> {
        let jars = backends_home().join("dist/kafka");
        let has_java = Command::new(java())
            .arg("-version")
            .output()
            .is_ok_and(|output| output.status.success());

        if !has_java || !jars.is_dir() {
            return Err("no program for a private Kafka: scripts/backends fetch kafka".to_owned());
        }
        Ok(jars.to_string_lossy().into_owned())
    }

    /// Like [`find`](Self::find), for a broker that listens on its [`others`](Self::others), too.
    ///
    /// # Errors
    ///
    /// Also returns an error if this machine lacks these addresses, as macOS does.
    pub fn find_with_others() -> Result<String, String> {
        Self::check_others().map_err(|addresses| format!("needs {addresses}"))?;
        Self::find()
    }

    /// Checks that this machine has the addresses of [`others`](Self::others). macOS does not by default.
    ///
    /// # Errors
    ///
    /// Returns what is missing, in the form that [`Setup::gated_by`](crate::Setup::gated_by) accepts.
    pub fn check_others() -> Result<(), &'static str> {
        for ip in ["127.0.0.2", "127.0.0.3"] {
            TcpListener::bind((ip, 0))
                .map_err(|_| "127.0.0.2 and 127.0.0.3, which macOS adds with `sudo ifconfig lo0 alias`")?;
        }
        Ok(())
    }

    /// Starts a broker that is its own controller. `settings` has lines of `server.properties`; the last
    /// value of a name applies. They may contain `{first}` for the address of the broker, `{second}` and
    /// `{third}` for its [`others`](Self::others), and `{controller}` for the address of the controller.
    /// `users` has the format of `kafka-storage format --add-scram`.
    ///
    /// # Errors
    ///
    /// The errors of [`Server::start`].
    pub fn start(jars: &str, settings: &str, users: &[&str]) -> io::Result<Self> {
        let one_replica = "default.replication.factor=1\noffsets.topic.replication.factor=1\n";
        let controller = Port::lock()?;
        let server = start_broker(
            jars,
            FIRST_BROKER,
            controller.number(),
            &format!("{one_replica}{settings}"),
            users,
        )?;
        Ok(Self {
            server,
            _controller: Some(controller),
        })
    }

    /// Starts a cluster of two brokers with two replicas of everything; the first is the controller.
    ///
    /// # Errors
    ///
    /// The errors of [`Server::start`].
    pub fn two(jars: &str) -> io::Result<[Self; 2]> {
        Self::two_with(jars, "")
    }

    /// Like [`two`](Self::two), with `settings` as for [`start`](Self::start).
    ///
    /// # Errors
    ///
    /// The errors of [`Server::start`].
    pub fn two_with(jars: &str, settings: &str) -> io::Result<[Self; 2]> {
        Self::cluster(jars, settings)
    }

    /// Like [`two_with`](Self::two_with), for any number of brokers.
    ///
    /// # Errors
    ///
    /// The errors of [`Server::start`].
    pub fn cluster<const N: usize>(jars: &str, settings: &str) -> io::Result<[Self; N]> {
        let mut controller = Some(Port::lock()?);
        let controller_port = controller.as_ref().map_or(0, Port::number);

        let mut brokers = Vec::with_capacity(N);
        for id in (FIRST_BROKER..).take(N) {
            brokers.push(Self {
                server: start_broker(jars, id, controller_port, settings, &[])?,
                _controller: controller.take(),
            });
        }
        brokers
            .try_into()
            .map_err(|_| io::Error::other("too many brokers"))
    }

    /// The process of the broker.
    pub fn server(&mut self) -> &mut Server {
        &mut self.server
    }

    /// The address of the broker.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.server.addr()
    }

    /// Further addresses on which the broker may listen, if its settings say so.
    #[must_use]
    pub fn others(&self) -> [SocketAddr; 2] {
        extra_addresses(self.addr().port())
    }

    /// Lets everyone read a topic. If an authorizer is configured, a topic with any permission denies
    /// whatever is not permitted, except describing it. So this also forbids writing, unless that is allowed
    /// too.
    ///
    /// # Errors
    ///
    /// Returns an error if the broker refuses.
    pub fn allow_reading(&self, topic: &str) -> io::Result<()> {
        self.allow(topic, OPERATION_READ)
    }

    /// Lets everyone write to a topic, in the same way.
    ///
    /// # Errors
    ///
    /// Returns an error if the broker refuses.
    pub fn allow_writing(&self, topic: &str) -> io::Result<()> {
        self.allow(topic, OPERATION_WRITE)
    }

    /// Permits `operation` on a topic. It sends a raw request, since Kafka's own tool takes seconds to start.
    fn allow(&self, topic: &str, operation: u8) -> io::Result<()> {
        let acl_count = 1_u32;
        let mut body = acl_count.to_be_bytes().to_vec();
        body.push(RESOURCE_TOPIC);
        push_string(&mut body, topic);
        body.push(PATTERN_LITERAL);
        push_string(&mut body, "User:ANONYMOUS");
        // From any host.
        push_string(&mut body, "*");
        body.extend([operation, PERMISSION_ALLOW]);

        let mut stream = TcpStream::connect(self.addr())?;
        stream.set_read_timeout(Some(Duration::from_mins(1)))?;
        let version = 1;
        stream.write_all(&encode_request(CREATE_ACLS, version, &body))?;

        // Length, correlation id, throttle time, number of results, and the error code of the first.
        let mut response = [0; 18];
        stream.read_exact(&mut response)?;

        let [.., high, low] = response;
        match i16::from_be_bytes([high, low]) {
            0 => Ok(()),
            error_code => Err(io::Error::other(format!(
                "the permission was refused: error code {error_code}"
            ))),
        }
    }
}

impl std::fmt::Debug for KafkaServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KafkaServer")
            .field("addr", &self.addr())
            .finish_non_exhaustive()
    }
}

/// The two further addresses of the broker at `port`, on 127.0.0.2 and 127.0.0.3. Their ports are not
/// reserved, since no other program uses them on these addresses.
fn extra_addresses(port: u16) -> [SocketAddr; 2] {
    [2, 3].map(|last_octet| {
        let ip = Ipv4Addr::new(127, 0, 0, last_octet);
        let extra_port = port - EXTRA_PORT_OFFSET + u16::from(last_octet);
        SocketAddr::from((ip, extra_port))
    })
}

/// The Java that `scripts/backends` chose for Kafka, which need not be in `PATH`.
fn java() -> PathBuf {
    fs::canonicalize(backends_home().join("bin/java")).unwrap_or_else(|_| "java".into())
}

/// The options of the JVM. The optimising compiler is off: it would take 40 % of the CPU time, and a
/// test is over before that pays. The jars have been checked against their hashes, so their classes need no
/// verification. The archive of classes that `scripts/backends` makes for tests halves the time to start.
fn jvm_options(jars: &str) -> Vec<String> {
    let archive = Path::new(jars).join("classes.jsa");
    let jars = format!("{jars}/*");
    let mut options = [
        "-XX:TieredStopAtLevel=1",
        "-XX:+UnlockDiagnosticVMOptions",
        "-XX:-BytecodeVerificationRemote",
        "-XX:+UseSerialGC",
        "-Xms256m",
        "-Xmx256m",
        "-cp",
        &jars,
    ]
    .map(str::to_owned)
    .to_vec();

    if archive.exists() {
        options.push(format!("-XX:SharedArchiveFile={}", archive.display()));
    }
    options
}

/// Starts the broker with this id. The first one is the controller, too, and listens on the port `controller`
/// as such.
fn start_broker(jars: &str, id: u8, controller: u16, settings: &str, users: &[&str]) -> io::Result<Server> {
    // `Server::start` chooses the port and the data directory, so the files are prepared in this closure.
    let arguments = |port: u16, data: &Path| {
        let file = data.join("server.properties").to_string_lossy().into_owned();
        let properties = properties(id, port, controller, data, settings);
        // If this fails, the server fails too, and reports why.
        if fs::write(&file, properties).is_ok() {
            let _ = format_storage(jars, &file, users);
        }

        let mut arguments = jvm_options(jars);
        arguments.extend(["kafka.Kafka".to_owned(), file]);
        arguments
    };

    Server::start(java(), arguments, check_ready)
}

/// The text of `server.properties`. It ends with `settings`, whose placeholders are filled in.
fn properties(id: u8, port: u16, controller_port: u16, data: &Path, settings: &str) -> String {
    let controller = format!("127.0.0.1:{controller_port}");
    let (roles, controller_listener) = if id == FIRST_BROKER {
        ("broker,controller", format!(",CONTROLLER://{controller}"))
    } else {
        ("broker", String::new())
    };

    let [second, third] = extra_addresses(port);
    let settings = settings
        .replace("{first}", &format!("127.0.0.1:{port}"))
        .replace("{second}", &second.to_string())
        .replace("{third}", &third.to_string())
        .replace("{controller}", &controller);

    format!(
        "node.id={id}\n\
         process.roles={roles}\n\
         listeners=PLAINTEXT://127.0.0.1:{port}{controller_listener}\n\
         advertised.listeners=PLAINTEXT://127.0.0.1:{port}\n\
         log.dirs={log_directory}\n\
         controller.quorum.voters={FIRST_BROKER}@{controller}\n\
         controller.listener.names=CONTROLLER\n\
         default.replication.factor=2\n\
         offsets.topic.replication.factor=2\n\
         group.initial.rebalance.delay.ms=0\n\
         {settings}",
        log_directory = data.join("log").display(),
    )
}

/// Prepares the data directory that the file of properties names, as `kafka-storage format` does.
fn format_storage(jars: &str, properties_file: &str, users: &[&str]) -> io::Result<()> {
    let mut command = Command::new(java());
    command.args(jvm_options(jars));
    command.args([
        "kafka.tools.StorageTool",
        "format",
        "-t",
        CLUSTER_ID,
        "-c",
        properties_file,
    ]);
    for user in users {
        command.args(["--add-scram", user]);
    }
    command.output().map(drop)
}

/// Succeeds once the broker replies to a request for its API versions.
fn check_ready(addr: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect(addr)?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    let version = 0;
    stream.write_all(&encode_request(API_VERSIONS, version, &[]))?;
    // The length and the correlation id are enough: any response shows that the broker is ready.
    stream.read_exact(&mut [0; 8])
}

/// A request of Kafka's protocol: its length, the header, and `body`.
fn encode_request(api_key: u16, version: u16, body: &[u8]) -> Vec<u8> {
    const CORRELATION_ID: i32 = 1;
    const NO_CLIENT_ID: i16 = -1;

    let mut message = Vec::new();
    message.extend(api_key.to_be_bytes());
    message.extend(version.to_be_bytes());
    message.extend(CORRELATION_ID.to_be_bytes());
    message.extend(NO_CLIENT_ID.to_be_bytes());
    message.extend(body);

    let mut request = (message.len() as u32).to_be_bytes().to_vec();
    request.extend(message);
    request
}

/// Appends a string of the protocol: its length in two bytes, and then its bytes.
fn push_string(message: &mut Vec<u8>, text: &str) {
    message.extend((text.len() as u16).to_be_bytes());
    message.extend(text.as_bytes());
}
