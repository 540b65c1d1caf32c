//! TLS for connections to Redis. Without the feature `redis-tls`, [`Tls`] has no values, and a `rediss://`
//! URL is refused.

use crate::{Config, Result};

#[cfg(feature = "redis-tls")]
pub(super) use with_rustls::Tls;

/// Empty, because TLS is not compiled in.
#[cfg(not(feature = "redis-tls"))]
pub(super) enum Tls {}

#[cfg(not(feature = "redis-tls"))]
impl Tls {
    pub(super) fn new(config: &Config) -> Result<Option<Self>> {
        if config.tls().is_none() {
            return Ok(None);
        }

        let text = "tls is not compiled in: backends needs the feature redis-tls";
        Err(crate::Error::new(
            crate::ErrorKind::Unsupported,
            config.scheme().as_str(),
            "connect",
            text,
        ))
    }
}

#[cfg(feature = "redis-tls")]
mod with_rustls {
    use std::fmt::Display;

    use tokio::net::TcpStream;
    use tokio_rustls::{TlsConnector, client::TlsStream, rustls::pki_types::ServerName};

    use super::{Config, Result};
    use crate::{ErrorKind, Retry, redis::error::Failure, tls};

    pub(crate) struct Tls {
        connector: TlsConnector,
        /// The name that the server's certificate must have, instead of the host.
        name: Option<String>,
    }

    impl Tls {
        /// The TLS settings of `config`. Reads the files that it names.
        pub(crate) fn new(config: &Config) -> Result<Option<Self>> {
            let name = config.tls().and_then(|tls| tls.server_name.clone());
            Ok(tls::connector(config)?.map(|connector| Self { connector, name }))
        }

        pub(crate) async fn handshake(
            &self,
            host: &str,
            stream: TcpStream,
        ) -> Result<TlsStream<TcpStream>, Failure> {
            let tls_failure = |kind, retry, error: &dyn Display| {
                Failure::new(
                    kind,
                    retry,
                    format!("cannot set up tls with {host}: {error}").to_lowercase(),
                )
            };

            let name = ServerName::try_from(self.name.as_deref().unwrap_or(host).to_owned())
                .map_err(|error| tls_failure(ErrorKind::Config, Retry::Never, &error))?;

            self.connector
                .connect(name, stream)
                .await
                .map_err(|error| match error.kind() {
                    // A certificate that is not trusted will not be trusted next time.
                    std::io::ErrorKind::InvalidData => tls_failure(ErrorKind::Config, Retry::Never, &error),
                    _ => tls_failure(ErrorKind::Unavailable, Retry::Safe, &error),
                })
        }
    }
}
