//! Runs any server program as a child that cannot outlive this process.
//!
//! A small shell script, the supervisor, stands between the two. It reads from a pipe, the lifeline, and
//! kills the server when that closes.

use std::{
    fmt, fs, io,
    io::{BufRead, BufReader, Write},
    net::{Ipv4Addr, SocketAddr},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, ChildStdin, Command, Stdio},
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};

use crate::{Port, Scratch, poll};

/// How long a server may take to reply after its start, and to end after a signal.
const TIMEOUT: Duration = Duration::from_mins(2);

const DATA_DIRECTORY: &str = "data";

/// The supervisor. Its arguments are the log file, the directory to remove, and the server's command line.
///
/// 1. It starts the server in the background, and prints its pid.
/// 2. A second background job reads the lifeline, which is the script's standard input, moved to descriptor 3.
///    The pipe closes when this process ends, even by SIGKILL. The job then kills the script and the server,
///    and removes the directory.
/// 3. The script waits for the server, and then kills its own process group (`kill -9 0`). So the supervisor
///    ends as soon as the server does.
///
/// It ignores SIGHUP, which the kernel sends to a process group with a stopped member when this process dies.
/// A parent-death signal cannot replace the script: it fires when the thread that spawned the server ends.
const SUPERVISOR: &str = r#"
exec 2>>"$1"
directory=$2
shift 2
trap '' HUP
exec 3<&0
"$@" </dev/null >&2 3<&- &
server=$!
echo $server
{ read -r _ <&3; kill -9 $$ $server; rm -rf "$directory"; kill -9 0; } >&2 &
exec >&2 3<&-
wait $server
kill -9 0
"#;

/// A real server that belongs to this process. It listens on loopback, on a port that no other process uses,
/// and has its own data directory and process group. It ends with this process, or when this value is
/// dropped.
pub struct Server {
    program: PathBuf,
    arguments: Vec<String>,
    environment: Environment,
    ready: ReadinessCheck,
    port: Port,
    scratch: Scratch,
    running: Option<Running>,
}

/// The names and values of variables that the server gets on top of those of this process.
type Environment = &'static [(&'static str, &'static str)];

/// Returns `Ok` when the server at the address replies to a real request.
type ReadinessCheck = fn(SocketAddr) -> io::Result<()>;

struct Running {
    supervisor: Child,
    /// Keeps the supervisor alive, and with it the server.
    _lifeline: ChildStdin,
    server_pid: Pid,
}

enum Startup {
    Ready,
    Exited,
}

impl Server {
    /// Starts `program` and waits until `ready` succeeds. `arguments` receives a free port and an empty data
    /// directory.
    ///
    /// # Errors
    ///
    /// Returns an error if the server does not start, or does not reply within 120 s; the text contains the
    /// end of its log.
    pub fn start(
        program: impl Into<PathBuf>,
        arguments: impl FnOnce(u16, &Path) -> Vec<String>,
        ready: fn(SocketAddr) -> io::Result<()>,
    ) -> io::Result<Self> {
        Self::start_with_environment(program, arguments, &[], ready)
    }

    /// Like [`start`](Self::start), and sets the variables of `environment`, also at each restart.
    pub(crate) fn start_with_environment(
        program: impl Into<PathBuf>,
        arguments: impl FnOnce(u16, &Path) -> Vec<String>,
        environment: Environment,
        ready: ReadinessCheck,
    ) -> io::Result<Self> {
        let port = Port::lock()?;
        let scratch = Scratch::new()?;
        let data = scratch.path().join(DATA_DIRECTORY);
        fs::create_dir(&data)?;

        let arguments = arguments(port.number(), &data);
        let mut server = Self {
            program: program.into(),
            arguments,
            environment,
            ready,
            port,
            scratch,
            running: None,
        };

        server.launch()?;
        Ok(server)
    }

