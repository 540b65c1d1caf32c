//! Runs `patterns` and the baselines in a temporary directory.

use std::{
    cell::Cell,
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{self, Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use bench::BoxError;
use tempfile::TempDir;

pub(crate) struct Patterns {
    program: PathBuf,
    directory: TempDir,
    names: Cell<u32>,
}

impl Patterns {
    pub(crate) fn new(program: &Path) -> Result<Self, BoxError> {
        Ok(Self {
            program: program.canonicalize()?,
            directory: TempDir::new()?,
            names: Cell::new(0),
        })
    }

    /// A name for a file, a directory or a server's data that has not been used.
    pub(crate) fn new_name(&self) -> String {
        format!(
            "peers{}_{}",
            process::id(),
            self.names.replace(self.names.get() + 1)
        )
    }

    /// Writes a new file, and returns its name.
    pub(crate) fn write(&self, contents: impl AsRef<[u8]>) -> Result<String, BoxError> {
        let name = self.new_name();
        fs::write(self.directory.path().join(&name), contents)?;
        Ok(name)
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        self.other_command(&self.program, arguments)
    }

    pub(crate) fn other_command(&self, program: impl AsRef<Path>, arguments: &[&str]) -> Command {
        let mut command = Command::new(program.as_ref());
        command.args(arguments).current_dir(&self.directory);
        command
    }

    /// Starts a service on a free port, and waits until it is ready.
    pub(crate) fn serve(&self, name: &str, flags: &[&str]) -> Result<Service, BoxError> {
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let mut command = self.command(&[name, "serve", "--listen", &address.to_string()]);
        let child = command
            .args(flags)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let mut service = Service { child, address };

        while service
            .connect()
            .and_then(|mut client| client.send("GET /readyz", ""))
            .is_err()
        {
            if let Some(status) = service.child.try_wait()? {
                return Err(format!("{command:?} has ended with {status}").into());
            }
            thread::sleep(Duration::from_millis(20));
        }
        Ok(service)
    }
}

/// Runs a command that handles `count` items, and returns how many that is per second.
pub(crate) fn rate_of(count: u64, mut command: Command) -> Result<f64, BoxError> {
    let start = Instant::now();
    let output = command.output()?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{command:?} has ended with {}: {errors}", output.status).into());
    }
    Ok(count as f64 / start.elapsed().as_secs_f64())
}

/// A running service. It is killed when dropped.
pub(crate) struct Service {
    child: Child,
    address: SocketAddr,
}

impl Service {
    pub(crate) fn connect(&self) -> Result<Client, BoxError> {
        let stream = TcpStream::connect(self.address)?;
        stream.set_nodelay(true)?;
        Ok(Client(BufReader::new(stream)))
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// One connection. It does as little as it can, because it shares the CPUs with the service.
pub(crate) struct Client(BufReader<TcpStream>);

impl Client {
    /// Sends a request such as `GET /readyz` with a body in JSON. Fails for a status of 400 or more.
    pub(crate) fn send(&mut self, what: &str, body: &str) -> Result<(), BoxError> {
        let length = body.len();
        let request = format!(
            "{what} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        self.0.get_mut().write_all(request.as_bytes())?;

        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if self.0.read_line(&mut head)? == 0 {
                return Err("the service has closed the connection".into());
            }
        }
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.unwrap_or("0").parse()?];
        self.0.read_exact(&mut body)?;

        if head.starts_with("HTTP/1.1 2") || head.starts_with("HTTP/1.1 3") {
            return Ok(());
        }
        Err(format!("{what}: {}", String::from_utf8_lossy(&body)).into())
    }
}
