//! The memory and the keys of a Redis.

use std::fmt::Display;

use backends::{BoxFuture, Config, Redis, redis_1::Batch};
use bench::{Fact, Label};

use super::Memory;

const NODE_MEMORY: Label = Label::new("node_memory", "memory of *");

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