    /// The address of the server, even while it is down.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port.number()).into()
    }

    /// The pid; `None` while the server is down.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.running
            .as_ref()
            .map(|running| running.server_pid.as_raw_nonzero().get().unsigned_abs())
    }

    /// The path of the server's log. It is removed with the server, unless the thread panics.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.scratch.path().join("log")
    }

    pub(crate) fn program(&self) -> &Path {
        &self.program
    }

    pub(crate) fn data_directory(&self) -> PathBuf {
        self.scratch.path().join(DATA_DIRECTORY)
    }

    /// Kills the server by SIGKILL, as a crash would; returns when it has ended. Its data remains.
    ///
    /// # Errors
    ///
    /// Returns an error if the server is already down, or survives the signal.
    pub fn kill(&mut self) -> io::Result<()> {
        self.stop_with(Signal::KILL)
    }

    /// Ends the server by SIGTERM, so that it can save its data; returns when it has ended.
    ///
    /// # Errors
    ///
    /// Returns an error if the server is already down, or still runs after 120 s.
    pub fn terminate(&mut self) -> io::Result<()> {
        self.stop_with(Signal::TERM)
    }

    /// Stops the server by SIGSTOP: its connections stay open, and it does not reply until
    /// [`thaw`](Self::thaw).
    ///
    /// # Errors
    ///
    /// Returns an error if the server is down.
    pub fn freeze(&self) -> io::Result<()> {
        self.signal(Signal::STOP)
    }

    /// Continues the server after [`freeze`](Self::freeze).
    ///
    /// # Errors
    ///
    /// Returns an error if the server is down.
    pub fn thaw(&self) -> io::Result<()> {
        self.signal(Signal::CONT)
    }

    /// Starts the server again on the same port and data, and waits until it replies. Kills it first if it
    /// still runs.
    ///
    /// # Errors
    ///
    /// Returns an error if the server does not start, or does not reply within 120 s; the text contains the
    /// end of its log.
    pub fn restart(&mut self) -> io::Result<()> {
        if self.running.is_some() {
            self.kill()?;
        }
        self.launch()
    }

    /// Starts the supervisor, reads the pid of the server from it, and waits until the server is ready.
    fn launch(&mut self) -> io::Result<()> {
        let mut supervisor = Command::new("/bin/sh")
            // "supervisor" becomes `$0`, the name of the script.
            .args(["-c", SUPERVISOR, "supervisor"])
            .args([&self.log(), self.scratch.path(), &self.program])
            .args(&self.arguments)
            .envs(self.environment.iter().copied())
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;

        let (Some(lifeline), Some(stdout)) = (supervisor.stdin.take(), supervisor.stdout.take()) else {
            unreachable!("both are piped");
        };

        let mut line = String::new();
        BufReader::new(stdout).read_line(&mut line)?;
        let pid = line.trim().parse().ok().and_then(Pid::from_raw);
        let server_pid = pid.ok_or_else(|| self.error_with_log("no pid from its supervisor"))?;

        self.running = Some(Running {
            supervisor,
            _lifeline: lifeline,
            server_pid,
        });
        self.wait_until_ready()
    }

    fn wait_until_ready(&mut self) -> io::Result<()> {
        let startup = poll(TIMEOUT, || {
            // A server that has exited will never be ready, so that ends the polling too.
            if self.has_exited() {
                return Ok(Startup::Exited);
            }
            (self.ready)(self.addr()).map(|()| Startup::Ready)
        });

        match startup {
            Ok(Startup::Ready) => Ok(()),
            Ok(Startup::Exited) => Err(self.error_with_log("it ended")),
            Err(error) => Err(self.error_with_log(&format!("no reply within {TIMEOUT:?}: {error}"))),
        }
    }

    /// Whether the server is known to have ended.
    ///
    /// The supervisor ends with the server, and only the supervisor is a child that can be waited for.
    fn has_exited(&mut self) -> bool {
        match &mut self.running {
            Some(running) => matches!(running.supervisor.try_wait(), Ok(Some(_))),
            None => true,
        }
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        let running = self
            .running
            .as_ref()
            .ok_or_else(|| self.error_with_log("it is down"))?;
        Ok(kill_process(running.server_pid, signal)?)
    }

    /// Sends `signal`, and waits until the server has exited.
    fn stop_with(&mut self, signal: Signal) -> io::Result<()> {
        self.signal(signal)?;
        // The supervisor ends after it has reaped the server, so the port is free then.
        let exited = poll(TIMEOUT, || if self.has_exited() { Ok(()) } else { Err(()) });
        if exited.is_err() {
            return Err(self.error_with_log(&format!("still there {TIMEOUT:?} after {signal:?}")));
        }

        self.running = None;
        Ok(())
    }

    /// An error that ends with the last five lines of the log.
    fn error_with_log(&self, problem: &str) -> io::Error {
        let log = fs::read_to_string(self.log()).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(5)..].join("\n  ");

        let program = self.program.display();
        io::Error::other(format!(
            "{program} at {}: {problem}; the end of its log:\n  {tail}",
            self.addr()
        ))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // If this fails, closing the lifeline makes the supervisor clean up.
        let _ = self.kill();
        // A test has failed. The log is about to be removed with the directory, so keep a copy.
        if thread::panicking() {
            let saved_log = std::env::temp_dir().join(format!("launcher-{}.log", self.port.number()));
            if fs::copy(self.log(), &saved_log).is_ok() {
                let note = format!(
                    "the log of {} is kept in {}\n",
                    self.program.display(),
                    saved_log.display()
                );
                let _ = io::stderr().write_all(note.as_bytes());
            }
        }
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server")
            .field("program", &self.program)
            .field("addr", &self.addr())
            .field("pid", &self.pid())
            .field("log", &self.log())
            .finish_non_exhaustive()
    }
}
