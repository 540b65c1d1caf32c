//! A TCP proxy that injects network faults between a client and a server.
//!
//! The methods of `FaultProxy` only change a shared `State`. One thread, the acceptor, takes new connections
//! according to it. The threads of each connection (`fault_proxy/connection.rs`) consult it for every chunk
//! of bytes.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    thread::JoinHandle,
    time::Duration,
};

use launcher::Port;

mod connection;
mod queue;

use connection::ProxiedConnection;

/// Further connections are refused. The buffers of a connection are bounded, so the memory of the proxy is
/// too.
const MAX_CONNECTIONS: usize = 1_024;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A TCP proxy on loopback that forwards bytes between clients and one server, and simulates the faults of a
/// network.
///
/// Faults take effect at once, on existing and on later connections, and add up until [`heal`](Self::heal). A
/// connection that has lost bytes is out of step with its protocol, so it never carries bytes again: it stays
/// silent, and is reset when the fault ends. An [abandoned](Self::abandon) connection is not even reset.
#[derive(Debug)]
pub struct FaultProxy {
    shared: Arc<Shared>,
    acceptor: Option<JoinHandle<()>>,
}

/// The direction of traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Requests, from the client to the server.
    ToServer,
    /// Responses, from the server to the client.
    ToClient,
}

/// The counters of a [`FaultProxy`] since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Traffic {
    /// Connections accepted.
    pub connections: u64,
    /// Bytes forwarded to the server.
    pub to_server: u64,
    /// Bytes forwarded to clients.
    pub to_client: u64,
    /// Bytes dropped.
    pub dropped: u64,
}

#[derive(Debug)]
struct Shared {
    port: Port,
    state: Mutex<State>,
    /// Signals every change of `state`.
    changed: Condvar,
    connection_count: AtomicU64,
    /// Indexed by [`Direction`].
    forwarded_bytes: [AtomicU64; 2],
    dropped: AtomicU64,
}

#[derive(Debug)]
struct State {
    /// The server for new connections.
    upstream: SocketAddr,
    /// Indexed by [`Direction`].
    flow: [Flow; 2],
    /// What happens to new connections.
    accept_mode: AcceptMode,
    /// Whether the listener is open.
    is_listening: bool,
    /// Set when the proxy is dropped, which ends the acceptor.
    is_closed: bool,
    /// The connections through the proxy, including some that have ended.
    connections: Vec<Weak<ProxiedConnection>>,
}

/// What happens to the bytes of one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Flow {
    #[default]
    Pass,
    Delay(Duration),
    Drop,
    /// Drops the bytes of a connection from the first chunk on that contains this text.
    DropFrom(&'static str),
}

/// The treatment of new connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum AcceptMode {
    #[default]
    Forward,
    /// Accepts connections and never forwards them.
    Discard,
    /// Accepts connections and abandons them.
    Abandon,
    /// Closes the listener, so the system refuses connections.
    Refuse,
}

