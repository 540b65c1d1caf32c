//! Starts a single Redis or Valkey server: alone, as a replica, or as a node of a cluster.

use std::{
    env, fmt, fs, io,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    ops::{Deref, DerefMut},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use crate::{Port, Reply, Server, reply::send_command};

/// Redis 7 exits at its start if `LANG` or `LC_ALL` names a locale that is not installed. `C` always exists.
const ENVIRONMENT: &[(&str, &str)] = &[("LC_ALL", "C")];

// Indices in the reply to `ROLE`. That of a master is [role, offset, replicas], and that of a replica is
// [role, host, port, state, offset].
const ROLE_MASTER_OFFSET: usize = 1;
const ROLE_MASTER_REPLICAS: usize = 2;
const ROLE_REPLICA_STATE: usize = 3;
const ROLE_REPLICA_OFFSET: usize = 4;

/// A Redis or Valkey server that belongs to this process. It has an append-only file, so a kill and a restart
/// lose no more than its fsync policy allows.
///
/// ```no_run
/// use launcher::RedisServer;
///
/// let mut server = RedisServer::builder(RedisServer::find("redis")?).start()?;
/// server.command(&["SET", "seats", "7"])?;
/// server.restart()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct RedisServer {
    server: Server,
    /// For a node of a cluster, the port on which the nodes talk to each other.
    bus: Option<Port>,
}

/// Configures a [`RedisServer`].
#[derive(Debug)]
pub struct RedisBuilder {
    program: PathBuf,
    arguments: Vec<String>,
    is_cluster_node: bool,
}

/// The role of a server in replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Role {
    /// Whether the server is a master, which accepts writes.
    pub is_master: bool,
    /// Whether the server is a master, or is connected to its master.
    pub is_linked: bool,
    /// The offset in the replication stream that the server has written or received, in bytes; 0 if it was
    /// reset.
    pub offset: u64,
}

impl RedisServer {
    /// The path of `valkey-server` if `backend` is `valkey`, otherwise that of `redis-server`. The variables
    /// `VALKEY_SERVER_BIN` and `REDIS_SERVER_BIN` take precedence over the search by [`find`](crate::find).
    ///
    /// # Errors
    ///
    /// Returns the reason and the remedy in one line if there is none.
    pub fn find(backend: impl fmt::Display) -> Result<String, String> {
        let name = if backend.to_string() == "valkey" {
            "valkey"
        } else {
            "redis"
        };

        let program = format!("{name}-server");
        let variable = format!("{}_SERVER_BIN", name.to_uppercase());
        if let Some(explicit) = env::var_os(&variable) {
            return Ok(explicit.to_string_lossy().into_owned());
        }

        crate::find(&program)
            .map(|found| found.to_string_lossy().into_owned())
            .ok_or_else(|| format!("no {program} >= 7.2: set {variable}, or scripts/backends fetch {name}"))
    }

    /// Configures a server of `program`, as returned by [`find`](Self::find).
    pub fn builder(program: impl Into<PathBuf>) -> RedisBuilder {
        RedisBuilder {
            program: program.into(),
            arguments: Vec::new(),
            is_cluster_node: false,
        }
    }

    /// The port of the cluster bus; `None` without [`RedisBuilder::cluster_node`].
    #[must_use]
    pub fn bus_port(&self) -> Option<u16> {
        self.bus.as_ref().map(Port::number)
    }

    /// Like [`Server::restart`], and first removes a write that a kill has cut short.
    ///
    /// The server would remove only the last command of such a write. The other commands of its script would
    /// stay in the file, and take effect at the start after this one, in place of an acknowledged write.
    ///
    /// # Errors
    ///
    /// Returns an error if the append-only file cannot be repaired, or if the server does not start.
    pub fn restart(&mut self) -> io::Result<()> {
        if self.pid().is_some() {
            self.kill()?;
        }

        for file in self.append_only_files()? {
            repair_append_only_file(self.program(), &file)?;
        }
        self.server.restart()
    }

