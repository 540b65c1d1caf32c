//! Why a server cannot start, or has ended.

use std::{error::Error, fmt, io, net::SocketAddr};

/// An error of a [`Server`](super::Server).
#[derive(Debug)]
#[non_exhaustive]
pub enum ServerError {
    /// The system refuses to listen on an address, usually because it is in use.
    Listen {
        /// The address that was requested.
        address: SocketAddr,
        /// The reason of the system.
        source: io::Error,
    },
    /// The listener or the recorder of metrics cannot be set up.
    Start(Box<dyn Error + Send + Sync>),
    /// The task that accepts connections has panicked, or its runtime has ended.
    Ended(Box<dyn Error + Send + Sync>),
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Listen { address, .. } => {
                write!(
                    f,
                    "cannot listen on {address}; choose another port, or use port 0 to get any free port"
                )
            }
            Self::Start(_) => f.write_str("the server cannot start"),
            Self::Ended(_) => f.write_str("the server stopped unexpectedly"),
        }
    }
}

impl Error for ServerError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Listen { source, .. } => Some(source),
            Self::Start(source) | Self::Ended(source) => Some(&**source),
        }
    }
}
