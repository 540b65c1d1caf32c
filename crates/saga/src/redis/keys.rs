//! The names of the Redis keys of one partition of a saga log.
//!
//! All share the hash tag `{log:partition}`, so one script can use them on a cluster.

use crate::SagaId;

pub(super) struct Keys {
    /// The prefix of the keys of heads. A head is a hash with the state of a saga.
    pub(super) head_prefix: String,
    /// The prefix of the keys of records.
    pub(super) records_prefix: String,
    /// The sorted set of the ids of all sagas.
    pub(super) all: String,
    /// The sorted set of the ids of the running sagas.
    pub(super) running: String,
    /// The sorted set of the ids of the running sagas, by the end of their lease.
    pub(super) leases: String,
    /// The sorted set of the ids of the sagas that wait for an operator.
    pub(super) parked: String,
    /// The sorted set of the ids of the ended sagas, by the time of their last change.
    pub(super) ended: String,
}

impl Keys {
    pub(super) fn new(log: &str, partition: usize) -> Self {
        let key = |suffix: &str| format!("{{{log}:{partition}}}:saga1:{suffix}");
        Self {
            head_prefix: key("h:"),
            records_prefix: key("r:"),
            all: key("all"),
            running: key("running"),
            leases: key("leases"),
            parked: key("parked"),
            ended: key("ended"),
        }
    }

    /// The keys of the head and the records of a saga.
    pub(super) fn of_saga(&self, saga: &SagaId) -> (String, String) {
        (
            format!("{}{saga}", self.head_prefix),
            format!("{}{saga}", self.records_prefix),
        )
    }

    /// All sorted sets that may contain a saga. The first contains every saga.
    pub(super) fn all_sets(&self) -> [&str; 5] {
        [&self.all, &self.running, &self.leases, &self.parked, &self.ended]
    }
}
