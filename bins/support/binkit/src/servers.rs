//! The servers of a run.

use std::time::{SystemTime, UNIX_EPOCH};

use backends::{BoxFuture, Config, Redis};
use bench::{Fact, Usage};

/// Parses the URL of `flag`. For PostgreSQL, the `PG*` variables fill in what it leaves out.
///
/// # Errors
///
/// Returns an error if the URL is malformed.
pub fn config(flag: &str, url: &str) -> Result<Config, Usage> {
    Config::parse_with_env(url, env).map_err(|error| Usage(format!("{flag}: {error}")))
}

/// Looks up an environment variable. Bytes that are not UTF-8 are replaced, so that such a value is refused
/// rather than ignored.
#[must_use]
pub fn env(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
}

/// The memory of each Redis node, as reported by the node.
#[must_use]
pub fn memory(config: &Config) -> BoxFuture<'_, Vec<Fact>> {
    Box::pin(ask_memory(config))
}

async fn ask_memory(config: &Config) -> Vec<Fact> {
    let megabytes = |bytes: u64| bytes as f64 / 1e6;
    let asked = async { Redis::connect(config).await?.memory().await };
    match asked.await {
        Ok(nodes) => nodes
            .into_iter()
            .map(|node| {
                let used = megabytes(node.used);
                let resident = megabytes(node.resident);
                let value = format!("{used:.1} MB of data and buffers, {resident:.1} MB resident");
                Fact::new(&format!("memory of {}", node.node), value)
            })
            .collect(),
        Err(error) => vec![Fact::new("memory of the servers", error)],
    }
}

/// Returns a unique name that begins with `name:`, so that a run never uses the data of another.
#[must_use]
pub fn run_name(name: &str) -> String {
    #[expect(clippy::disallowed_methods, reason = "the time makes the name unique")]
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("{name}:{:x}-{:x}", now.as_micros(), std::process::id())
}
