//! Starts Kafka brokers that belong to one test, from the jars that `scripts/backends` downloaded.
//!
//! The *controller* is the role that manages the metadata of a cluster. The first broker has it too, on a
//! second port.

use std::{
    fs, io,
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use launcher::{Port, Server, backends_home};

/// Further listeners of a broker have ports that are this far below its own. Ports above may be in use by
/// outgoing connections.
const OTHERS: u16 = 10_000;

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

        match has_java && jars.is_dir() {
            true => Ok(jars.to_string_lossy().into_owned()),
            false => Err("no Kafka: scripts/backends up kafka".to_owned()),
        }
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
        let alone = "default.replication.factor=1\noffsets.topic.replication.factor=1\n";
        let controller = Port::lock()?;
        let server = start(jars, 1, controller.number(), &format!("{alone}{settings}"), users)?;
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
        let controller = Port::lock()?;
        let first = start(jars, 1, controller.number(), "", &[])?;
        let second = start(jars, 2, controller.number(), "", &[])?;

        Ok([
            Self {
                server: first,
                _controller: Some(controller),
            },
            Self {
                server: second,
                _controller: None,
            },
        ])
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
        others(self.addr().port())
    }

    /// Lets everyone read a topic. If an authorizer is configured, the first permission on a topic revokes
    /// all others, except the one to describe it.
    ///
    /// # Errors
    ///
    /// Returns an error if the broker refuses.
    pub fn allow_reading(&self, topic: &str) -> io::Result<()> {
        // Kafka's code of the operation `READ`.
        self.allow(topic, 3)
    }

    /// Lets everyone write to a topic, in the same way.
    ///
    /// # Errors
    ///
    /// Returns an error if the broker refuses.
    pub fn allow_writing(&self, topic: &str) -> io::Result<()> {
        // Kafka's code of the operation `WRITE`.
        self.allow(topic, 4)
    }

    /// Permits `operation` on a topic. It sends a raw request, since Kafka's own tool takes seconds to start.
    fn allow(&self, topic: &str, operation: u8) -> io::Result<()> {
        // A string of the protocol is its length in two bytes, and then its bytes.
        let text = |text: &str| [&(text.len() as u16).to_be_bytes()[..], text.as_bytes()].concat();
        let topic = text(topic);
        let who = text("User:ANONYMOUS");
        let host = text("*");

        let parts: [&[u8]; 6] = [
            // API key 30 (`CreateAcls`), version 1, correlation id 1, no client id; one permission, on a
            // topic.
            &[0, 30, 0, 1, 0, 0, 0, 1, 0xff, 0xff, 0, 0, 0, 1, 2],
            &topic,
            // The name of the topic is literal, not a prefix.
            &[3],
            &who,
            &host,
            // The permission type 3 is `ALLOW`.
            &[operation, 3],
        ];

        let request = parts.concat();
        let mut stream = TcpStream::connect(self.addr())?;
        stream.set_read_timeout(Some(Duration::from_secs(60)))?;
        stream.write_all(&[&(request.len() as u32).to_be_bytes()[..], &request].concat())?;

        // Length, correlation id, throttle time, number of results, and the error code of the first.
        let mut answer = [0; 18];
        stream.read_exact(&mut answer)?;

        match answer[16..] {
            [0, 0] => Ok(()),
            _ => Err(io::Error::other(format!("the right was refused: {answer:?}"))),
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
fn others(port: u16) -> [SocketAddr; 2] {
    [2, 3].map(|last| (Ipv4Addr::new(127, 0, 0, last), port - OTHERS + u16::from(last)).into())
}

/// The Java that `scripts/backends` chose for Kafka, which need not be in `PATH`.
fn java() -> PathBuf {
    fs::canonicalize(backends_home().join("bin/java")).unwrap_or_else(|_| "java".into())
}

/// The options of the JVM. The optimising compiler is off: it would take 40 % of the CPU time, and a
/// test is over before that pays. The jars have been checked against their hashes, so their classes need no
/// verification.
fn options(jars: &str) -> [String; 8] {
    let jars = format!("{jars}/*");
    [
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
}

/// Starts the broker with this id. The first one is the controller, too, and listens on the port `controller`
/// as such.
fn start(jars: &str, id: u8, controller: u16, settings: &str, users: &[&str]) -> io::Result<Server> {
    // Besides returning the command line, this writes the settings to a file and formats the data directory.
    let arguments = |port: u16, data: &Path| {
        let controller = format!("127.0.0.1:{controller}");
        let (roles, other) = match id {
            1 => ("broker,controller", format!(",CONTROLLER://{controller}")),
            _ => ("broker", String::new()),
        };

        let file = data.join("server.properties");
        let properties = format!(
            "node.id={id}\nprocess.roles={roles}\nlisteners=PLAINTEXT://127.0.0.1:{port}{other}\n\
             advertised.listeners=PLAINTEXT://127.0.0.1:{port}\nlog.dirs={}\n\
             controller.quorum.voters=1@{controller}\ncontroller.listener.names=CONTROLLER\n\
             default.replication.factor=2\noffsets.topic.replication.factor=2\ngroup.initial.rebalance.delay.ms=0\n{}",
            data.join("log").display(),
            settings
                .replace("{first}", &format!("127.0.0.1:{port}"))
                .replace("{second}", &others(port)[0].to_string())
                .replace("{third}", &others(port)[1].to_string())
                .replace("{controller}", &controller),
        );

        let file = file.to_string_lossy().into_owned();
        let format = [
            "kafka.tools.StorageTool",
            "format",
            "-t",
            // The id of the cluster, which all its brokers have to share.
            "b3duLWNsdXN0ZXItMTIzNA",
            "-c",
            &file,
        ];

        let users = users.iter().flat_map(|&user| ["--add-scram", user]);
        // If this fails, the server fails too, and reports why.
        let _ = fs::write(&file, properties).and_then(|()| {
            Command::new(java())
                .args(options(jars))
                .args(format)
                .args(users)
                .output()
        });

        options(jars)
            .into_iter()
            .chain(["kafka.Kafka".to_owned(), file])
            .collect()
    };

    Server::start(java(), arguments, answers)
}

/// Succeeds once the broker replies to a request for its API versions.
fn answers(addr: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect(addr)?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    // Length, API key 18, version 0, correlation id 1, no client id.
    stream.write_all(&[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0xff, 0xff])?;
    stream.read_exact(&mut [0; 8])
}
