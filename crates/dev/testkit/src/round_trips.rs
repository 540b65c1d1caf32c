//! A TCP proxy that counts round trips. One begins whenever a client sends on a connection on which the server has
//! spoken last, so the count does not depend on time.

use std::{
    io::{self, Read as _, Write as _},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::SeqCst},
    },
    thread,
};

/// A proxy that counts round trips. Its threads end with the process.
#[derive(Debug)]
pub struct RoundTrips {
    addr: SocketAddr,
    round_trips: Arc<AtomicU32>,
}

impl RoundTrips {
    /// Starts a proxy for `server` on a free port.
    ///
    /// # Errors
    ///
    /// Fails if no port is free.
    pub fn start(server: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let relay = Self {
            addr: listener.local_addr()?,
            round_trips: Arc::default(),
        };

        let round_trips = Arc::clone(&relay.round_trips);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                // If this fails, the client finds its connection closed.
                let _ = connect(client, server, Arc::clone(&round_trips));
            }
        });
        Ok(relay)
    }

    /// Returns the address that clients connect to.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Returns the number of round trips so far, on all connections.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.round_trips.load(SeqCst)
    }
}

fn connect(client: TcpStream, server: SocketAddr, round_trips: Arc<AtomicU32>) -> io::Result<()> {
    let server = TcpStream::connect(server)?;
    let is_clients_turn = Arc::new(AtomicBool::new(true));

    let turn = Arc::clone(&is_clients_turn);
    forward(server.try_clone()?, client.try_clone()?, move || {
        turn.store(true, SeqCst);
    });
    forward(client, server, move || {
        if is_clients_turn.swap(false, SeqCst) {
            round_trips.fetch_add(1, SeqCst);
        }
    });
    Ok(())
}

/// Copies bytes on a thread, and calls `before_write` for each chunk.
fn forward(mut from: TcpStream, mut to: TcpStream, before_write: impl Fn() + Send + 'static) {
    thread::spawn(move || -> io::Result<()> {
        to.set_nodelay(true)?;
        let mut chunk = vec![0; 1 << 16];

        while let Ok(length @ 1..) = from.read(&mut chunk) {
            before_write();
            to.write_all(&chunk[..length])?;
        }
        to.shutdown(Shutdown::Both)
    });
}
