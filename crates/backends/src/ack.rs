//! Acknowledgement levels: how many copies of a write have to exist before it counts as done.

use std::{fmt, str::FromStr};

use crate::{Error, ErrorKind, Result};

/// How durable a write must be before it is acknowledged: only in the server's memory, also on replicas, or
/// also on disk. This determines which writes a failover or a restart can lose.
///
/// ```
/// use backends::Ack;
///
/// let ack: Ack = "replicas:2".parse()?;
/// assert!(!ack.is_satisfied(1, false));
/// # Ok::<(), backends::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Ack {
    /// Does not wait for any copy. A failover, or a restart from disk, may lose the latest writes.
    #[default]
    None,
    /// Waits until this many replicas have the write in memory (`WAIT`). The write can still be lost if a
    /// failover promotes a replica that does not have it.
    Replicas(u32),
    /// Waits until the write is on disk (`WAITAOF`). This needs Redis or Valkey 7.2 or later, with append-only
    /// files enabled. The servers must also pass a check that they really sync to disk before they reply.
    Fsync {
        /// Whether the write must be on the server's own disk.
        local: bool,
        /// How many replicas must have the write on disk.
        replicas: u32,
    },
}

impl Ack {
    /// Returns `true` if a write that has reached `replicas` replicas meets this level. `fsynced` says whether
    /// the write is on the server's own disk.
    #[must_use]
    pub const fn is_satisfied(self, replicas: u32, fsynced: bool) -> bool {
        match self {
            Self::None => true,
            Self::Replicas(wanted) => replicas >= wanted,
            Self::Fsync {
                local,
                replicas: wanted,
            } => (fsynced || !local) && replicas >= wanted,
        }
    }
}

/// Writes the level in the format that [`FromStr`] parses, such as `replicas:2`.
impl fmt::Display for Ack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("none"),
            Self::Replicas(replicas) => write!(f, "replicas:{replicas}"),
            Self::Fsync {
                local: true,
                replicas: 0,
            } => f.write_str("fsync:local"),
            Self::Fsync {
                local: true,
                replicas,
            } => write!(f, "fsync:local+{replicas}"),
            Self::Fsync {
                local: false,
                replicas,
            } => write!(f, "fsync:{replicas}"),
        }
    }
}

impl FromStr for Ack {
    type Err = Error;

    /// Parses `none`, `replicas:2`, `fsync:local`, `fsync:local+1` and `fsync:1`.
    fn from_str(text: &str) -> Result<Self> {
        let lower = text.trim().to_lowercase();
        let ack = match lower.split_once(':') {
            None => (lower == "none").then_some(Self::None),
            Some(("replicas", count)) => count.parse().ok().map(Self::Replicas),
            Some(("fsync", "local")) => Some(Self::Fsync {
                local: true,
                replicas: 0,
            }),
            Some(("fsync", disks)) => {
                let local = disks.starts_with("local+");
                let count = disks.strip_prefix("local+").unwrap_or(disks);
                count.parse().ok().map(|replicas| Self::Fsync { local, replicas })
            }
            Some(_) => None,
        };

        ack.ok_or_else(|| {
            let message = format!(
                "{} is not an acknowledgement level: use none, replicas:N, fsync:local or fsync:local+N",
                crate::__private::quote(text)
            );
            Error::new(ErrorKind::Invalid, "backends", "parse", message)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn display_round_trips_and_malformed_levels_are_refused() {
        let fsync = |local, replicas| Ack::Fsync { local, replicas };
        for ack in [
            Ack::None,
            Ack::Replicas(2),
            fsync(true, 0),
            fsync(true, 1),
            fsync(false, 3),
        ] {
            assert_eq!(ack.to_string().parse::<Ack>().unwrap(), ack);
        }

        assert_eq!("Replicas:1".parse::<Ack>().unwrap(), Ack::Replicas(1));
        for wrong in ["", "replicas", "replicas:-1", "fsync", "fsync:", "disk:1"] {
            assert!(wrong.parse::<Ack>().is_err(), "{wrong}");
        }
    }
}
