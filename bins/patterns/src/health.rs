//! The health check of a container, whose image has no other program.

use std::{
    io::{Read, Write},
    net::{TcpStream, ToSocketAddrs},
    time::Duration,
};

use anyhow::{Context, bail};
use bench::ExitStatus;
use clap::{Arg, ArgMatches, Command};

/// How long connecting, and each part of the answer, may take.
const TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) fn command(name: &'static str) -> Command {
    Command::new(name)
        .about("Ask a service whether it is healthy; for health checks of containers")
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

/// Succeeds if the answer has the status 200.
pub(crate) fn check(matches: &ArgMatches) -> anyhow::Result<ExitStatus> {
    let url = matches.get_one::<String>("url").map_or("", String::as_str);
    let rest = url
        .strip_prefix("http://")
        .with_context(|| format!("{url}: a URL begins with http://"))?;
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let path = if path.is_empty() { "/healthz" } else { path };

    let address = if host.rsplit(']').next().is_some_and(|end| end.contains(':')) {
        host.to_owned()
    } else {
        format!("{host}:80")
    };

    let answer = ask(&address, host, path).with_context(|| url.to_owned())?;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));

    let status = head.lines().next().unwrap_or_default();
    if status.split(' ').nth(1) != Some("200") {
        let reason = body.split_whitespace().collect::<Vec<_>>().join(" ");
        bail!("{url}: {}", [status, &reason].join(" ").trim());
    }

    Ok(ExitStatus::Ok)
}

fn ask(address: &str, host: &str, path: &str) -> anyhow::Result<String> {
    let address = address
        .to_socket_addrs()?
        .next()
        .context("the host has no address")?;
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    stream
        .write_all(format!("GET {path} HTTP/1.0\r\nHost: {host}\r\nConnection: close\r\n\r\n").as_bytes())?;

    let mut answer = Vec::new();
    // The reason why a service is not ready is short.
    stream.take(64 << 10).read_to_end(&mut answer)?;
    Ok(String::from_utf8_lossy(&answer).into_owned())
}
