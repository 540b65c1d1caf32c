//! Helpers for runs that use a server: parsing its URL, a unique name for the data of a run, its memory and its
//! durability.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context;
use backends::Config;
use bench::{Durability, Fact, Survives, Usage};

use crate::{Backend, Runtime, driver};

#[cfg(feature = "redis")]
mod redis;

#[cfg(feature = "redis")]
pub(crate) use self::redis::memory;
#[cfg(feature = "redis")]
pub use self::redis::{remove_keys, used_memory};

/// Parses `url`, the value of the command line flag `flag`, which errors name. For PostgreSQL, the `PG*`
/// environment variables fill in what the URL leaves out.
///
/// # Errors
///
/// Returns an error if the URL is malformed.
pub fn config(flag: &str, url: &str) -> Result<Config, Usage> {
    Config::parse(url).map_err(|error| Usage(format!("{flag}: {error}")))
}

/// The memory of the nodes of a Redis.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// One fact for each node, which has the error of a node that does not answer. If the nodes cannot be
    /// found, the only fact has it.
    pub(crate) facts: Vec<Fact>,
    /// The sum over the nodes that answered; `None` if none did.
    pub(crate) used_bytes: Option<u64>,
}

/// Returns `name:TIME-PID`, with the Unix time in microseconds and the process id in hexadecimal. A run
/// stores its data under this name, so that it never uses the data of another.
#[must_use]
pub fn run_name(name: &str) -> String {
    format!("{name}:{:x}-{:x}", unix_micros(), std::process::id())
}

pub(crate) fn unix_micros() -> u128 {
    #[expect(clippy::disallowed_methods, reason = "the time makes a name unique")]
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    now.as_micros()
}

/// Reads the settings of a server, and says what a write survives once the server has acknowledged it. "A
/// restart" includes one after a kill. Of a cluster, one node is asked.
///
/// The result is [`Survives::Unknown`], with the reason, if the server does not answer, or hides its settings
/// as hosted ones do.
#[must_use]
pub fn durability(runtime: &Runtime, server: &Config) -> Durability {
    Backend::of(server)
        .and_then(driver::of)
        .context("this command cannot ask such a server")
        .and_then(|driver| driver.durability(runtime, server))
        .unwrap_or_else(|error| Durability::new(Survives::Unknown, error.to_string()))
}