impl FaultProxy {
    /// Starts a proxy in front of the server at `upstream`, which need not run yet.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no free port, or if no thread can be started.
    pub fn start(upstream: SocketAddr) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            port: Port::lock()?,
            state: Mutex::new(State {
                upstream,
                flow: [Flow::Pass; 2],
                accept_mode: AcceptMode::Forward,
                is_listening: true,
                is_closed: false,
                connections: Vec::new(),
            }),
            changed: Condvar::new(),
            connection_count: AtomicU64::new(0),
            forwarded_bytes: [AtomicU64::new(0), AtomicU64::new(0)],
            dropped: AtomicU64::new(0),
        });

        let listener = shared.listen()?;
        let for_acceptor = Arc::clone(&shared);
        let acceptor = thread::Builder::new()
            .name("fault-proxy".into())
            .spawn(move || for_acceptor.run_acceptor(listener))?;

        Ok(Self {
            shared,
            acceptor: Some(acceptor),
        })
    }

    /// The address for clients.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.shared.addr()
    }

    /// The traffic so far.
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        let load = |counter: &AtomicU64| counter.load(Ordering::SeqCst);
        let [to_server, to_client] = &self.shared.forwarded_bytes;

        Traffic {
            connections: load(&self.shared.connection_count),
            to_server: load(to_server),
            to_client: load(to_client),
            dropped: load(&self.shared.dropped),
        }
    }

    /// Delays the bytes of one direction by this much, in order. Bytes that already wait follow a later
    /// change of the delay, so a long delay and [`heal`](Self::heal) simulate a partition after which
    /// everything still arrives. At most 1 MiB waits for each connection.
    pub fn delay(&self, direction: Direction, delay: Duration) {
        self.shared
            .change(|state| state.flow[direction as usize] = Flow::Delay(delay));
    }

    /// Drops the bytes of one direction. With [`Direction::ToClient`], the server executes requests, and
    /// their responses are lost, even those that it sends only after [`heal`](Self::heal).
    pub fn drop_bytes(&self, direction: Direction) {
        self.shared
            .change(|state| state.flow[direction as usize] = Flow::Drop);
    }

    /// Drops the bytes of one direction on each connection that carries `text`, from that message on. Use it
    /// to lose a certain message of a client that also sends others, such as heartbeats.
    ///
    /// The text is found only within one read, so the message must be shorter than a few kilobytes.
    pub fn drop_from(&self, direction: Direction, text: &'static str) {
        self.shared
            .change(|state| state.flow[direction as usize] = Flow::DropFrom(text));
    }

    /// Resets all current connections. Later ones are not affected.
    pub fn cut(&self) {
        self.shared
            .change(|state| state.for_each_connection(ProxiedConnection::cut));
    }

    /// Refuses new connections, as if no server were running. Returns once the next one will be refused.
    /// Current connections continue: [`cut`](Self::cut) ends them.
    pub fn refuse(&self) {
        self.shared.change(|state| state.accept_mode = AcceptMode::Refuse);
        // The acceptor blocks in `accept`, and this connection only wakes it. It then closes the listener,
        // and clears `is_listening`.
        drop(TcpStream::connect_timeout(&self.addr(), CONNECT_TIMEOUT));
        self.shared.wait_until(|state| !state.is_listening);

        // A child process that another thread is starting has a copy of the listener until its `exec`.
        while TcpStream::connect_timeout(&self.addr(), CONNECT_TIMEOUT).is_ok() {
            thread::yield_now();
        }
    }

    /// Accepts new connections and never responds: the server does not see them. Bytes on current connections
    /// are dropped.
    pub fn accept_only(&self) {
        self.reopen(AcceptMode::Discard, Flow::Drop);
    }

    /// Makes all current connections silent for good, like a firewall that has forgotten them. Neither side
    /// gets bytes, an end or a reset, even after [`heal`](Self::heal). Later connections are not affected.
    pub fn abandon(&self) {
        self.shared
            .change(|state| state.for_each_connection(ProxiedConnection::abandon));
    }

    /// Simulates a host that has vanished: [abandons](Self::abandon) all current connections, and all new
    /// ones until [`heal`](Self::heal).
    ///
    /// The system still accepts connections and acknowledges packets, so only the client's own timers can
    /// notice the silence.
    pub fn black_hole(&self) {
        self.shared.change(|state| {
            state.accept_mode = AcceptMode::Abandon;
            state.for_each_connection(ProxiedConnection::abandon);
        });
        self.shared.wait_until(|state| state.is_listening);
    }

    /// Forwards new connections to another server, like a name that has got a new address. Current
    /// connections stay with their server.
    pub fn redirect(&self, upstream: SocketAddr) {
        self.shared.change(|state| state.upstream = upstream);
    }

    /// Ends all faults. Returns once the next connection will be accepted. Delayed bytes continue at once,
    /// and connections that lost bytes are reset.
    pub fn heal(&self) {
        self.reopen(AcceptMode::Forward, Flow::Pass);
        self.shared
            .change(|state| state.for_each_connection(ProxiedConnection::cut_if_broken));
    }

    /// Sets the treatment of new connections and of the bytes in both directions, and waits until the
    /// listener is open.
    fn reopen(&self, accept_mode: AcceptMode, flow: Flow) {
        self.shared.change(|state| {
            state.accept_mode = accept_mode;
            state.flow = [flow; 2];
        });
        self.shared.wait_until(|state| state.is_listening);
    }
}

