//! A proxy that ends TLS in front of a service.

use std::{io, net::SocketAddr, sync::Arc};

use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::watch,
    task::{JoinHandle, JoinSet},
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{ServerConfig, crypto::aws_lc_rs, pki_types::PrivateKeyDer},
};

use crate::Failed;

/// Accepts HTTPS on this machine, and passes requests and WebSockets on unchanged, with their whole path. It ends when
/// it is dropped.
///
/// A [`Page`](crate::Page) accepts its certificate in each tab that is opened with one of its URLs.
#[derive(Debug)]
pub struct HttpsProxy {
    url: String,
    target: watch::Sender<Option<SocketAddr>>,
    task: JoinHandle<()>,
}

impl HttpsProxy {
    /// Starts without a target, since the service needs the [`url`](Self::url) to start.
    ///
    /// # Errors
    ///
    /// Fails if no port is free.
    ///
    /// # Panics
    ///
    /// Panics outside of a Tokio runtime.
    pub fn start() -> Result<Self, Failed> {
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
        let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![own.cert.der().clone()], key)?;

        let listener = super::listen()?;
        let (target, current_target) = watch::channel(None);
        Ok(Self {
            url: format!("https://{}", listener.local_addr()?),
            target,
            task: tokio::spawn(accept(listener, Arc::new(config).into(), current_target)),
        })
    }

    /// The URL without a trailing slash, such as `https://127.0.0.1:4711`.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Passes new connections to this address, which may begin with `http://`.
    ///
    /// # Errors
    ///
    /// Fails if it is not an IP address with a port.
    pub fn forward_to(&self, address: &str) -> Result<(), Failed> {
        let address = address.trim_start_matches("http://").parse()?;
        self.target.send_replace(Some(address));
        Ok(())
    }
}

impl Drop for HttpsProxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept(listener: TcpListener, tls: TlsAcceptor, target: watch::Receiver<Option<SocketAddr>>) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        connections.spawn(forward(client, tls.clone(), target.clone()));
    }
}

async fn forward(
    client: TcpStream,
    tls: TlsAcceptor,
    target: watch::Receiver<Option<SocketAddr>>,
) -> io::Result<()> {
    let mut client = tls.accept(client).await?;
    let address = target.borrow().ok_or(io::ErrorKind::NotConnected)?;
    let mut service = TcpStream::connect(address).await?;
    copy_bidirectional(&mut client, &mut service).await.map(drop)
}
