//! Measures the ceiling of a Redis server: one request, repeated and pipelined on a single connection without
//! a driver. RESP is the protocol of Redis.
//!
//! A *ceiling* is the throughput of one part alone. A report shows it next to that of the run.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::TcpStream,
    time::Duration,
};

use clock::{Clock, PreciseClock};

use crate::Ceiling;

/// How long the requests are repeated.
const DURATION: Duration = Duration::from_millis(500);
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Measures `GET` with the same payload on the first server of `url` for half a second, with `in_flight`
/// requests at once. An operation counts `batch` requests. Returns `None` if the server requires more than a
/// plain connection, such as TLS or a login.
#[must_use]
pub fn gets(url: &str, payload: usize, in_flight: usize, batch: usize) -> Option<Ceiling> {
    let value = "x".repeat(payload);
    let (server, node_note) = first_server(url)?;
    let mut server = Connection::open(server).ok()?;
    let key = server
        .find_local_name("bench-bare", |key| command(&["SET", key, &value, "EX", "60"]))
        .ok()?;
    // The reply is a header with the length, the value, and CRLF.
    let reply_length = format!("${payload}\r\n").len() + payload + 2;
    let rate = server
        .repeat(&command(&["GET", &key]), reply_length, in_flight.clamp(1, 10_000))
        .ok()?;

    Some(Ceiling {
        name: format!("bare GETs{node_note}, {in_flight} in flight"),
        ops_per_s: rate / batch as f64,
    })
}

/// Measures `PUBLISH` without subscribers, or `SPUBLISH` in a cluster. The arguments and the result are those
/// of [`gets`].
#[must_use]
pub fn publishes(url: &str, payload: usize, in_flight: usize, batch: usize) -> Option<Ceiling> {
    let value = "x".repeat(payload);
    let (server, node_note) = first_server(url)?;
    let name = if node_note.is_empty() {
        "PUBLISH"
    } else {
        "SPUBLISH"
    };
    let mut server = Connection::open(server).ok()?;
    let channel = server
        .find_local_name("bench-bare", |channel| command(&[name, channel, &value]))
        .ok()?;
    let request = command(&[name, &channel, &value]);

    let rate = server
        .repeat(&request, ":0\r\n".len(), in_flight.clamp(1, 10_000))
        .ok()?;
    let name = format!("bare {name}{node_note}, without subscribers, {in_flight} in flight");
    Some(Ceiling {
        name,
        ops_per_s: rate / batch as f64,
    })
}

/// The address of the first server, and the words by which the name of a ceiling says that it is one node of
/// a cluster.
fn first_server(url: &str) -> Option<(&str, &'static str)> {
    let (scheme, rest) = url.split_once("://")?;
    let first_server = rest.split([',', '/']).next()?;

    match scheme {
        "redis" => Some((first_server, "")),
        "redis-cluster" => Some((first_server, " to one node")),
        _ => None,
    }
}

/// Encodes a command in RESP.
fn command(words: &[&str]) -> String {
    let head = format!("*{}\r\n", words.len());
    words.iter().fold(head, |command, word| {
        command + &format!("${}\r\n{word}\r\n", word.len())
    })
}

struct Connection {
    out: TcpStream,
    reader: BufReader<TcpStream>,
}

impl Connection {
    fn open(addr: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(addr)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        Ok(Self {
            out: stream.try_clone()?,
            reader: BufReader::new(stream),
        })
    }

    /// Finds a key or channel that this server is responsible for: sends `command` for one name after the
    /// other, until the reply is not a redirect to another node of a cluster. The command is then executed
    /// for that name.
    fn find_local_name(&mut self, prefix: &str, command: impl Fn(&str) -> String) -> io::Result<String> {
        for attempt in 0..1_000 {
            let name = format!("{prefix}:{}:{attempt}", std::process::id());
            self.out.write_all(command(&name).as_bytes())?;
            let mut line = String::new();
            self.reader.read_line(&mut line)?;

            if !line.starts_with('-') {
                return Ok(name);
            }

            if !line.starts_with("-MOVED") {
                return Err(io::Error::other(line));
            }
        }

        Err(io::Error::other("no name of this server was found"))
    }

    /// Sends `in_flight` copies of `request` and reads their replies, again and again for `DURATION`. Returns
    /// the requests per second. `reply_length` is the length of one reply in bytes.
    fn repeat(&mut self, request: &str, reply_length: usize, in_flight: usize) -> io::Result<f64> {
        let requests = request.repeat(in_flight);
        let mut replies = vec![0; reply_length * in_flight];
        let clock = PreciseClock::new();
        let began = clock.now();

        let mut rounds = 0_u64;
        loop {
            self.out.write_all(requests.as_bytes())?;
            self.reader.read_exact(&mut replies)?;
            rounds += 1;

            let took = clock.now().since(began);
            if took >= DURATION {
                return Ok((rounds * in_flight as u64) as f64 / took.as_secs_f64());
            }
        }
    }
}