    /// The files that hold the writes since the last rewrite; none without persistence.
    ///
    /// # Errors
    ///
    /// Returns an error if their directory cannot be read.
    pub fn append_only_files(&self) -> io::Result<Vec<PathBuf>> {
        let directory = self.data_directory().join("appendonlydir");
        if !directory.exists() {
            return Ok(Vec::new());
        }

        let mut files = Vec::new();
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            if path.to_string_lossy().ends_with(".incr.aof") {
                files.push(path);
            }
        }
        Ok(files)
    }

    /// Sends one command over a new connection.
    ///
    /// # Errors
    ///
    /// Returns an error if the server is unreachable, or replies with one.
    pub fn command(&self, args: &[impl AsRef<[u8]>]) -> io::Result<Reply> {
        send_command(self.addr(), args)
    }

    /// How often the server has executed `command`, which is in lower case: `get`, or `script|load`.
    ///
    /// # Errors
    ///
    /// Returns an error if the server is unreachable.
    pub fn calls(&self, command: &str) -> io::Result<usize> {
        let stats = self.command(&["INFO", "commandstats"])?.text();
        let count = stats
            .split_once(&format!("cmdstat_{command}:calls="))
            .and_then(|(_, rest)| rest.split(',').next());
        count.unwrap_or("0").parse().map_err(io::Error::other)
    }

    /// The role of the server in replication.
    ///
    /// # Errors
    ///
    /// Returns an error if the server is unreachable.
    pub fn role(&self) -> io::Result<Role> {
        let reply = self.command(&["ROLE"])?;
        let items = reply.items();

        let is_master = items.first().is_some_and(|name| name.text() == "master");
        let is_connected = items
            .get(ROLE_REPLICA_STATE)
            .is_some_and(|state| state.text() == "connected");

        let offset_index = if is_master {
            ROLE_MASTER_OFFSET
        } else {
            ROLE_REPLICA_OFFSET
        };
        let offset = items.get(offset_index).and_then(Reply::integer).unwrap_or(0);

        Ok(Role {
            is_master,
            is_linked: is_master || is_connected,
            // A replica that has no link to its master reports -1.
            offset: u64::try_from(offset).unwrap_or(0),
        })
    }

    /// The number of replicas that receive every write at once; 0 for a replica.
    ///
    /// # Errors
    ///
    /// Returns an error if the server is unreachable.
    pub fn online_replicas(&self) -> io::Result<usize> {
        let reply = self.command(&["ROLE"])?;
        // A replica has its master's port at this index, and a number has no items.
        let replicas = reply.items().get(ROLE_MASTER_REPLICAS);
        Ok(replicas.map_or(0, |replicas| replicas.items().len()))
    }

    /// Disconnects all replicas and refuses their reconnection. The replicas keep earlier writes and miss
    /// later ones, while clients notice nothing. Freezing a replica would not be enough, since its socket
    /// continues to receive data.
    ///
    /// # Errors
    ///
    /// Returns an error if the server is unreachable.
    pub fn drop_replicas(&self) -> io::Result<()> {
        // Forbids the commands by which a replica connects.
        self.command(&["ACL", "SETUSER", "default", "-psync", "-sync"])?;
        self.command(&["CLIENT", "KILL", "TYPE", "replica"]).map(drop)
    }

    /// The `redis://` URL of the server.
    #[must_use]
    pub fn url(&self) -> String {
        format!("redis://{}", self.server.addr())
    }
}

impl RedisBuilder {
    /// Adds an argument, for example `--appendfsync` or `always`.
    #[must_use]
    pub fn arg(mut self, argument: impl Into<String>) -> Self {
        self.arguments.push(argument.into());
        self
    }

    /// Makes the server a replica of `master`.
    #[must_use]
    pub fn replica_of(self, master: SocketAddr) -> Self {
        let link = format!("{} {}", master.ip(), master.port());
        self.arg("--replicaof").arg(link)
    }

    /// Makes the server a node of a cluster that it has yet to join. The cluster bus gets a reserved port,
    /// since the default one, 10,000 above the server's, may be in use.
    #[must_use]
    pub fn cluster_node(mut self, node_timeout: Duration) -> Self {
        self.is_cluster_node = true;
        let timeout = node_timeout.as_millis().to_string();
        self.arg("--cluster-enabled")
            .arg("yes")
            .arg("--cluster-node-timeout")
            .arg(timeout)
    }

    /// Starts the server and waits until it replies.
    ///
    /// # Errors
    ///
    /// Returns an error if the server does not start, or does not reply within 120 s.
    pub fn start(self) -> io::Result<RedisServer> {
        let bus = self.is_cluster_node.then(Port::lock).transpose()?;

        let arguments = |port: u16, data_directory: &Path| {
            let mut arguments = default_arguments(port, data_directory);
            arguments.extend(self.arguments);
            if let Some(bus) = &bus {
                arguments.extend(["--cluster-port".to_owned(), bus.number().to_string()]);
            }
            arguments
        };

        Ok(RedisServer {
            server: Server::start_with_environment(self.program, arguments, ENVIRONMENT, ping)?,
            bus,
        })
    }
}

impl Deref for RedisServer {
    type Target = Server;

    fn deref(&self) -> &Server {
        &self.server
    }
}

impl DerefMut for RedisServer {
    fn deref_mut(&mut self) -> &mut Server {
        &mut self.server
    }
}

/// The arguments of every server. Later ones override them.
fn default_arguments(port: u16, data_directory: &Path) -> Vec<String> {
    let port = port.to_string();
    let data_directory = data_directory.to_string_lossy();

    let settings = [
        ["--bind", "127.0.0.1"],
        ["--port", &port],
        ["--appendonly", "yes"],
        // Serve a replica at once, without the pause in which further replicas could join the same transfer.
        ["--repl-diskless-sync-delay", "0"],
        ["--dir", &data_directory],
        // No periodic snapshots.
        ["--save", ""],
    ];
    settings.into_iter().flatten().map(str::to_owned).collect()
}

/// Runs `redis-check-aof --fix`, which is the server's program under another name.
fn repair_append_only_file(program: &Path, file: &Path) -> io::Result<()> {
    // The program asks before it truncates a file.
    let (answer, mut answer_writer) = io::pipe()?;
    answer_writer.write_all(b"y\n")?;

    let output = Command::new(program)
        .arg0("redis-check-aof")
        .arg("--fix")
        .arg(file)
        .envs(ENVIRONMENT.iter().copied())
        .stdin(Stdio::from(answer))
        .output()?;

    if output.status.success() {
        return Ok(());
    }
    let report = String::from_utf8_lossy(&output.stdout);
    Err(io::Error::other(format!(
        "cannot repair {}: {report}",
        file.display()
    )))
}

/// Succeeds once the server replies to `PING`, which it refuses while it loads its data.
fn ping(addr: SocketAddr) -> io::Result<()> {
    let timeout = Duration::from_secs(2);
    let mut stream = TcpStream::connect_timeout(&addr, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(b"PING\r\n")?;

    let mut reply = [0; 7];
    stream.read_exact(&mut reply)?;

    if &reply == b"+PONG\r\n" {
        Ok(())
    } else {
        Err(io::Error::other(String::from_utf8_lossy(&reply).into_owned()))
    }
}
