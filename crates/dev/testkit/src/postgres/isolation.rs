//! Sets the default isolation level in a PostgreSQL URL, so that a test can run at each level.

use std::env;

use crate::Backend;

/// An isolation level of PostgreSQL, as the default of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// `READ COMMITTED`, the default of a server.
    ReadCommitted,
    /// `REPEATABLE READ`.
    RepeatableRead,
    /// `SERIALIZABLE`.
    Serializable,
}

impl Isolation {
    /// All levels.
    pub const ALL: [Self; 3] = [Self::ReadCommitted, Self::RepeatableRead, Self::Serializable];

    /// The name of the level in trials.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::ReadCommitted => "read_committed",
            Self::RepeatableRead => "repeatable_read",
            Self::Serializable => "serializable",
        }
    }

    /// Makes this level the default of the sessions of `url`, as `ALTER DATABASE` does for all sessions.
    ///
    /// Returns `None` for the stricter levels if `POSTGRES_TEST_URL` names the server: it may be a pooler,
    /// which refuses `options`.
    #[must_use]
    pub fn apply(self, url: &str) -> Option<String> {
        if self == Self::ReadCommitted {
            return Some(url.to_owned());
        }

        if env::var(Backend::Postgres.url_variable()).is_ok_and(|url| !url.is_empty()) {
            return None;
        }

        // Within `options`, a space is escaped by a backslash. Decoded, the result is
        // `-c default_transaction_isolation=repeatable\ read`.
        let level = self.name().replace('_', "%5C%20");
        let separator = if url.contains('?') { '&' } else { '?' };
        Some(format!(
            "{url}{separator}options=-c%20default_transaction_isolation%3D{level}"
        ))
    }
}