impl Drop for FaultProxy {
    fn drop(&mut self) {
        self.shared.change(|state| {
            state.is_closed = true;
            state.for_each_connection(ProxiedConnection::cut);
        });
        // Wakes the acceptor, so that it sees `is_closed`.
        drop(TcpStream::connect_timeout(&self.addr(), CONNECT_TIMEOUT));

        if let Some(acceptor) = self.acceptor.take() {
            // A panic of the acceptor is ignored: a second one in `drop` could abort the test.
            let _ = acceptor.join();
        }
    }
}

impl Shared {
    fn addr(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port.number()).into()
    }

    fn listen(&self) -> io::Result<TcpListener> {
        TcpListener::bind(self.addr())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `change` under the lock, and wakes all threads that wait for a change of the state.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.state());
        self.changed.notify_all();
        result
    }

    fn wait_until(&self, condition: impl Fn(&State) -> bool) {
        let waiting = self.changed.wait_while(self.state(), |state| !condition(state));
        drop(waiting.unwrap_or_else(PoisonError::into_inner));
    }

    /// The body of the acceptor thread.
    fn run_acceptor(self: Arc<Self>, listener: TcpListener) {
        let mut listener = Some(listener);
        loop {
            // Blocks until a client connects. `refuse` and `drop` connect just to wake this thread.
            // While the listener is closed, this is `None` at once.
            let accepted = listener.as_ref().map(TcpListener::accept);

            let state = self.state();
            if state.is_closed {
                return;
            }
            let accept_mode = state.accept_mode;
            drop(state);

            if accept_mode == AcceptMode::Refuse {
                // Close the listener, tell `refuse` about it, and wait until the fault ends.
                drop(accepted);
                listener = None;
                self.change(|state| state.is_listening = false);
                self.wait_until(|state| state.is_closed || state.accept_mode != AcceptMode::Refuse);
                continue;
            }

            match accepted {
                Some(Ok((client, _))) => {
                    self.connection_count.fetch_add(1, Ordering::SeqCst);
                    self.start_connection(client, accept_mode);
                }
                // A failed `accept` leaves the listener usable.
                Some(Err(_)) => {}
                None => {
                    // The listener was closed by a fault that has ended. If the port cannot be bound, the
                    // next round tries again.
                    listener = self.listen().ok();
                    self.change(|state| state.is_listening |= listener.is_some());
                }
            }
        }
    }

    /// Forwards bytes between `client` and a new connection to the server; resets `client` on failure.
    fn start_connection(self: &Arc<Self>, client: TcpStream, accept_mode: AcceptMode) {
        let connection = Arc::new(ProxiedConnection::new(client));
        if !self.change(|state| state.try_register(&connection)) {
            connection.cut();
            return;
        }

        let started = if accept_mode == AcceptMode::Forward {
            connection.start_forwarding(self)
        } else {
            connection.start_discarding(self)
        };
        if started.is_err() {
            connection.cut();
        }
    }
}

impl Flow {
    fn drops(self, chunk: &[u8]) -> bool {
        match self {
            Self::Pass | Self::Delay(_) => false,
            Self::Drop => true,
            Self::DropFrom(text) => String::from_utf8_lossy(chunk).contains(text),
        }
    }
}

impl State {
    /// Adds a connection, unless the proxy is closed or has too many.
    fn try_register(&mut self, connection: &Arc<ProxiedConnection>) -> bool {
        // Connections that have ended do not count towards the limit.
        self.connections.retain(|other| other.strong_count() > 0);
        if self.is_closed || self.connections.len() >= MAX_CONNECTIONS {
            return false;
        }

        // Decided under the lock, so that `black_hole` misses no connection that is just being accepted.
        if self.accept_mode == AcceptMode::Abandon {
            connection.abandon();
        }

        self.connections.push(Arc::downgrade(connection));
        true
    }

    fn for_each_connection(&mut self, action: impl Fn(&ProxiedConnection)) {
        for connection in self.connections.iter().filter_map(Weak::upgrade) {
            action(&connection);
        }
    }
}
