//! The names of the keys of a store, and the assignment of streams to shards.
//!
//! ```text
//! {NAME}:events1:shards            the number of shards
//! {NAME:SHARD}:events1             the log of a shard
//! {NAME:SHARD}:events1:large       the number of its last large event
//! {NAME:SHARD}:events1:s:STREAM    the numbers of the events of a stream
//! {NAME:SHARD}:events1:c:STREAM    the commands of a stream
//! {NAME:SHARD}:events1:r:REGISTER  a register: a named value with a revision
//! ```
//!
//! The braces are a hash tag, which puts all keys of a shard into the same slot of a cluster.

use xxhash_rust::xxh3::xxh3_64;

/// The version of the stored format. Another version uses other keys.
const FORMAT: &str = "events1";

#[derive(Debug)]
pub(super) struct Keys {
    logs: Box<[String]>,
}

impl Keys {
    pub(super) fn new(name: &str, shards: u32) -> Self {
        Self {
            logs: (0..shards)
                .map(|shard| format!("{{{name}:{shard}}}:{FORMAT}"))
                .collect(),
        }
    }

    /// The key of the number of shards. It differs from all keys of other stores.
    pub(super) fn shard_count(name: &str) -> String {
        format!("{{{name}}}:{FORMAT}:shards")
    }

    /// The shard of a stream or register. It must never change, in any release.
    pub(super) fn shard(&self, name: &str) -> u32 {
        (xxh3_64(name.as_bytes()) % self.logs.len() as u64) as u32
    }

    pub(super) fn shards(&self) -> u32 {
        self.logs.len() as u32
    }

    /// The keys of all logs, by shard.
    pub(super) fn logs(&self) -> &[String] {
        &self.logs
    }

    /// The key of the numbers of the events of a stream.
    pub(super) fn numbers(&self, stream: &str) -> String {
        self.key_in_shard("s", stream)
    }

    /// The key of the commands of a stream.
    pub(super) fn commands(&self, stream: &str) -> String {
        self.key_in_shard("c", stream)
    }

    /// The key of the number of the last large event of a log.
    pub(super) fn large(&self, shard: u32) -> String {
        format!("{}:large", self.logs[shard as usize])
    }

    pub(super) fn register(&self, name: &str) -> String {
        self.key_in_shard("r", name)
    }

    /// Returns whether a key belongs to this store. The key has to begin with the name of the store.
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.logs.iter().any(|log| {
            key.strip_prefix(log.as_bytes())
                .is_some_and(|suffix| matches!(suffix, [] | b":large" | [b':', b's' | b'c' | b'r', b':', ..]))
        })
    }

    fn key_in_shard(&self, kind: &str, name: &str) -> String {
        format!("{}:{kind}:{name}", self.logs[self.shard(name) as usize])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Existing stores depend on this assignment.
    #[test]
    fn a_stream_is_always_in_the_same_shard() {
        let keys = Keys::new("bank", 16);
        let shards = ["account-alice", "account-bob", "order-7"].map(|stream| keys.shard(stream));
        assert_eq!(shards, [5, 1, 11]);
        assert_eq!(keys.numbers("account-alice"), "{bank:5}:events1:s:account-alice");
    }

    #[test]
    fn no_key_belongs_to_two_stores() {
        // The name `bank:3` looks like the shard 3 of `bank`, which makes a collision most likely.
        let (bank, third) = (Keys::new("bank", 16), Keys::new("bank:3", 16));
        for key in [
            Keys::shard_count("bank:3"),
            third.numbers("a-b"),
            third.commands("a-b"),
            third.logs()[3].clone(),
        ] {
            assert!(!bank.contains(key.as_bytes()), "{key}");
        }

        for key in [
            bank.large(3),
            bank.numbers("a-b"),
            bank.commands("a-b"),
            bank.register("a"),
            bank.logs()[3].clone(),
        ] {
            assert!(
                bank.contains(key.as_bytes()) && !third.contains(key.as_bytes()),
                "{key}"
            );
        }
    }
}
