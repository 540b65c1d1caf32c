//! An SMS gateway that records what it gets, and a client of the service.

use std::{
    io::{self, BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

use serde_json::Value;
use testkit::HttpClient;

/// Runs on loopback until the end of the test.
pub(crate) struct Gateway {
    pub(crate) url: String,
    messages: Arc<Mutex<Vec<Value>>>,
}

impl Gateway {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let messages = Arc::<Mutex<Vec<Value>>>::default();
        let seen = Arc::clone(&messages);

        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let seen = Arc::clone(&seen);
                // A client may be killed in the middle of a request.
                thread::spawn(move || answer(stream, &seen).ok());
            }
        });

        Self { url, messages }
    }

    /// The bodies of the requests, each with a member `repeat` that says whether its headers marked it as one.
    pub(crate) fn messages(&self) -> Vec<Value> {
        self.messages.lock().unwrap().clone()
    }

    pub(crate) fn count(&self) -> usize {
        self.messages.lock().unwrap().len()
    }
}

fn answer(stream: TcpStream, seen: &Mutex<Vec<Value>>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let (head, body) = read_request(&mut stream)?;
        let mut message: Value = serde_json::from_slice(&body)?;
        message["repeat"] = head.contains("x-possible-repeat: yes").into();
        seen.lock().unwrap().push(message);

        stream
            .get_mut()
            .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")?;
    }
}

/// Reads a request, and returns its head and its body.
pub(crate) fn read_request(stream: &mut impl BufRead) -> io::Result<(String, Vec<u8>)> {
    let mut head = String::new();
    let mut length = 0;
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().map_err(io::Error::other)?;
        }

        if line == "\r\n" {
            break;
        }
        head.push_str(&line);
    }

    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    Ok((head, body))
}

/// Sends a request to the service, which may die meanwhile.
pub(crate) fn ask(address: SocketAddr, method: &str, path: &str, body: &Value) -> io::Result<(u16, Value)> {
    let response = HttpClient::connect(address)?.request(&format!("{method} {path}"), &body.to_string())?;
    Ok((
        response.status,
        serde_json::from_str(&response.body).unwrap_or_default(),
    ))
}
