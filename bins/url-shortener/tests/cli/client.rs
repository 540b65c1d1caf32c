//! A minimal HTTP client for the tests.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use serde_json::{Value, json};

/// A persistent connection.
pub(crate) struct Client(BufReader<TcpStream>);

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) location: String,
    pub(crate) body: String,
}

impl Client {
    pub(crate) fn new(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        Ok(Self(BufReader::new(stream)))
    }

    pub(crate) fn ask(&mut self, what: &str, body: &str) -> io::Result<Answer> {
        let length = body.len();
        let request = format!(
            "{what} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        self.0.get_mut().write_all(request.as_bytes())?;

        let mut line = String::new();
        self.0.read_line(&mut line)?;
        let status = line.split(' ').nth(1).and_then(|status| status.parse().ok());
        let status = status.ok_or_else(|| io::Error::new(io::ErrorKind::UnexpectedEof, "no response"))?;
        let mut length = 0;

        let mut location = String::new();
        loop {
            line.clear();
            if self.0.read_line(&mut line)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }

            match line.trim_end().split_once(": ") {
                None => break,
                Some(("content-length", value)) => length = value.parse().map_err(io::Error::other)?,
                Some(("location", value)) => location = value.to_owned(),
                Some(_) => {}
            }
        }

        let mut body = vec![0; length];
        self.0.read_exact(&mut body)?;
        let body = String::from_utf8(body).map_err(io::Error::other)?;

        Ok(Answer {
            status,
            location,
            body,
        })
    }

    /// Sends a request that changes something; returns an error if that was not acknowledged.
    pub(crate) fn command(&mut self, what: &str, body: &Value) -> io::Result<Value> {
        let answer = self.ask(what, &body.to_string())?;
        match answer.status {
            200 | 201 => serde_json::from_str(&answer.body).map_err(io::Error::other),
            204 => Ok(Value::Null),
            _ => Err(io::Error::other(format!("{what}: {answer:?}"))),
        }
    }

    /// Creates a link and returns its code; returns an error if it was not acknowledged.
    pub(crate) fn make(&mut self, url: &str) -> io::Result<String> {
        let made = self.command("POST /api/links", &json!({"url": url}))?;
        Ok(made["code"].as_str().unwrap_or_default().to_owned())
    }

    /// The URL that a code leads to; `None` if it leads nowhere.
    pub(crate) fn target(&mut self, code: &str) -> io::Result<Option<String>> {
        let answer = self.ask(&format!("GET /{code}"), "")?;
        match answer.status {
            302 => Ok(Some(answer.location)),
            404 | 410 => Ok(None),
            _ => Err(io::Error::other(format!("{code}: {answer:?}"))),
        }
    }

    /// The URL that a code must lead to.
    pub(crate) fn follow(&mut self, code: &str) -> io::Result<String> {
        self.target(code)?
            .ok_or_else(|| io::Error::other(format!("{code} leads nowhere")))
    }
}
