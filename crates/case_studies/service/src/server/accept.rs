//! Accepts connections, and runs HTTP/1 on each of them.
//!
//! `axum::serve` does the same, but waits for a silent client for ever, and takes connections until the
//! process has no file descriptor left.
//!
//! At the limit of connections, the one that has waited longest for its client is *evicted*: closed for a new
//! one. A connection is *busy*, and safe from that, while the server works on its request or response.

use std::{
    convert::Infallible,
    io,
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use axum::{
    Router,
    extract::ConnectInfo,
    http::{Request, Response, StatusCode},
};
use backends::BoxFuture;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    time::{sleep, timeout},
};
use tower_service::Service;

use super::{
    Limits, ServerError,
    connections::{Connection, Connections, Slot},
    log::{SERVER_TARGET, Throttle},
    slow_clients::{RequestBody, ResponseBody, Socket},
};

/// How long responses in progress may take after the shutdown has begun.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause after the system has refused to accept a connection.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Listens on an address; port 0 selects a free port.
///
/// Cancel safe.
///
/// # Errors
///
/// [`ServerError::Listen`] if the address is in use, or does not belong to this machine.
pub async fn listen(address: SocketAddr) -> Result<TcpListener, ServerError> {
    let listener = TcpListener::bind(address).await;
    listener.map_err(|source| ServerError::Listen { address, source })
}

/// Serves `routes` until `shutdown` completes, and then finishes responses in progress for at most three
/// seconds: the event stream of a page never ends by itself. Handlers find the address of the client in
/// `ConnectInfo<SocketAddr>`.
///
/// If the future is dropped, open connections finish their responses in the background.
pub fn serve(
    listener: TcpListener,
    routes: Router,
    limits: Limits,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    // Boxed, so that the server is compiled once, in this crate, for all binaries.
    Box::pin(async move {
        let shared = Arc::new(Shared {
            // Prepares the handlers once, and not for each request.
            routes: routes.with_state(()),
            limits,
            timeout_log: Throttle::default(),
        });

        // The task of each connection has a receiver until it ends. So one channel both tells the tasks to
        // close, and shows by `closed` when all have done so.
        let closing = watch::Sender::new(());
        tokio::select! {
            () = accept_all(listener, shared, &closing) => {}
            () = shutdown => {}
        }

        closing.send_replace(());
        // A timeout is no error: an event stream never ends by itself.
        let _ = timeout(DRAIN_TIMEOUT, closing.closed()).await;
    })
}

/// What all connections share.
struct Shared {
    routes: Router,
    limits: Limits,
    /// Limits how often closing a silent client is logged.
    timeout_log: Throttle,
}

/// Starts a task for each connection, and never returns.
async fn accept_all(listener: TcpListener, shared: Arc<Shared>, closing: &watch::Sender<()>) {
    let connections = Arc::new(Connections::new(shared.limits.max_connections));
    let error_log = Throttle::default();

    for id in 0..u64::MAX {
        match listener.accept().await {
            Ok((stream, peer)) => {
                // Without a slot, all connections are busy, and dropping `stream` closes the new
                // one.
                if let Some(slot) = connections.admit(id).await {
                    tokio::spawn(run_connection(
                        stream,
                        peer,
                        slot,
                        Arc::clone(&shared),
                        closing.subscribe(),
                    ));
                }
            }
            // The client has left while it was in the queue of the listener.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            // Usually, other parts of the process have used up its file descriptors.
            Err(error) => {
                // The throttle returns `Some` when it is time for another log line.
                if error_log.record_event().is_some() {
                    tracing::warn!(target: SERVER_TARGET, "connections cannot be accepted: {error}");
                }
                // Closing a connection that waits for its client frees a descriptor.
                connections.evict();
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// Serves the requests of one connection, until it ends, is evicted, or becomes a WebSocket.
async fn run_connection(
    stream: TcpStream,
    peer: SocketAddr,
    slot: Slot,
    shared: Arc<Shared>,
    mut closing: watch::Receiver<()>,
) {
    // A server-sent event is a small packet, which must not be delayed. If this fails, the connection still
    // works.
    let _ = stream.set_nodelay(true);

    let client_timeout = shared.limits.client_timeout;
    let connection = Arc::clone(&slot.connection);
    // A client may read nothing of a response for twice as long, as `Limits::client_timeout` documents.
    let write_timeout = 2 * client_timeout;
    // The socket keeps the slot, which counts the connection as open.
    let socket = Socket::new(stream, slot, write_timeout);

    let has_sent_request = AtomicBool::new(false);
    let service = service_fn(|request| {
        has_sent_request.store(true, Ordering::Relaxed);
        respond(request, peer, Arc::clone(&connection), Arc::clone(&shared))
    });

    let http = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(client_timeout)
        .serve_connection(TokioIo::new(socket), service)
        .with_upgrades();
    let mut http = pin!(http);

    let result = tokio::select! {
        result = &mut http => result,
        () = connection.evicted() => return,
        _ = closing.changed() => {
            http.as_mut().graceful_shutdown();
            http.await
        }
    };

    // It is normal that a connection is idle after its requests, so that is not logged.
    let has_timed_out = result.is_err_and(|error| error.is_timeout());
    let is_silent = has_timed_out && !has_sent_request.load(Ordering::Relaxed);
    if is_silent && let Some(connections) = shared.timeout_log.record_event() {
        tracing::info!(target: SERVER_TARGET, connections, %peer, "closed connections that sent no request in time");
    }
}

/// Passes a request to the routes. The connection is busy until the response has been sent.
async fn respond(
    request: Request<Incoming>,
    peer: SocketAddr,
    connection: Arc<Connection>,
    shared: Arc<Shared>,
) -> Result<Response<ResponseBody>, Infallible> {
    connection.set_busy();

    let client_timeout = shared.limits.client_timeout;
    let mut request = request.map(|body| RequestBody::new(body, Arc::clone(&connection), client_timeout));
    request.extensions_mut().insert(ConnectInfo(peer));

    let response = shared.routes.clone().call(request).await?;

    let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    // The body marks the connection as idle when it is dropped. A WebSocket has to stay busy.
    let connection = (!is_upgrade).then_some(connection);
    Ok(response.map(|body| ResponseBody { body, connection }))
}
