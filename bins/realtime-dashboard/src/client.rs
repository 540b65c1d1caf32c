//! A connection to a service over HTTP/1.1, which costs as little as possible.

use std::io::{self, ErrorKind};

use anyhow::Context;
use bench::Usage;
use serde_json::Value;
use service::PublicUrl;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
};

/// Where a service is, and the token for it.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// Host and port.
    address: String,
    path: String,
    authorization: String,
}

impl Target {
    pub(crate) fn new(url: &str, token: Option<&str>) -> anyhow::Result<Self> {
        let url = PublicUrl::parse(url).map_err(|error| Usage(format!("--url: {error}")))?;
        let Some(host) = url.origin().strip_prefix("http://") else {
            return Err(Usage("--url: only http:// is measured".to_owned()).into());
        };

        let has_port = host
            .rsplit_once(':')
            .is_some_and(|(_, port)| !port.ends_with(']'));

        let address = if has_port {
            host.to_owned()
        } else {
            format!("{host}:80")
        };

        let authorization = token
            .map(|token| format!("authorization: Bearer {token}\r\n"))
            .unwrap_or_default();

        Ok(Self {
            address,
            path: url.path().to_owned(),
            authorization,
        })
    }

    /// Sends a request over a connection of its own; fails for a response other than 2xx.
    pub(crate) async fn ask(&self, what: &str, body: &str) -> anyhow::Result<Value> {
        let sent = Client::new(self.clone()).send(what, "", body.as_bytes()).await;
        let (status, text) = sent.with_context(|| {
            format!(
                "--url: {} does not answer; start a service there by `realtime-dashboard serve`",
                self.address
            )
        })?;

        // Errors of the service are JSON, and have one line for the user.
        let answer: Option<Value> = serde_json::from_slice(&text).ok();
        match answer {
            Some(answer) if status / 100 == 2 => Ok(answer),
            Some(answer) if answer["detail"].is_string() => {
                anyhow::bail!("{what}: {}", answer["detail"].as_str().unwrap_or_default())
            }
            _ => anyhow::bail!(
                "--url: the server at {} is not a leaderboard service (status {status})",
                self.address
            ),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Client {
    target: Target,
    /// `None` before the first request and after an error.
    stream: Option<BufReader<TcpStream>>,
}

impl Client {
    pub(crate) const fn new(target: Target) -> Self {
        Self { target, stream: None }
    }

    /// Sends a request such as `GET /path`; returns the status and the body of the response. `headers` end
    /// with a line break.
    pub(crate) async fn send(
        &mut self,
        what: &str,
        headers: &str,
        body: &[u8],
    ) -> io::Result<(u16, Vec<u8>)> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => {
                let stream = TcpStream::connect(&self.target.address).await?;
                stream.set_nodelay(true)?;
                BufReader::new(stream)
            }
        };

        let Target {
            address,
            path,
            authorization,
        } = &self.target;

        let (method, own) = what.split_once(' ').unwrap_or(("GET", what));
        let len = body.len();
        let head = format!(
            "{method} {path}{own} HTTP/1.1\r\nhost: {address}\r\n{authorization}{headers}content-length: {len}\r\n\r\n"
        );

        stream.write_all(head.as_bytes()).await?;
        stream.write_all(body).await?;
        let (status, body) = receive(&mut stream).await?;
        self.stream = Some(stream);
        Ok((status, body))
    }
}

async fn receive(stream: &mut BufReader<TcpStream>) -> io::Result<(u16, Vec<u8>)> {
    let unknown = || io::Error::new(ErrorKind::InvalidData, "the response is not from this service");
    let mut line = String::new();
    let mut status = None;

    let mut len = 0;
    loop {
        line.clear();
        if stream.read_line(&mut line).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }

        if status.is_none() {
            status = Some(
                line.split(' ')
                    .nth(1)
                    .and_then(|status| status.parse().ok())
                    .ok_or_else(unknown)?,
            );
        }

        if line.trim_end().is_empty() {
            break;
        }

        if let Some((name, value)) = line.split_once(':')
            && name.eq_ignore_ascii_case("content-length")
        {
            len = value.trim().parse().map_err(|_| unknown())?;
        }
    }

    let mut body = vec![0; len];
    stream.read_exact(&mut body).await?;
    Ok((status.ok_or_else(unknown)?, body))
}
