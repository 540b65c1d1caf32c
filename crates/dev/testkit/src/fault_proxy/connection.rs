//! One connection through the proxy. Each direction has a thread that reads and one that writes, with a
//! bounded queue between them, so a delay shifts the bytes without reducing the throughput.
//!
//! `Shared` is the state of the whole proxy. Its `Flow` for a direction says whether bytes pass, are delayed,
//! or are dropped.

use std::{
    io,
    io::{ErrorKind, Read, Write},
    net::{Shutdown, TcpStream},
    sync::{
        Arc, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use rustix::net::sockopt::set_socket_linger;

use super::{
    CONNECT_TIMEOUT, Direction, Flow, Shared, State,
    queue::{Chunk, Queue},
};
use crate::wait::now;

/// The maximum size of a chunk, in bytes.
const MAX_CHUNK_BYTES: usize = 16 * 1_024;
/// How long a writer blocks on a full socket before it checks whether the connection was cut.
const WRITE_TIMEOUT: Duration = Duration::from_millis(50);

/// A connection of a client, and the one that the proxy has opened to the server for it. Both sockets close
/// when the last thread drops its reference; after [`cut`](Self::cut), they close with a reset.
#[derive(Debug)]
pub(super) struct ProxiedConnection {
    client: TcpStream,
    server: OnceLock<TcpStream>,
    cut: AtomicBool,
    /// Whether each [`Direction`] has lost bytes.
    has_lost_bytes: [AtomicBool; 2],
    /// Whether nothing passes any more, not even a reset.
    is_abandoned: AtomicBool,
}

impl ProxiedConnection {
    pub(super) fn new(client: TcpStream) -> Self {
        let has_lost_bytes = [AtomicBool::new(false), AtomicBool::new(false)];
        Self {
            client,
            server: OnceLock::new(),
            cut: AtomicBool::new(false),
            has_lost_bytes,
            is_abandoned: AtomicBool::new(false),
        }
    }

    /// Starts threads that drop the bytes of the client. The server never sees this connection.
    pub(super) fn start_discarding(self: &Arc<Self>, shared: &Arc<Shared>) -> io::Result<()> {
        // The writer drops every chunk of a direction that is marked as having lost bytes.
        self.has_lost_bytes[Direction::ToServer as usize].store(true, Ordering::SeqCst);
        self.spawn_threads(shared, Direction::ToServer)
    }

    /// Connects to the server, and starts the threads of both directions.
    pub(super) fn start_forwarding(self: &Arc<Self>, shared: &Arc<Shared>) -> io::Result<()> {
        let upstream = shared.state().upstream;
        let server = TcpStream::connect_timeout(&upstream, CONNECT_TIMEOUT)?;
        for socket in [&self.client, self.server.get_or_init(|| server)] {
            socket.set_nodelay(true)?;
            socket.set_write_timeout(Some(WRITE_TIMEOUT))?;
        }

        self.spawn_threads(shared, Direction::ToServer)?;
        self.spawn_threads(shared, Direction::ToClient)
    }

    /// Resets both sockets now.
    pub(super) fn cut(&self) {
        self.cut.store(true, Ordering::SeqCst);
        for socket in [Some(&self.client), self.server.get()].into_iter().flatten() {
            // With a linger time of zero, closing the socket sends a reset. Errors are ignored, because the
            // peer may have ended the connection already.
            let _ = set_socket_linger(socket, Some(Duration::ZERO));
            // This wakes the reader and sends nothing; the close that follows sends the reset.
            let _ = socket.shutdown(Shutdown::Read);
        }
    }

    /// Drops all later bytes, and hides the end of each side from the other.
    pub(super) fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::SeqCst);
        for has_lost_bytes in &self.has_lost_bytes {
            has_lost_bytes.store(true, Ordering::SeqCst);
        }
    }

    /// Resets the connection if it has lost bytes, unless it is abandoned.
    pub(super) fn cut_if_broken(&self) {
        if self.is_abandoned.load(Ordering::SeqCst) {
            return;
        }

        if self
            .has_lost_bytes
            .iter()
            .any(|has_lost_bytes| has_lost_bytes.load(Ordering::SeqCst))
        {
            self.cut();
        }
    }

    fn is_cut(&self) -> bool {
        self.cut.load(Ordering::SeqCst)
    }

    /// Starts the two threads of one direction.
    fn spawn_threads(self: &Arc<Self>, shared: &Arc<Shared>, direction: Direction) -> io::Result<()> {
        let (sender, receiver) = Queue::pair();
        let connection = Arc::clone(self);
        let reader_shared = Arc::clone(shared);
        thread::Builder::new()
            .name("fault-proxy-read".into())
            .spawn(move || connection.run_reader(direction, &reader_shared, &sender))?;

        let connection = Arc::clone(self);
        let shared = Arc::clone(shared);
        thread::Builder::new()
            .name("fault-proxy-write".into())
            .spawn(move || connection.run_writer(direction, &shared, &receiver))?;
        Ok(())
    }

    /// The socket from which a direction reads. That of the server is missing if nothing is forwarded.
    fn source(&self, direction: Direction) -> Option<&TcpStream> {
        match direction {
            Direction::ToServer => Some(&self.client),
            Direction::ToClient => self.server.get(),
        }
    }

    /// The socket to which a direction writes.
    fn target(&self, direction: Direction) -> Option<&TcpStream> {
        match direction {
            Direction::ToServer => self.server.get(),
            Direction::ToClient => Some(&self.client),
        }
    }

    /// The reading thread: queues chunks until the stream ends or the connection is cut.
    fn run_reader(&self, direction: Direction, shared: &Shared, queue: &Queue) {
        let Some(mut source) = self.source(direction) else {
            return;
        };

        let mut buffer = vec![0; MAX_CHUNK_BYTES];
        loop {
            let length = match source.read(&mut buffer) {
                Ok(length) => length,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(_) if self.is_abandoned.load(Ordering::SeqCst) => return,
                // `change` also wakes the writers that wait out a delay, so that they see the cut.
                Err(_) => return shared.change(|_| self.cut()),
            };

            if self.is_cut() {
                return;
            }

            let chunk = Chunk {
                read_at: now(),
                bytes: buffer[..length].to_vec(),
            };
            let has_writer_ended = !queue.push(chunk);
            let is_end_of_stream = length == 0;
            if has_writer_ended || is_end_of_stream {
                return;
            }
        }
    }

    /// The writing thread: delays, drops or forwards each chunk. After the first dropped chunk, it drops all
    /// later ones, because TCP never delivers a stream with a gap.
    fn run_writer(&self, direction: Direction, shared: &Shared, queue: &Queue) {
        let target = self.target(direction);
        let has_lost_bytes = &self.has_lost_bytes[direction as usize];

        while let Some(Chunk { read_at, bytes }) = queue.pop() {
            // The loss is marked under the lock. Otherwise, `heal` could miss it, and leave the connection
            // silent.
            let state = self.wait_out_delay(direction, shared, read_at);
            if state.flow[direction as usize].drops(&bytes) {
                has_lost_bytes.store(true, Ordering::SeqCst);
            }

            // The response to a request is lost from now on. A test can see the effect of the request, and heal
            // the proxy, before the response has arrived here.
            let is_request = direction == Direction::ToServer && !bytes.is_empty();
            if is_request && state.flow[Direction::ToClient as usize] == Flow::Drop {
                self.has_lost_bytes[Direction::ToClient as usize].store(true, Ordering::SeqCst);
            }
            drop(state);

            if self.is_cut() {
                return;
            }

            if has_lost_bytes.load(Ordering::SeqCst) {
                shared.dropped.fetch_add(bytes.len() as u64, Ordering::SeqCst);
                continue;
            }

            // Only a connection that discards has no target, and its chunks were dropped above.
            let Some(target) = target else { return };
            if bytes.is_empty() {
                // Pass the end of the stream on. If that fails, the target is disconnected already.
                let _ = target.shutdown(Shutdown::Write);
            } else if self.write_all(target, &bytes).is_err() {
                return shared.change(|_| self.cut());
            } else {
                shared.forwarded_bytes[direction as usize].fetch_add(bytes.len() as u64, Ordering::SeqCst);
            }
        }
    }

    /// Waits until the delay for bytes that were read at `read_at` has passed; returns the state that
    /// applies to them then.
    fn wait_out_delay<'a>(
        &self,
        direction: Direction,
        shared: &'a Shared,
        read_at: Instant,
    ) -> MutexGuard<'a, State> {
        let mut state = shared.state();
        loop {
            let remaining = match state.flow[direction as usize] {
                Flow::Delay(delay) if !self.is_cut() => delay.saturating_sub(read_at.elapsed()),
                _ => return state,
            };

            if remaining.is_zero() {
                return state;
            }

            (state, _) = shared
                .changed
                .wait_timeout(state, remaining)
                .unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Writes all of `bytes`. A write that times out on a full socket is repeated until the connection is
    /// cut.
    fn write_all(&self, mut target: &TcpStream, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match target.write(bytes) {
                Ok(length) => bytes = &bytes[length..],
                Err(error) => match error.kind() {
                    ErrorKind::WouldBlock | ErrorKind::TimedOut if !self.is_cut() => {}
                    ErrorKind::Interrupted => {}
                    _ => return Err(error),
                },
            }
        }

        Ok(())
    }
}
