//! An SMS gateway for `patterns notification serve`, which stores the usage of a limit only if it really sends.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

/// Accepts and counts messages. It runs on loopback until the process ends.
#[derive(Debug)]
pub struct Gateway {
    address: SocketAddr,
    count: Arc<AtomicU64>,
}

impl Gateway {
    /// Starts a gateway on a free port.
    ///
    /// # Errors
    ///
    /// Returns an error if no port is free.
    pub fn start() -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let gateway = Self {
            address: listener.local_addr()?,
            count: Arc::default(),
        };

        let count = Arc::clone(&gateway.count);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let count = Arc::clone(&count);
                // The service may end in the middle of a request.
                thread::spawn(move || answer(stream, &count).ok());
            }
        });
        Ok(gateway)
    }

    /// Returns the value for `--sms`.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns how many messages have arrived.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }
}

fn answer(stream: TcpStream, count: &AtomicU64) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut body_len = 0;
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line)? == 0 {
            return Ok(());
        }

        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            body_len = value.trim().parse().map_err(io::Error::other)?;
        } else if line == "\r\n" {
            stream.read_exact(&mut vec![0; body_len])?;
            count.fetch_add(1, Ordering::Relaxed);
            stream
                .get_mut()
                .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")?;
        }
    }
}
