//! How many clients a server takes, and how long it waits for them.

use std::time::Duration;

use rustix::process::{Resource, getrlimit};

/// The default never exceeds this many connections, so that their memory is bounded.
const MAX_CONNECTIONS: u64 = 65_536;
/// A quarter of the file descriptors, but at most this many, is left for the storage and the providers.
const MAX_RESERVED_FILES: u64 = 1024;

/// Keeps slow and silent clients from blocking a server.
///
/// ```
/// let limits = service::server::Limits::default().max_connections(1000);
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub(super) client_timeout: Duration,
    pub(super) max_connections: usize,
}

impl Limits {
    /// Sets how long the server waits for a client, at most a day. The default is 30 s.
    ///
    /// A connection is closed if the head of its next request does not arrive within this time, if a body
    /// falls behind 1,000 bytes a second by this time, or if the client accepts no byte of a response for
    /// twice this time. Event streams and WebSockets may be silent for any time.
    #[must_use]
    pub fn client_timeout(self, timeout: Duration) -> Self {
        Self {
            client_timeout: timeout.min(Duration::from_hours(24)),
            ..self
        }
    }

    /// Sets how many connections may be open, from 1 to 65,536. The default follows the limit of the
    /// process on open files.
    ///
    /// At the limit, a new connection replaces the one that has waited longest for its client. It is closed
    /// at once if none waits.
    ///
    /// The default leaves a quarter of the file descriptors (at most 1,024) for the service itself.
    #[must_use]
    pub fn max_connections(self, count: usize) -> Self {
        Self {
            max_connections: count.clamp(1, MAX_CONNECTIONS as usize),
            ..self
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        // `None` means that the process has no limit on open files.
        let max_files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let reserved_files = (max_files / 4).min(MAX_RESERVED_FILES);

        Self {
            client_timeout: Duration::from_secs(30),
            max_connections: (max_files - reserved_files).min(MAX_CONNECTIONS) as usize,
        }
    }
}
