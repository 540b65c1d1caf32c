//! `patterns health`: a minimal HTTP client for the health check of a container, whose image has no `curl`.

use std::{
    io::{self, Read, Write},
    net::{TcpStream, ToSocketAddrs},
    time::Duration,
};

use anyhow::{Context, bail};
use bench::ExitStatus;
use clap::{Arg, ArgMatches, Command};

/// The timeout for connecting, and for each read and write.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The rest of a response is ignored: the reason why a service is not ready is short.
const MAX_RESPONSE_BYTES: u64 = 64 * 1024;

pub(crate) fn command(name: &'static str) -> Command {
    Command::new(name)
        .about("Check whether a service is healthy, for example from a container")
        .after_help(format!(
            "Examples:\n  patterns {name}                                 the service on this machine answers\n  \
             patterns {name} http://127.0.0.1:8090/readyz    it and its storage can answer requests\n\n{}",
            ExitStatus::HELP
        ))
        .arg(
            Arg::new("url")
                .value_name("URL")
                .default_value("http://127.0.0.1:8090/healthz")
                .help("URL to check, without TLS"),
        )
}

/// Succeeds if the response has the status 200. Otherwise the error has the status line and the body.
pub(crate) fn run(matches: &ArgMatches) -> anyhow::Result<ExitStatus> {
    // The argument has a default value, so the empty fallback is never used.
    let url = matches.get_one::<String>("url").map_or("", String::as_str);
    let host_and_path = url
        .strip_prefix("http://")
        .with_context(|| format!("{url}: the URL must start with http://"))?;
    let (host, path) = match host_and_path.find('/') {
        Some(slash) => host_and_path.split_at(slash),
        None => (host_and_path, "/healthz"),
    };

    let response = get(host, path).with_context(|| url.to_owned())?;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));

    // For example `HTTP/1.1 200 OK`.
    let status_line = head.lines().next().unwrap_or_default();
    if status_line.split(' ').nth(1) != Some("200") {
        let reason = body.split_whitespace().collect::<Vec<_>>().join(" ");
        bail!("{url}: {}", [status_line, &reason].join(" ").trim());
    }

    Ok(ExitStatus::Ok)
}

/// Sends a GET request, and returns the response with its head.
fn get(host: &str, path: &str) -> anyhow::Result<String> {
    let mut stream = connect(host)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;

    // With HTTP/1.0 the body is not chunked, and ends with the connection.
    let request = format!("GET {path} HTTP/1.0\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;

    let mut response = Vec::new();
    stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut response)?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

/// Tries the addresses of `host` in turn: `localhost` may resolve to `::1` first, while a service listens on
/// `127.0.0.1`.
fn connect(host: &str) -> io::Result<TcpStream> {
    let mut last_error = io::Error::other("the host has no address");
    for address in with_port(host).to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, TIMEOUT) {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Appends port 80 if `host` has no port.
fn with_port(host: &str) -> String {
    // The colons inside the brackets of an IPv6 address do not count.
    let after_brackets = host.rsplit(']').next().unwrap_or(host);
    if after_brackets.contains(':') {
        host.to_owned()
    } else {
        format!("{host}:80")
    }
}
