//! Helpers for runs that use a server: parsing its URL, a unique name for the data of a run, its memory and its
//! durability.

use std::{
    fmt::Display,
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::Context;
use backends::{BoxFuture, Config, Redis, redis_1::Batch};
use bench::{Durability, Fact, Label, Survives, Usage};

use crate::{Backend, Runtime, driver};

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

/// The memory of the nodes of a Redis.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// One fact for each node, which has the error of a node that does not answer. If the nodes cannot be
    /// found, the only fact has it.
    pub(crate) facts: Vec<Fact>,
    /// The sum over the nodes that answered; `None` if none did.
    pub(crate) used_bytes: Option<u64>,
}

impl Memory {
    fn add_node(&mut self, node: impl Display, used_bytes: u64, resident_bytes: u64) {
        let used = used_bytes as f64 / 1e6;
        let resident = resident_bytes as f64 / 1e6;
        let text = format!("{used:.1} MB of data and buffers, {resident:.1} MB resident");

        self.facts.push(Fact::new(NODE_MEMORY, text).filled_with(node));
        self.used_bytes = Some(used_bytes.saturating_add(self.used_bytes.unwrap_or_default()));
    }
}

/// Asks each Redis node for its memory.
pub(crate) async fn memory(config: &Config) -> Memory {
    let mut memory = Memory::default();
    let nodes = async { Redis::connect(config).await?.memory_of_each().await };
    let nodes = nodes.await.unwrap_or_else(|error| {
        let label = Label::new("node_memory_error", "memory of the servers");
        memory.facts.push(Fact::new(label, error));
        Vec::new()
    });

    for (node, answer) in nodes {
        match answer {
            Ok(answer) => memory.add_node(node, answer.used, answer.resident),
            Err(error) => {
                let fact = Fact::new(NODE_MEMORY, format!("not counted: {error}"));
                memory.facts.push(fact.filled_with(node));
            }
        }
    }
    memory
}

/// The bytes in use on all Redis nodes, counted as the measurement `server_memory` of a report counts them.
/// `None` if no node answers.
pub fn used_memory(config: &Config) -> BoxFuture<'_, Option<f64>> {
    Box::pin(async { Some(memory(config).await.used_bytes? as f64) })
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
    let mut memory = Memory::default();
    assert_eq!(memory.used_bytes, None);

    memory.add_node("a:1", 1_500_000, 9);
    memory.add_node("b:1", 40_000_000, 9);
    assert_eq!(memory.used_bytes, Some(41_500_000));
    assert_eq!(memory.facts[1].name, "memory of b:1");
}
