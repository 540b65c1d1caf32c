//! An SMS gateway that records what it gets, and a client of the service.

use std::{
    io::{self, BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

use serde_json::Value;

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
        let (_, body) = read(&mut stream)?;
        seen.lock().unwrap().push(serde_json::from_slice(&body)?);
        stream
            .get_mut()
            .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")?;
    }
}

/// The first line of a request or a response, and its body.
fn read(stream: &mut impl BufRead) -> io::Result<(String, Vec<u8>)> {
    let mut first = String::new();
    let mut length = 0;
    stream.read_line(&mut first)?;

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
    }

    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    Ok((first, body))
}

/// Sends a request to the service, which may die meanwhile.
pub(crate) fn ask(address: SocketAddr, method: &str, path: &str, body: &Value) -> io::Result<(u16, Value)> {
    let mut stream = BufReader::new(TcpStream::connect(address)?);
    let body = body.to_string();
    let length = body.len();
    let request =
        format!("{method} {path} HTTP/1.1\r\nhost: {address}\r\ncontent-length: {length}\r\n\r\n{body}");
    stream.get_mut().write_all(request.as_bytes())?;

    let (first, body) = read(&mut stream)?;
    let status = first.split(' ').nth(1).and_then(|status| status.parse().ok());
    Ok((
        status.unwrap_or_default(),
        serde_json::from_slice(&body).unwrap_or_default(),
    ))
}
