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

/// How long a server may take to answer after its start, and to end after a signal.
const DEADLINE: Duration = Duration::from_secs(120);

/// Runs the server, prints its pid, and ends as soon as the server ends. When the pipe to this process
/// closes, however the process ends, even by SIGKILL, the supervisor ends the server and removes its folder.
///
/// A parent-death signal would not work: it fires when the thread that spawned the server ends. The kernel
/// sends SIGHUP to a process group with a stopped member when this process dies.
const SUPERVISOR: &str = r#"
exec 2>>"$1"
folder=$2
shift 2
trap '' HUP
exec 3<&0
"$@" </dev/null >&2 3<&- &
server=$!
echo $server
{ read -r _ <&3; kill -9 $$ $server; rm -rf "$folder"; kill -9 0; } >&2 &
exec >&2 3<&-
wait $server
kill -9 0
"#;

/// A real server that belongs to this process. It listens on loopback, on a port that no other process uses,
/// and has its own data folder and process group. It ends with this process, or when this value is dropped.
pub struct Server {
    program: PathBuf,
    arguments: Vec<String>,
    ready: Ready,
    port: Port,
    scratch: Scratch,
    running: Option<Running>,
}

/// Returns `Ok` when the server at the address answers a real request.
type Ready = fn(SocketAddr) -> io::Result<()>;

struct Running {
    supervisor: Child,
    /// Keeps the supervisor alive, and with it the server.
    _lifeline: ChildStdin,
    server: Pid,
}

impl Server {
    /// Starts `program` and waits until `ready` succeeds. `arguments` receives a free port and an empty data
    /// folder.
    ///
    /// # Errors
    ///
    /// Returns an error if the server does not start, or does not answer within 60 s; the text contains the
    /// end of its log.
    pub fn start(
        program: impl Into<PathBuf>,
        arguments: impl FnOnce(u16, &Path) -> Vec<String>,
        ready: fn(SocketAddr) -> io::Result<()>,
    ) -> io::Result<Self> {
        let port = Port::lock()?;
        let scratch = Scratch::new()?;
        let data = scratch.path().join("data");
        fs::create_dir(&data)?;

        let arguments = arguments(port.number(), &data);
        let mut server = Self {
            program: program.into(),
            arguments,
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
            .map(|running| running.server.as_raw_nonzero().get().unsigned_abs())
    }

    /// The path of the server's log. It is removed with the server, unless the thread panics.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.scratch.path().join("log")
    }

    /// Kills the server by SIGKILL, as a crash would; returns when it has ended. Its data remains.
    ///
    /// # Errors
    ///
    /// Returns an error if the server is already down, or survives the signal.
    pub fn kill(&mut self) -> io::Result<()> {
        self.end(Signal::KILL)
    }

    /// Ends the server by SIGTERM, so that it can save its data; returns when it has ended.
    ///
    /// # Errors
    ///
    /// Returns an error if the server is already down, or still runs after 60 s.
    pub fn terminate(&mut self) -> io::Result<()> {
        self.end(Signal::TERM)
    }

    /// Stops the server by SIGSTOP: its connections stay open, and it answers nothing until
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

    /// Starts the server again on the same port and data, and waits until it answers. Kills it first if it
    /// still runs.
    ///
    /// # Errors
    ///
    /// Returns an error if the server does not start, or does not answer within 60 s; the text contains the
    /// end of its log.
    pub fn restart(&mut self) -> io::Result<()> {
        if self.running.is_some() {
            self.kill()?;
        }
        self.launch()
    }

    fn launch(&mut self) -> io::Result<()> {
        let mut supervisor = Command::new("/bin/sh")
            .args(["-c", SUPERVISOR, "supervisor"])
            .args([&self.log(), self.scratch.path(), &self.program])
            .args(&self.arguments)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;

        let (Some(lifeline), Some(stdout)) = (supervisor.stdin.take(), supervisor.stdout.take()) else {
            unreachable!("both are piped");
        };

        let mut line = String::new();
        BufReader::new(stdout).read_line(&mut line)?;
        let server = line.trim().parse().ok().and_then(Pid::from_raw);
        let server = server.ok_or_else(|| self.failed("no pid from its supervisor"))?;

        self.running = Some(Running {
            supervisor,
            _lifeline: lifeline,
            server,
        });

        let addr = self.addr();
        let ready = self.ready;
        let answered = poll(DEADLINE, || match self.ended() {
            Ok(true) => Ok(Err("it ended".to_owned())),
            _ => ready(addr).map(Ok),
        });

        match answered {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(self.failed(&error)),
            Err(error) => Err(self.failed(&format!("no answer within {DEADLINE:?}: {error}"))),
        }
    }

    /// Whether the process has ended.
    fn ended(&mut self) -> io::Result<bool> {
        self.running
            .as_mut()
            .map_or(Ok(true), |running| Ok(running.supervisor.try_wait()?.is_some()))
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        let running = self.running.as_ref().ok_or_else(|| self.failed("it is down"))?;
        Ok(kill_process(running.server, signal)?)
    }

    fn end(&mut self, signal: Signal) -> io::Result<()> {
        self.signal(signal)?;
        // The supervisor ends after it has reaped the server, so the port is free then.
        poll(DEADLINE, || match self.ended() {
            Ok(true) => Ok(()),
            _ => Err(()),
        })
        .map_err(|()| self.failed(&format!("still there {DEADLINE:?} after {signal:?}")))?;

        self.running = None;
        Ok(())
    }

    fn failed(&self, what: &str) -> io::Error {
        let log = fs::read_to_string(self.log()).unwrap_or_default();
        let last: Vec<_> = log.lines().rev().take(5).collect();
        let end = last.into_iter().rev().collect::<Vec<_>>().join("\n  ");
        let program = self.program.display();
        io::Error::other(format!(
            "{program} at {}: {what}; the end of its log:\n  {end}",
            self.addr()
        ))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // If this fails, closing the lifeline makes the supervisor clean up.
        let _ = self.kill();
        if thread::panicking() {
            let kept = std::env::temp_dir().join(format!("launcher-{}.log", self.port.number()));
            if fs::copy(self.log(), &kept).is_ok() {
                let note = format!(
                    "the log of {} is kept in {}\n",
                    self.program.display(),
                    kept.display()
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
