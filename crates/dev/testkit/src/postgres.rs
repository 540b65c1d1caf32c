//! Starts a private PostgreSQL server, for tests that need faults or special settings.

use std::{
    fs, io,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use launcher::{Server, backends_home, poll};
use rustix::process::{Pid, Signal, getuid, kill_process, test_kill_process};

mod absent_standby;
mod isolation;
mod standby;

pub use isolation::Isolation;
pub use standby::PostgresStandby;

/// A PostgreSQL server that belongs to one test. Its user `postgres` has the password `s3cret`.
#[derive(Debug)]
pub struct PostgresServer {
    server: Server,
    program: PathBuf,
    settings: Vec<String>,
}

impl PostgresServer {
    /// The program `postgres` that `scripts/backends` found or downloaded.
    ///
    /// # Errors
    ///
    /// Returns the reason and the remedy in one line if there is none, in the form that
    /// [`Setup::at`](crate::Setup::at) accepts.
    pub fn find() -> Result<String, String> {
        if !cfg!(target_os = "linux") {
            return Err("a private PostgreSQL needs Linux".to_owned());
        }

        match fs::canonicalize(backends_home().join("bin/postgres")) {
            Ok(program) => Ok(program.to_string_lossy().into_owned()),
            Err(_) => Err("no program for a private PostgreSQL: scripts/backends fetch postgres".to_owned()),
        }
    }

    /// Starts a server with these settings, each in the form `name=value`. `hba_rule` is how connections log
    /// in, in the words of `pg_hba.conf`: `host all all 127.0.0.1/32 trust`.
    ///
    /// # Errors
    ///
    /// The errors of [`Server::start`].
    pub fn start(program: &str, settings: &[&str], hba_rule: &str) -> io::Result<Self> {
        let program = Path::new(program);
        let settings = settings.iter().map(|&setting| setting.to_owned()).collect();

        Self::launch(program, settings, |directory| {
            let password = directory.with_file_name("password");
            fs::write(&password, "s3cret")?;

            run_for_output(
                tool_command(program, "initdb")
                    .args([
                        "--username=postgres",
                        "--encoding=UTF8",
                        "--locale=C",
                        "--no-sync",
                        "--auth=trust",
                    ])
                    .arg(format!("--pwfile={}", password.display()))
                    .arg(directory),
            )?;

            // The second rule lets a standby connect without a password.
            let rules = format!("{hba_rule}\nhost replication postgres 127.0.0.1/32 trust\n");
            fs::write(directory.join("pg_hba.conf"), rules)
        })
    }

    /// Starts a server on the data directory that `prepare` creates.
    fn launch(
        program: &Path,
        settings: Vec<String>,
        prepare: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<Self> {
        let command = unprivileged_command_line(program);
        // The data directory is known only inside the closure, which cannot return an error. So the result of
        // `prepare` is kept here, and checked first.
        let mut prepared = Ok(());

        let arguments = |port: u16, data: &Path| {
            let directory = data.join("postgres");
            prepared = prepare(&directory);

            let mut arguments = command[1..].to_vec();
            arguments.extend([
                "-D".to_owned(),
                directory.to_string_lossy().into_owned(),
                "--listen_addresses=127.0.0.1".to_owned(),
                format!("--port={port}"),
                // The empty list turns Unix sockets off.
                "--unix_socket_directories=".to_owned(),
            ]);

            arguments.extend(settings.iter().map(|setting| format!("--{setting}")));
            arguments
        };

        let server = Server::start(&command[0], arguments, check_ready);

        prepared?;

        Ok(Self {
            server: server?,
            program: program.to_owned(),
            settings,
        })
    }

    /// Runs statements as `postgres` by `psql`, and returns their rows as lines, with `|` between the
    /// columns.
    ///
    /// # Errors
    ///
    /// Returns the message of `psql` if a statement fails.
    pub fn sql(&self, statements: &str) -> io::Result<String> {
        run_for_output(
            tool_command(&self.program, "psql")
                .args(["--no-psqlrc", "--quiet", "--no-align", "--tuples-only"])
                .arg(format!("--dbname={}/postgres", self.url()))
                .arg(format!("--command={statements}")),
        )
    }

    /// Kills all processes of the server by SIGKILL, as a crash of the machine would; returns when they have
    /// ended.
    ///
    /// # Errors
    ///
    /// Returns an error if the server is already down.
    pub fn kill(&mut self) -> io::Result<()> {
        // A server that is down has no pid. No process has the pid 0, so the read below then fails.
        let parent = self.server.pid().unwrap_or_default();
        // List the children first, because this file disappears with their parent.
        let children = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children"))?;
        self.server.kill()?;

        let children = children
            .split_whitespace()
            .filter_map(|pid| Pid::from_raw(pid.parse().ok()?));

        for child in children {
            // Most children end by themselves, so the signal may find no process. Wait for each, because
            // PostgreSQL does not start while old processes still use its shared memory.
            let _ = kill_process(child, Signal::KILL);
            // `test_kill_process` succeeds as long as the process exists.
            poll(Duration::from_mins(1), || match test_kill_process(child) {
                Ok(()) => Err(io::Error::other("a process of the server is left")),
                Err(_) => Ok(()),
            })?;
        }

        Ok(())
    }

    /// Starts the server again on the same port and data, and waits until it responds.
    ///
    /// # Errors
    ///
    /// The errors of [`Server::restart`].
    pub fn restart(&mut self) -> io::Result<()> {
        if self.server.pid().is_some() {
            self.kill()?;
        }
        self.server.restart()
    }

    /// The address of the server, even while it is down.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.server.addr()
    }

    /// The URL of the server, with user and password.
    #[must_use]
    pub fn url(&self) -> String {
        format!("postgres://postgres:s3cret@{}", self.addr())
    }
}

/// Adds the user `postgres` to a URL that names none. That is our default, while sqlx takes the user of the system.
#[must_use]
pub fn with_postgres_user(url: &str) -> String {
    if url.contains('@') || url.contains("user=") {
        return url.to_owned();
    }
    url.replacen("://", "://postgres@", 1)
}

/// The command for the program `name` in the directory of `postgres`.
fn tool_command(postgres: &Path, name: &str) -> Command {
    let words = unprivileged_command_line(&postgres.with_file_name(name));
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]);
    command
}

