//! A minimal client for HTTP/1.1, so that a load test spends its CPU time in the service.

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
    /// The base path of the service, which precedes the path of each request.
    path: String,
    /// The whole header line with its line break; empty without a token.
    authorization: String,
}

impl Target {
    pub(crate) fn new(url: &str, token: Option<&str>) -> anyhow::Result<Self> {
        let url = PublicUrl::parse(url).map_err(|error| Usage(format!("--url: {error}")))?;
        let Some(host) = url.origin().strip_prefix("http://") else {
            return Err(Usage("--url: only http:// is measured".to_owned()).into());
        };

        // The colons inside the brackets of an IPv6 address do not count.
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

    /// Sends a request such as `GET /path` over a connection of its own; fails for a response other than 2xx.
    pub(crate) async fn request_json(&self, request_line: &str, body: &str) -> anyhow::Result<Value> {
        let response = Client::new(self.clone())
            .send(request_line, "", body.as_bytes())
            .await;
        let (status, response_body) = response.with_context(|| {
            format!(
                "--url: {} does not answer; start a service there with `realtime-dashboard serve`",
                self.address
            )
        })?;

        // An error of the service is JSON, with a message for the user in `detail`. Any other reply comes
        // from a different server.
        let json: Option<Value> = serde_json::from_slice(&response_body).ok();
        match json {
            Some(json) if (200..300).contains(&status) => Ok(json),
            Some(json) if json["detail"].is_string() => {
                anyhow::bail!("{request_line}: {}", json["detail"].as_str().unwrap_or_default())
            }
            _ => anyhow::bail!(
                "--url: the server at {} is not a leaderboard service (status {status})",
                self.address
            ),
        }
    }
}

/// A connection that is opened when it is needed.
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
        request_line: &str,
        headers: &str,
        body: &[u8],
    ) -> io::Result<(u16, Vec<u8>)> {
        // The connection is put back only after a complete response. So the next request never reads the rest
        // of one that failed or was cancelled.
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

        let (method, subpath) = request_line.split_once(' ').unwrap_or(("GET", request_line));
        let len = body.len();
        let head = format!(
            "{method} {path}{subpath} HTTP/1.1\r\nhost: {address}\r\n{authorization}{headers}content-length: {len}\r\n\r\n"
        );

        stream.write_all(head.as_bytes()).await?;
        stream.write_all(body).await?;
        let (status, body) = read_response(&mut stream).await?;
        self.stream = Some(stream);
        Ok((status, body))
    }
}

/// Reads the status and the body of a response. Without a `content-length`, the body counts as empty.
async fn read_response(stream: &mut BufReader<TcpStream>) -> io::Result<(u16, Vec<u8>)> {
    let status_line = read_line(stream).await?;
    let status = status_line
        .split(' ')
        .nth(1)
        .and_then(|status| status.parse().ok());
    let status = status.ok_or_else(invalid_response)?;

    let mut content_length = 0;
    loop {
        let header = read_line(stream).await?;
        if header.trim_end().is_empty() {
            break;
        }

        if let Some((name, value)) = header.split_once(':')
            && name.eq_ignore_ascii_case("content-length")
        {
            content_length = value.trim().parse().map_err(|_| invalid_response())?;
        }
    }

    let mut body = vec![0; content_length];
    stream.read_exact(&mut body).await?;
    Ok((status, body))
}

async fn read_line(stream: &mut BufReader<TcpStream>) -> io::Result<String> {
    let mut line = String::new();
    match stream.read_line(&mut line).await? {
        0 => Err(ErrorKind::UnexpectedEof.into()),
        _ => Ok(line),
    }
}

fn invalid_response() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the response is not from this service")
}
