//! What the writes of a run survive. Throughputs are comparable only where this is equal.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What an acknowledged write survives, and the settings from which that follows.
///
/// ```
/// use bench::{Durability, Survives};
///
/// let durability = Durability::new(Survives::PowerCut, "appendfsync always");
/// assert_eq!(durability.to_string(), "a power cut (appendfsync always)");
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Durability {
    /// The gravest event that loses no acknowledged write.
    pub survives: Survives,
    /// The settings that decide it, such as `appendonly no`. May be empty.
    pub detail: String,
}

/// The gravest event that loses no acknowledged write. Later variants are stronger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Survives {
    /// The server does not tell.
    Unknown,
    /// The writes are in the memory of this process.
    Nothing,
    /// The end of this process: the writes are in the memory of a server.
    ProcessExit,
    /// A restart of the server: the writes have reached its operating system.
    ServerRestart,
    /// A power cut: the writes are synced to a disk.
    PowerCut,
}

impl Survives {
    /// The event in few enough words for a headline.
    pub(crate) const fn in_two_words(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Nothing => "none",
            Self::ProcessExit => "client exit",
            Self::ServerRestart => "restart",
            Self::PowerCut => "power cut",
        }
    }
}

impl Durability {
    /// Describes the durability in a sentence.
    pub(crate) fn sentence(&self) -> String {
        match self.survives {
            Survives::Unknown => self.to_string(),
            Survives::Nothing if self.detail.is_empty() => "writes are not persisted".to_owned(),
            Survives::Nothing => format!("writes are not persisted ({})", self.detail),
            _ => format!("writes survive {self}"),
        }
    }

    /// Creates a durability. `detail` names the settings that decide it.
    #[must_use]
    pub fn new(survives: Survives, detail: impl Into<String>) -> Self {
        Self {
            survives,
            detail: detail.into(),
        }
    }
}

/// Continues the words "writes survive".
impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.detail.as_str() {
            "" => self.survives.fmt(f),
            detail => write!(f, "{} ({detail})", self.survives),
        }
    }
}

/// Continues the words "writes survive".
impl fmt::Display for Survives {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Unknown => "unknown",
            Self::Nothing => "nothing",
            Self::ProcessExit => "the end of the process",
            Self::ServerRestart => "a restart of the server",
            Self::PowerCut => "a power cut",
        })
    }
}
