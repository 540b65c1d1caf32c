//! Cancels a running statement. PostgreSQL accepts the request only on a separate connection.

use std::{
    convert::Infallible,
    future::{Ready, ready},
    io,
    net::SocketAddr,
    pin::Pin,
    task::{self, Context, Poll},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf, join},
    net::TcpStream,
    time::timeout,
};
use tokio_postgres::{
    CancelToken, Error, NoTls,
    tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream},
};

use super::tls::Tls;
use crate::BoxFuture;

/// PgBouncer keeps a request for up to 10 s while all its connections are in use.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(30);

/// Identifies a cancel request in the protocol. The process id follows it.
const CANCEL_REQUEST_CODE: [u8; 4] = 80_877_102_u32.to_be_bytes();

/// The address of the server that a connection leads to.
#[derive(Clone)]
pub(super) enum Peer {
    Tcp {
        address: SocketAddr,
        /// The name that its certificate has.
        name: String,
    },
    #[cfg(unix)]
    Unix {
        directory: std::path::PathBuf,
        port: u16,
    },
}

/// Sends the cancel request in the background. The server does not report whether the statement was
/// cancelled.
pub(super) fn cancel(token: CancelToken, peer: Peer, tls: Option<Tls>) {
    tokio::spawn(timeout(CANCEL_TIMEOUT, async move {
        match peer {
            Peer::Tcp { address, name } => {
                let stream = TcpStream::connect(address).await.ok()?;
                send(token, stream, &name, tls).await.ok()
            }
            #[cfg(unix)]
            Peer::Unix { directory, port } => {
                let socket = directory.join(format!(".s.PGSQL.{port}"));
                let stream = tokio::net::UnixStream::connect(socket).await.ok()?;
                send(token, stream, "", None).await.ok()
            }
        }
    }));
}

/// The process id that the server or a pooler has announced at the login. The driver reveals it only in a
/// cancel request, so this writes one to memory.
pub(super) async fn announced_pid(token: CancelToken) -> Option<i32> {
    let mut request = Vec::new();
    // `S` is the reply of a server that accepts TLS, in case the driver asks for that.
    let stream = join(&b"S"[..], &mut request);
    token.cancel_query_raw(stream, Unencrypted).await.ok()?;

    let pid = request
        .windows(8)
        .find_map(|bytes| bytes.strip_prefix(&CANCEL_REQUEST_CODE))?;
    pid.try_into().ok().map(i32::from_be_bytes)
}

async fn send<S>(token: CancelToken, stream: S, host: &str, tls: Option<Tls>) -> Result<(), Error>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    // The plain stream is wrapped too: with `sslmode=prefer`, the server may decline TLS.
    let stream = WaitForClose(stream);
    let Some(mut tls) = tls else {
        return token.cancel_query_raw(stream, NoTls).await;
    };

    // Cancelling is best effort: nothing is sent if TLS cannot be set up for this host.
    let Some(connector) = MakeTlsConnect::<WaitForClose<S>>::make_tls_connect(&mut tls, host).ok() else {
        return Ok(());
    };
    token.cancel_query_raw(stream, WaitForCloseTls(connector)).await
}

/// A stream whose shutdown waits until the server has closed the connection. The driver shuts a stream down
/// directly after the request, and without this wait that makes PgBouncer 1.18 crash.
struct WaitForClose<S>(S);

/// Establishes TLS connections as `T` does, and wraps their streams in [`WaitForClose`].
struct WaitForCloseTls<T>(T);

/// Takes the place of TLS for a request that stays in memory.
struct Unencrypted;

impl<S: AsyncRead + AsyncWrite + Unpin> TlsConnect<S> for Unencrypted {
    type Stream = WaitForClose<S>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Stream, Infallible>>;

    fn connect(self, stream: S) -> Self::Future {
        ready(Ok(WaitForClose(stream)))
    }
}

impl<S, T> TlsConnect<S> for WaitForCloseTls<T>
where
    T: TlsConnect<S>,
    T::Future: Send + 'static,
{
    type Stream = WaitForClose<T::Stream>;
    type Error = T::Error;
    type Future = BoxFuture<'static, Result<Self::Stream, T::Error>>;

    fn connect(self, stream: S) -> Self::Future {
        let connecting = self.0.connect(stream);
        Box::pin(async move { Ok(WaitForClose(connecting.await?)) })
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> TlsStream for WaitForClose<S> {
    /// Only a login uses the binding, and a cancel request has none.
    fn channel_binding(&self) -> ChannelBinding {
        ChannelBinding::none()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WaitForClose<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for WaitForClose<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            // Discards whatever arrives, until the server closes its end.
            let mut bytes = [0; 64];
            let mut buffer = ReadBuf::new(&mut bytes);
            let read = task::ready!(Pin::new(&mut self.0).poll_read(context, &mut buffer));
            if read.is_err() || buffer.filled().is_empty() {
                return Pin::new(&mut self.0).poll_shutdown(context);
            }
        }
    }
}
