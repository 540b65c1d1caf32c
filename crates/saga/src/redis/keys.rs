//! The names of the Redis keys of one partition of a saga log. `redis.rs` says what each key holds.
//!
//! All share the hash tag `{log:partition}`, so one script can use them on a cluster.

use crate::SagaId;

pub(super) struct Keys {
    /// The prefix of the keys of heads.
    pub(super) heads: String,
    /// The prefix of the keys of records.
    pub(super) records: String,
    pub(super) all: String,
    pub(super) running: String,
    pub(super) leases: String,
    pub(super) parked: String,
    pub(super) ended: String,
}

impl Keys {
    pub(super) fn new(log: &str, partition: usize) -> Self {
        let key = |what: &str| format!("{{{log}:{partition}}}:saga1:{what}");
        Self {
            heads: key("h:"),
            records: key("r:"),
            all: key("all"),
            running: key("running"),
            leases: key("leases"),
            parked: key("parked"),
            ended: key("ended"),
        }
    }

    /// The keys of the head and the records of a saga.
    pub(super) fn of(&self, saga: &SagaId) -> (String, String) {
        (format!("{}{saga}", self.heads), format!("{}{saga}", self.records))
    }

    /// All sorted sets that may contain a saga. The first contains every saga.
    pub(super) fn everywhere(&self) -> [&str; 5] {
        [&self.all, &self.running, &self.leases, &self.parked, &self.ended]
    }
}
