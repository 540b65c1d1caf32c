//! Helpers for runs that use a server: parsing its URL, a unique name for the data of a run, its memory and its
//! durability.

use std::{
    io,
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::Context;
use backends::{BoxFuture, Config, Redis, redis_1::Batch};
use bench::{Durability, Label, Measurement, Survives, Usage};

use crate::{Backend, Ceiling, Fact, Runtime, driver};

const NODE_MEMORY: Label = Label::new("node_memory", "memory of *");

/// Parses `url`, the value of the command line flag `flag`, which errors name. For PostgreSQL, the `PG*`
/// environment variables fill in what the URL leaves out.
///
/// # Errors
///
/// Returns an error if the URL is malformed.
pub fn config(flag: &str, url: &str) -> Result<Config, Usage> {
    Config::parse(url).map_err(|error| Usage(format!("{flag}: {error}")))
}

/// Asks each Redis node for its memory, and returns one fact for each. The fact of a node that does not
/// answer has the error. If the nodes cannot be found, the only fact has it.
#[must_use]
pub fn memory(config: &Config) -> BoxFuture<'_, Vec<Fact>> {
    Box::pin(query_memory(config))
}

async fn query_memory(config: &Config) -> Vec<Fact> {
    let nodes = async { Redis::connect(config).await?.memory_of_each().await };
    match nodes.await {
        Ok(nodes) => nodes
            .into_iter()
            .map(|(node, memory)| match memory {
                Ok(memory) => memory_fact(memory.used, memory.resident).filled_with(node),
                Err(error) => Fact::new(NODE_MEMORY, format!("not counted: {error}")).filled_with(node),
            })
            .collect(),
        Err(error) => vec![Fact::new(
            Label::new("node_memory_error", "memory of the servers"),
            error,
        )],
    }
}

/// The bytes in use on all Redis nodes, counted as the measurement `server_memory` of a report counts them.
/// `None` if no node answers.
#[must_use]
pub fn used_memory(config: &Config) -> BoxFuture<'_, Option<f64>> {
    Box::pin(async { Some(total_memory(&query_memory(config).await)?.value) })
}

fn memory_fact(used_bytes: u64, resident_bytes: u64) -> Fact {
    let used = used_bytes as f64 / 1e6;
    let resident = resident_bytes as f64 / 1e6;
    let text = format!("{used:.1} MB of data and buffers, {resident:.1} MB resident");
    Fact {
        server_bytes: Some(used_bytes),
        ..Fact::new(NODE_MEMORY, text)
    }
}

/// Adds up the used memory of the nodes that answered; `None` if no fact comes from [`memory`].
pub(crate) fn total_memory(facts: &[Fact]) -> Option<Measurement> {
    let nodes = facts.iter().filter_map(|fact| fact.server_bytes);
    let sum = nodes.reduce(u64::saturating_add)?;
    Some(Measurement::bytes("server_memory", "memory of the servers", sum))
}

/// Returns the ceiling of a server, or says on standard error why the report will have none.
#[must_use]
pub fn ceiling_or_note(measured: io::Result<bench::Ceiling>) -> Option<Ceiling> {
    measured
        .map(|bare| Ceiling::new(Label::new("server", "*"), bare.ops_per_s).filled_with(bare.name))
        .inspect_err(|error| {
            bench::print_error(&format!("note: the server's ceiling is not measured: {error}"));
        })
        .ok()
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

/// Removes the keys that begin with `prefix`, and that `is_selected` accepts, from all Redis masters. A
/// dropped call may have removed some.
///
/// # Errors
///
/// Returns the errors of the server, which must allow `SCAN` and `UNLINK`.
pub async fn remove_keys(
    server: &Config,
    prefix: &str,
    is_selected: impl Fn(&[u8]) -> bool,
) -> backends::Result<()> {
    let redis = Redis::connect(server).await?;

    let mut scan = redis.scan(prefix.as_bytes()).await?;
    while let Some(keys) = scan.next().await? {
        let mut unlink = Batch::with_capacity(keys.len());
        for key in keys.iter().filter(|key| is_selected(key)) {
            unlink.push_filled(&[b"UNLINK"], key.len(), |out| out.extend(key));
        }
        for reply in redis.connection()?.send("remove", &unlink).await {
            reply?;
        }
    }
    Ok(())
}

#[test]
fn the_memory_of_all_nodes_is_added_up() {
    let facts = [
        memory_fact(1_500_000, 9),
        Fact::new(Label::new("loads", "loads"), 7),
        memory_fact(40_000_000, 9),
    ];
    assert_eq!(
        total_memory(&facts).map(|memory| memory.value),
        Some(41_500_000.0)
    );
    assert_eq!(total_memory(&facts[1..2]), None);
}
