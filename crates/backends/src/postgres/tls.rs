//! Adapts rustls to the TLS traits of `tokio-postgres`. Without the feature `postgres-tls`, URLs that require
//! TLS are refused.
//!
//! It also provides channel binding: a SCRAM login includes a digest of the server's certificate, which
//! exposes a proxy that decrypts the connection. `tokio-postgres-rustls` 0.14 does the same, but has no
//! digest for certificates that are signed by ECDSA with SHA-512 or SHA-1.

use std::{
    future::{Ready, ready},
    io,
};

use tokio_postgres::tls::{MakeTlsConnect, NoTlsStream, TlsConnect};

use crate::{Config, Result};

#[cfg(feature = "postgres-tls")]
pub(super) use with_rustls::Tls;
#[cfg(not(feature = "postgres-tls"))]
pub(super) type Tls = tokio_postgres::NoTls;

/// Fails the handshake with a server that was asked for TLS and offers it. With `NoTls`, the driver would not ask.
pub(super) struct MissingTls;

impl<S> MakeTlsConnect<S> for MissingTls {
    type Stream = NoTlsStream;
    type TlsConnect = Self;
    type Error = io::Error;

    fn make_tls_connect(&mut self, _: &str) -> io::Result<Self> {
        Ok(Self)
    }
}

impl<S> TlsConnect<S> for MissingTls {
    type Stream = NoTlsStream;
    type Error = io::Error;
    type Future = Ready<io::Result<NoTlsStream>>;

    fn connect(self, _: S) -> Self::Future {
        let text = "the server offers tls, which is not compiled in: enable the feature postgres-tls, or set \
                    sslmode=disable to connect in clear text";
        ready(Err(io::Error::new(io::ErrorKind::InvalidInput, text)))
    }
}

/// The TLS settings of `config`. Reads the files that it names.
#[cfg(not(feature = "postgres-tls"))]
pub(super) fn from_config(config: &Config) -> Result<Option<Tls>> {
    use crate::config::postgres::{ChannelBinding, SslMode};

    let options = config.postgres();
    if options.ssl_mode <= SslMode::Prefer && options.channel_binding != ChannelBinding::Require {
        return Ok(None);
    }

    let text = "tls is not compiled in: backends needs the feature postgres-tls";
    Err(crate::Error::new(
        crate::ErrorKind::Unsupported,
        super::BACKEND,
        "connect",
        text,
    ))
}

/// The TLS settings of `config`. Reads the files that it names.
#[cfg(feature = "postgres-tls")]
pub(super) fn from_config(config: &Config) -> Result<Option<Tls>> {
    Ok(crate::tls::connector(config)?.map(Tls))
}

#[cfg(feature = "postgres-tls")]
mod with_rustls {
    use std::{
        io,
        pin::Pin,
        task::{Context, Poll},
    };

    use sha2::{Digest as _, Sha256, Sha384, Sha512};
    use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
    use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
    use tokio_rustls::{TlsConnector, client, rustls::pki_types::ServerName};

    use crate::{BoxFuture, tls::Certificate};

    #[derive(Clone)]
    pub(crate) struct Tls(pub(crate) TlsConnector);

    /// Makes the handshake with one server.
    pub(crate) struct HostConnector {
        connector: TlsConnector,
        server_name: ServerName<'static>,
    }

    pub(crate) struct EncryptedStream<S>(Box<client::TlsStream<S>>);

    /// A connection below TLS.
    pub(crate) trait Transport: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

    impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Transport for S {}

    impl<S: Transport> MakeTlsConnect<S> for Tls {
        type Stream = EncryptedStream<S>;
        type TlsConnect = HostConnector;
        type Error = io::Error;

        fn make_tls_connect(&mut self, host: &str) -> io::Result<HostConnector> {
            let server_name = ServerName::try_from(host.to_owned())
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
            Ok(HostConnector {
                connector: self.0.clone(),
                server_name,
            })
        }
    }

    impl<S: Transport> TlsConnect<S> for HostConnector {
        type Stream = EncryptedStream<S>;
        type Error = io::Error;
        type Future = BoxFuture<'static, io::Result<EncryptedStream<S>>>;

        fn connect(self, socket: S) -> Self::Future {
            Box::pin(async move {
                let stream = self.connector.connect(self.server_name, socket).await?;
                Ok(EncryptedStream(Box::new(stream)))
            })
        }
    }

    impl<S: Transport> TlsStream for EncryptedStream<S> {
        fn channel_binding(&self) -> ChannelBinding {
            let (_, connection) = self.0.get_ref();
            let server_certificate = connection.peer_certificates().and_then(|chain| chain.first());

            match server_certificate.and_then(|certificate| certificate_digest(certificate)) {
                Some(digest) => ChannelBinding::tls_server_end_point(digest),
                None => ChannelBinding::none(),
            }
        }
    }

    /// The digest of a certificate that identifies the server in a login, by the algorithm of its signature
    /// (RFC 5929, section 4.1).
    fn certificate_digest(certificate: &[u8]) -> Option<Vec<u8>> {
        let oid = Certificate::parse(certificate).ok()?.signature_oid()?;
        match oid.as_bytes() {
            // The last bytes of the object identifier: `1.1.n` is RSA, `4.1` and `4.3.n` are ECDSA. `1.1.5`
            // and `4.1` use SHA-1, for which the RFC prescribes SHA-256.
            [.., 1, 1, 5 | 11] | [.., 4, 1] | [.., 4, 3, 2] => Some(Sha256::digest(certificate).to_vec()),
            [.., 1, 1, 12] | [.., 4, 3, 3] => Some(Sha384::digest(certificate).to_vec()),
            [.., 1, 1, 13] | [.., 4, 3, 4] => Some(Sha512::digest(certificate).to_vec()),
            _ => None,
        }
    }

    impl<S: Transport> AsyncRead for EncryptedStream<S> {
        fn poll_read(
            mut self: Pin<&mut Self>,
            context: &mut Context<'_>,
            buffer: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_read(context, buffer)
        }
    }

    impl<S: Transport> AsyncWrite for EncryptedStream<S> {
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
            Pin::new(&mut self.0).poll_shutdown(context)
        }
    }
}