/// Returns the output of a command that succeeds.
fn run_for_output(command: &mut Command) -> io::Result<String> {
    let output = command.output()?;
    if !output.status.success() {
        return Err(io::Error::other(
            String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        ));
    }

    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// The command line that runs `program`. PostgreSQL refuses to run as root, so for root it is run by
/// `setpriv` as `nobody`, with a capability that lets that user into the directories of root.
fn unprivileged_command_line(program: &Path) -> Vec<String> {
    const AS_NOBODY: [&str; 6] = [
        "setpriv",
        "--reuid=nobody",
        "--regid=65534",
        "--clear-groups",
        "--inh-caps=+dac_override",
        "--ambient-caps=+dac_override",
    ];

    let mut words = Vec::new();
    if getuid().is_root() {
        words.extend(AS_NOBODY.map(str::to_owned));
    }
    words.push(program.to_string_lossy().into_owned());
    words
}

/// Succeeds once the server accepts connections. It sends only the first message of a login.
fn check_ready(addr: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect(addr)?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;

    // Length, version 3.0, and the user.
    stream.write_all(&[0, 0, 0, 23, 0, 3, 0, 0])?;
    stream.write_all(b"user\0postgres\0\0")?;
    let mut response = [0; 100];
    let length = stream.read(&mut response)?;

    // While it starts, a server refuses every login with the code 57P03. Any other reply means that it is
    // ready, even a refusal for lack of TLS.
    let is_starting = response[..length].windows(5).any(|code| code == b"57P03");
    if is_starting || length == 0 {
        return Err(io::Error::other("the server is starting"));
    }
    Ok(())
}
