//! A blocking HTTP/1.1 client, for tests that run a service as a process.
//!
//! It never repeats a request or follows a redirect, so a test knows what the service has acknowledged.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

/// How long a response may stall, also on a busy machine.
const READ_TIMEOUT: Duration = Duration::from_mins(1);

/// A persistent connection to a service.
#[derive(Debug)]
pub struct HttpClient(BufReader<TcpStream>);

/// A complete response.
#[derive(Debug)]
pub struct HttpResponse {
    /// The status code.
    pub status: u16,
    /// The body, which must be UTF-8.
    pub body: String,
    head: String,
}

impl HttpClient {
    /// Opens a connection.
    ///
    /// # Errors
    ///
    /// Fails if nothing listens at `address`.
    pub fn connect(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Asks the service at `address` whether it is ready, for [`Server::start`](crate::Server::start).
    ///
    /// # Errors
    ///
    /// Fails unless `/readyz` answers 200.
    pub fn check_ready(address: SocketAddr) -> io::Result<()> {
        let response = Self::connect(address)?.request("GET /readyz", "")?;
        match response.status {
            200 => Ok(()),
            status => Err(io::Error::other(format!("status {status}: {}", response.body))),
        }
    }

    /// Sends a request such as `GET /symbols`. `body` is JSON, or empty.
    ///
    /// # Errors
    ///
    /// Fails if the response is incomplete, or comes in chunks. A status such as 500 is no error.
    pub fn request(&mut self, what: &str, body: &str) -> io::Result<HttpResponse> {
        self.request_with(what, &[], body)
    }

    /// Like [`request`](Self::request), with further `headers` such as `accept: text/csv`.
    ///
    /// # Errors
    ///
    /// Those of `request`.
    pub fn request_with(&mut self, what: &str, headers: &[&str], body: &str) -> io::Result<HttpResponse> {
        let headers: String = headers.iter().flat_map(|header| [header, "\r\n"]).collect();
        let length = body.len();
        let request = format!(
            "{what} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
             content-length: {length}\r\n{headers}\r\n{body}"
        );

        self.0.get_mut().write_all(request.as_bytes())?;
        self.read_response()
    }

    fn read_response(&mut self) -> io::Result<HttpResponse> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if self.0.read_line(&mut head)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }

        let status = head.split(' ').nth(1).unwrap_or_default();
        let status = status.parse().map_err(io::Error::other)?;
        if find_header(&head, "transfer-encoding").is_some() {
            return Err(io::Error::other(format!("the body comes in chunks: {head}")));
        }

        let length = find_header(&head, "content-length").unwrap_or("0");
        let mut body = vec![0; length.parse().map_err(io::Error::other)?];
        self.0.read_exact(&mut body)?;
        let body = String::from_utf8(body).map_err(io::Error::other)?;

        Ok(HttpResponse { status, body, head })
    }
}

impl HttpResponse {
    /// The value of the first header with this name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        find_header(&self.head, name)
    }
}

fn find_header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut headers = head.lines().filter_map(|line| line.split_once(':'));
    let (_, value) = headers.find(|(found, _)| found.eq_ignore_ascii_case(name))?;
    Some(value.trim())
}
