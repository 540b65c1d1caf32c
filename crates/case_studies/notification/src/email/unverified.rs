//! STARTTLS with any certificate, for a server to which plain text is allowed as well. The certificate of such a
//! relay is usually self-signed, has another name, or is of X.509 version 1.
//!
//! `lettre` parses the certificate even when it verifies nothing, which fails for version 1. It takes no other
//! verifier either, so the handshake is done here.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use lettre::transport::smtp::client::AsyncTokioStream;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpStream, lookup_host},
    time::timeout,
};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        self, ClientConfig, DigitallySignedStruct, SignatureScheme,
        client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        crypto::aws_lc_rs,
        pki_types::{CertificateDer, ServerName, UnixTime},
    },
};

/// Encrypts connections to one server, and does not check who that is.
#[derive(Debug)]
pub(super) struct UnverifiedTls {
    config: Arc<ClientConfig>,
    /// `None` for a host like `127.1`, which a resolver accepts, but a handshake does not.
    name: Option<ServerName<'static>>,
}

impl UnverifiedTls {
    pub(super) fn new(host: &str) -> Result<Self, rustls::Error> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let schemes = provider.signature_verification_algorithms.supported_schemes();
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyCertificate { schemes }))
            .with_no_client_auth();

        Ok(Self {
            config: Arc::new(config),
            name: ServerName::try_from(host.to_owned()).ok(),
        })
    }

    /// Does the handshake on a connection whose server has accepted `STARTTLS`.
    pub(super) async fn encrypt(&self, socket: std::net::TcpStream) -> io::Result<Encrypted> {
        let name = match &self.name {
            Some(name) => name.clone(),
            None => socket.peer_addr()?.ip().into(),
        };

        let connector = TlsConnector::from(Arc::clone(&self.config));
        Ok(Encrypted {
            greeting: b"220 encrypted\r\n",
            stream: connector.connect(name, TcpStream::from_std(socket)?).await?,
        })
    }
}

/// Connects to the first address of `server` that accepts within `max_wait`, and returns two handles of that
/// connection. `lettre` does not give its handle back, so the second one is for [`UnverifiedTls::encrypt`].
pub(super) async fn open_socket(
    server: (&str, u16),
    max_wait: Duration,
) -> io::Result<(TcpStream, std::net::TcpStream)> {
    let mut connected = Err(io::Error::other("the host has no address"));
    for address in lookup_host(server).await? {
        connected = timeout(max_wait, TcpStream::connect(address))
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        if connected.is_ok() {
            break;
        }
    }

    let socket = connected?.into_std()?;
    // Otherwise the last line of each mail would wait until the server has acknowledged the others.
    socket.set_nodelay(true)?;
    Ok((TcpStream::from_std(socket.try_clone()?)?, socket))
}

/// A connection after `STARTTLS`, which `lettre` takes for a new one.
#[derive(Debug)]
pub(super) struct Encrypted {
    /// What is read first. `lettre` waits for a greeting, but the server does not repeat its own.
    greeting: &'static [u8],
    stream: TlsStream<TcpStream>,
}

impl AsyncTokioStream for Encrypted {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.stream.get_ref().0.peer_addr()
    }
}

impl AsyncRead for Encrypted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.greeting.is_empty() {
            Pin::new(&mut self.stream).poll_read(context, buffer)
        } else {
            Pin::new(&mut self.greeting).poll_read(context, buffer)
        }
    }
}

impl AsyncWrite for Encrypted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// Does not read the certificate at all. Checking the signature of the handshake with its key would prove nothing,
/// since anybody can sign for a certificate of their own.
#[derive(Debug)]
struct AnyCertificate {
    schemes: Vec<SignatureScheme>,
}

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes.clone()
    }
}
