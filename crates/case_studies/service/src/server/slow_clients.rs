//! Wrappers of a socket and of bodies, which end a connection whose client sends or reads too slowly.
//!
//! The wrappers of bodies also mark their [`Connection`] as waiting for the client, or as busy. A server with
//! too many connections closes the waiting ones first.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::BoxError;
use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{Instant, Sleep, sleep},
};

use super::connections::{Connection, Slot};

/// The time that a client earns with each byte of a body: it has to send 1,000 bytes a second on average.
const TIME_PER_BYTE: Duration = Duration::from_millis(1);

/// A socket whose writes fail when the client has accepted nothing for `write_timeout`.
pub(super) struct Socket {
    stream: TcpStream,
    write_timeout: Duration,
    /// Runs while a write is blocked.
    timer: Option<Pin<Box<Sleep>>>,
    /// Counts the connection as open. It is kept here, since the socket outlives the task of its connection
    /// when it becomes a WebSocket.
    _slot: Slot,
}

impl Socket {
    pub(super) const fn new(stream: TcpStream, slot: Slot, write_timeout: Duration) -> Self {
        Self {
            stream,
            write_timeout,
            timer: None,
            _slot: slot,
        }
    }

    /// Passes on the result of a write, or fails if writes have been pending for too long.
    fn with_timeout(
        &mut self,
        cx: &mut Context<'_>,
        write: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if write.is_ready() {
            self.timer = None;
            return write;
        }

        let timer = self
            .timer
            .get_or_insert_with(|| Box::pin(sleep(self.write_timeout)));
        ready!(timer.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.stream).poll_write(cx, buffer);
        self.with_timeout(cx, write)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.stream).poll_write_vectored(cx, buffers);
        self.with_timeout(cx, write)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// The body of a request, which fails when it arrives too slowly.
///
/// The client has a budget of time. Waiting for it uses the budget up, and each byte refills it. Time in
/// which the handler does not request more bytes costs nothing.
pub(super) struct RequestBody {
    body: Incoming,
    connection: Arc<Connection>,
    budget: Duration,
    max_budget: Duration,
    /// Runs while the handler waits, and expires when the budget is used up.
    timer: Option<Pin<Box<Sleep>>>,
}

impl RequestBody {
    pub(super) const fn new(body: Incoming, connection: Arc<Connection>, timeout: Duration) -> Self {
        Self {
            body,
            connection,
            budget: timeout,
            max_budget: timeout,
            timer: None,
        }
    }

    /// Completes when the client has used up its budget.
    fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let timer = self.timer.get_or_insert_with(|| {
            self.connection.set_waiting();
            Box::pin(sleep(self.budget))
        });
        timer.as_mut().poll(cx)
    }

    /// Takes the time that the handler has waited from the budget, and adds what `bytes` have earned.
    fn on_received(&mut self, bytes: usize) {
        if let Some(timer) = self.timer.take() {
            self.connection.set_busy();
            self.budget = timer.deadline().saturating_duration_since(Instant::now());
        }

        let earned = TIME_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
        self.budget = (self.budget + earned).min(self.max_budget);
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
            // No data has come. `ready!` returns `Pending` until the budget is used up.
            ready!(self.poll_timeout(cx));
            return Poll::Ready(Some(Err("the body of the request arrives too slowly".into())));
        };

        let frame = frame.transpose()?;
        // Trailers and the end of the body have no data.
        let data = frame.as_ref().and_then(Frame::data_ref);
        self.on_received(data.map_or(0, Bytes::len));
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The body of a response. When it has been sent, its connection waits for the next request.
pub(super) struct ResponseBody {
    pub(super) body: axum::body::Body,
    /// `None` if the connection becomes a WebSocket, and so stays busy.
    pub(super) connection: Option<Arc<Connection>>,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        if let Some(connection) = &self.connection {
            connection.set_waiting();
        }
    }
}
