//! Internal functions that the crates of this workspace share. They may change with any release.

pub use super::{
    blocking, drop_later,
    partition_reader::{Continuity, PartitionReader},
    position::{first_kept, leader_epochs, set_leader_epochs},
    producer::flush,
    rebalance::{Rebalance, Rebalances, commit_offsets, refresh_topics},
    topic::{Admin, Shape, Topic, admin},
};
