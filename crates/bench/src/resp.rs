//! Measures the ceiling of a Redis server: one request, repeated and pipelined on a single connection without
//! a driver. RESP is the protocol of Redis.
//!
//! A *ceiling* is the throughput of the bare server. A report shows it next to that of the run.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::TcpStream,
    time::Duration,
};

use backends::{__private::login, Config, Scheme};
use clock::{Clock, PreciseClock};

use crate::{Ceiling, Label};

/// The name of each ceiling says what was sent.
const SERVER: Label = Label::new("server", "*");

/// How long the requests are repeated.
const DURATION: Duration = Duration::from_millis(500);
const READ_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_IN_FLIGHT: usize = 10_000;
/// The prefix of the key that is used.
const NAME_PREFIX: &str = "bench-bare";

/// Measures `GET` of a value of `payload` bytes on the first server of `config` for half a second, with
/// `in_flight` requests at once. An operation counts `batch` requests.
///
/// # Errors
///
/// If the server is not reached by plain TCP, or refuses the login or a command.
pub fn gets(config: &Config, payload: usize, in_flight: usize, batch: usize) -> io::Result<Ceiling> {
    let server = Server::first_in(config)?;
    let mut connection = Connection::open(&server.address, login(config))?;

    // `send_to_local_name` tries `SET` on one key after the other, so the value is stored under the key that
    // it returns.
    let value = "x".repeat(payload);
    let set = |key: &str| encode(&["SET", key, &value, "EX", "60"]);
    let key = connection.send_to_local_name(set)?;

    // The reply is a header with the length, the value, and CRLF.
    let reply_length = format!("${payload}\r\n").len() + payload + "\r\n".len();
    let request = encode(&["GET", &key]);
    let requests_per_s = connection.measure(&request, reply_length, in_flight)?;

    // If the user may not delete the key, it expires.
    connection.call(&encode(&["DEL", &key]))?;

    let name = format!("bare GETs{}, {in_flight} in flight", server.cluster_note());
    Ok(Ceiling::new(SERVER, requests_per_s / batch as f64).filled_with(name))
}

struct Server {
    address: String,
    is_cluster_node: bool,
}

impl Server {
    /// The first server of a URL like `redis-cluster://a:7000,b:7000`.
    fn first_in(config: &Config) -> io::Result<Self> {
        let url = config.to_string();
        let hosts_and_path = url
            .strip_prefix("redis://")
            .or_else(|| url.strip_prefix("redis-cluster://"));
        let address = hosts_and_path.and_then(|text| text.split([',', '/']).next());
        let address = address.ok_or_else(|| {
            io::Error::other("bare requests need plain tcp to redis, without tls, sentinels or a socket")
        })?;

        Ok(Self {
            address: address.to_owned(),
            is_cluster_node: config.scheme() == Scheme::RedisCluster,
        })
    }

    /// What the name of a ceiling adds if only one node of a cluster was measured.
    fn cluster_note(&self) -> &'static str {
        if self.is_cluster_node { " to one node" } else { "" }
    }
}

/// Encodes a command in RESP.
fn encode(words: &[&str]) -> String {
    let mut command = format!("*{}\r\n", words.len());
    for word in words {
        command += &format!("${}\r\n{word}\r\n", word.len());
    }
    command
}

/// The error for a reply such as `-NOPERM User ann has no permissions`. It has only the code, since the text may
/// name the user.
fn refusal(reply: &str) -> io::Error {
    let code = reply.trim_start_matches('-').split_whitespace().next();
    let code = code.unwrap_or_default();
    io::Error::other(format!(
        "the server rejects requests for {NAME_PREFIX}:* with {code}"
    ))
}

struct Connection {
    writer: TcpStream,
    reader: BufReader<TcpStream>,
}

impl Connection {
    fn open(addr: &str, login: Option<(&str, &str)>) -> io::Result<Self> {
        let stream = TcpStream::connect(addr)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        let mut connection = Self {
            writer: stream.try_clone()?,
            reader: BufReader::new(stream),
        };

        let request = match login {
            Some(("", password)) => encode(&["AUTH", password]),
            Some((user, password)) => encode(&["AUTH", user, password]),
            None => return Ok(connection),
        };
        if connection.call(&request)?.starts_with('-') {
            return Err(io::Error::other("the login was rejected"));
        }
        Ok(connection)
    }

    /// Sends a request whose reply is one line.
    fn call(&mut self, request: &str) -> io::Result<String> {
        self.writer.write_all(request.as_bytes())?;
        let mut reply = String::new();
        self.reader.read_line(&mut reply)?;
        Ok(reply)
    }

    /// Finds a key that this server is responsible for: sends `command` for one name after the
    /// other, until the reply is not a redirect to another node of a cluster. The command is then executed
    /// for that name.
    fn send_to_local_name(&mut self, command: impl Fn(&str) -> String) -> io::Result<String> {
        for attempt in 0..1_000 {
            let name = format!("{NAME_PREFIX}:{}:{attempt}", std::process::id());
            let reply = self.call(&command(&name))?;

            let is_error = reply.starts_with('-');
            if !is_error {
                return Ok(name);
            }

            if !reply.starts_with("-MOVED") {
                return Err(refusal(&reply));
            }
        }

        Err(io::Error::other("no name of this server was found"))
    }

    /// Sends `in_flight` copies of `request` and reads their replies, again and again for `DURATION`. Returns
    /// the requests per second. `reply_length` is the length of one reply in bytes.
    fn measure(&mut self, request: &str, reply_length: usize, in_flight: usize) -> io::Result<f64> {
        let in_flight = in_flight.clamp(1, MAX_IN_FLIGHT);
        let requests = request.repeat(in_flight);
        let mut replies = vec![0; reply_length * in_flight];
        let clock = PreciseClock::new();
        let started_at = clock.now();

        let mut rounds = 0_u64;
        loop {
            self.writer.write_all(requests.as_bytes())?;
            self.reader.read_exact(&mut replies)?;
            // A user may be allowed to write the key, but not to read it.
            if replies.starts_with(b"-") {
                return Err(refusal(&String::from_utf8_lossy(&replies)));
            }
            rounds += 1;

            let elapsed = clock.now().since(started_at);
            if elapsed >= DURATION {
                return Ok((rounds * in_flight as u64) as f64 / elapsed.as_secs_f64());
            }
        }
    }
}
