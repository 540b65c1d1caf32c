//! Measures the limit of a Redis server: one request, repeated and pipelined on a single connection without a
//! driver.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::TcpStream,
    time::Duration,
};

use clock::{Clock, PreciseClock};

use crate::Ceiling;

/// How long the requests are repeated.
const TIME: Duration = Duration::from_millis(500);
const PATIENCE: Duration = Duration::from_secs(2);

/// Measures `GET` with the same payload on the first server of `url` for half a second, with `in_flight`
/// requests at once. An operation counts `batch` requests. Returns `None` if the server requires more than a
/// plain connection, such as TLS or a login.
#[must_use]
pub fn gets(url: &str, payload: usize, in_flight: usize, batch: usize) -> Option<Ceiling> {
    let value = "x".repeat(payload);
    let (server, which) = first(url)?;
    let mut server = Connection::open(server).ok()?;
    let key = server
        .own("bench-bare", |key| command(&["SET", key, &value, "EX", "60"]))
        .ok()?;
    let answer = format!("${payload}\r\n").len() + payload + 2;
    let rate = server
        .repeat(&command(&["GET", &key]), answer, in_flight.clamp(1, 10_000))
        .ok()?;

    Some(Ceiling {
        name: format!("bare GETs{which}, {in_flight} in flight"),
        ops_per_s: rate / batch as f64,
    })
}

/// Like [`gets`], for messages without subscribers: `PUBLISH`, or `SPUBLISH` in a cluster.
#[must_use]
pub fn publishes(url: &str, payload: usize, in_flight: usize, batch: usize) -> Option<Ceiling> {
    let value = "x".repeat(payload);
    let (server, which) = first(url)?;
    let name = if which.is_empty() { "PUBLISH" } else { "SPUBLISH" };
    let mut server = Connection::open(server).ok()?;
    let channel = server
        .own("bench-bare", |channel| command(&[name, channel, &value]))
        .ok()?;
    let request = command(&[name, &channel, &value]);

    let rate = server
        .repeat(&request, ":0\r\n".len(), in_flight.clamp(1, 10_000))
        .ok()?;
    let name = format!("bare {name}{which}, without subscribers, {in_flight} in flight");
    Some(Ceiling {
        name,
        ops_per_s: rate / batch as f64,
    })
}

/// The first server, and a note on which one it is.
fn first(url: &str) -> Option<(&str, &'static str)> {
    let (scheme, rest) = url.split_once("://")?;
    let first = rest.split([',', '/']).next()?;

    match scheme {
        "redis" => Some((first, "")),
        "redis-cluster" => Some((first, " to one node")),
        _ => None,
    }
}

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
        stream.set_read_timeout(Some(PATIENCE))?;
        Ok(Self {
            out: stream.try_clone()?,
            reader: BufReader::new(stream),
        })
    }

    /// Finds a name that this server is responsible for, if it belongs to a cluster.
    fn own(&mut self, prefix: &str, command: impl Fn(&str) -> String) -> io::Result<String> {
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

    /// Returns the requests per second. `answer` is the length of a response in bytes.
    fn repeat(&mut self, request: &str, answer: usize, in_flight: usize) -> io::Result<f64> {
        let requests = request.repeat(in_flight);
        let mut answers = vec![0; answer * in_flight];
        let clock = PreciseClock::new();
        let began = clock.now();

        let mut rounds = 0_u64;
        loop {
            self.out.write_all(requests.as_bytes())?;
            self.reader.read_exact(&mut answers)?;
            rounds += 1;

            let took = clock.now().since(began);
            if took >= TIME {
                return Ok((rounds * in_flight as u64) as f64 / took.as_secs_f64());
            }
        }
    }
}
