//! The servers of a run.

use std::time::{SystemTime, UNIX_EPOCH};

use backends::{BoxFuture, Config, Redis};
use bench::{Ceiling, Fact, Measurement, Usage, resp};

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
    Box::pin(query_memory(config))
}

async fn query_memory(config: &Config) -> Vec<Fact> {
    let nodes = async { Redis::connect(config).await?.memory().await };
    match nodes.await {
        Ok(nodes) => nodes
            .iter()
            .map(|node| memory_fact(&node.node, node.used, node.resident))
            .collect(),
        Err(error) => vec![Fact::new("memory of the servers", error)],
    }
}

/// The unit that follows the used memory in the fact of a node.
const USED_UNIT: &str = " MB of data and buffers";

fn memory_fact(node: &str, used_bytes: u64, resident_bytes: u64) -> Fact {
    let used = used_bytes as f64 / 1e6;
    let resident = resident_bytes as f64 / 1e6;
    Fact::new(
        &format!("memory of {node}"),
        format!("{used:.1}{USED_UNIT}, {resident:.1} MB resident"),
    )
}

/// The sum of the used memory in those of `facts` that come from [`memory`], to a tenth of a megabyte for
/// each node.
pub(crate) fn total_memory(facts: &[Fact]) -> Option<Measurement> {
    let used = facts
        .iter()
        .filter_map(|fact| fact.value.split_once(USED_UNIT)?.0.parse::<f64>().ok());
    let megabytes = used.reduce(|sum, node| sum + node)?;

    Some(Measurement::bytes(
        "server_memory",
        "memory of the servers",
        (megabytes * 1e6).round() as u64,
    ))
}

/// Measures bare reads on a Redis server, for a run of `workers` whose operations are `batch` requests each.
/// `None` if the server needs TLS or a login.
#[must_use]
pub fn redis_ceiling(config: &Config, workers: usize, batch: usize) -> Option<Ceiling> {
    /// About the size of a counter or a score, in bytes.
    const PAYLOAD: usize = 16;

    resp::gets(&config.to_string(), PAYLOAD, workers.saturating_mul(batch), batch)
}

/// Returns a unique name that begins with `name:`, so that a run never uses the data of another.
#[must_use]
pub fn run_name(name: &str) -> String {
    #[expect(clippy::disallowed_methods, reason = "the time makes the name unique")]
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("{name}:{:x}-{:x}", now.as_micros(), std::process::id())
}

#[test]
fn the_memory_of_all_nodes_is_added_up() {
    let facts = [
        memory_fact("a:1", 1_500_000, 9),
        Fact::new("loads", 7),
        memory_fact("b:1", 40_000_000, 9),
    ];
    assert_eq!(
        total_memory(&facts).map(|memory| memory.value),
        Some(41_500_000.0)
    );
    assert_eq!(total_memory(&facts[1..2]), None);
}
