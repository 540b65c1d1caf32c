//! Commits the offsets of a group, and tells a member that the group has left behind from a commit that has failed.

use backends::__private::kafka::{commit_offsets, set_leader_epochs};
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{CommitMode, Consumer as _},
    error::{KafkaError, KafkaResult},
    types::RDKafkaErrorCode as Code,
};

use super::partition::{Commit, Consumer};

/// How a commit without an error has ended.
pub(super) enum CommitOutcome {
    Accepted,
    /// The group has moved on without this member, so repeating the commit is of no use.
    Fenced(KafkaError),
}

pub(super) fn commit_list(topic: &str, commits: &[(i32, Commit)]) -> KafkaResult<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    for (partition, commit) in commits {
        let mut element = list.add_partition(topic, *partition);
        element.set_offset(Offset::Offset(commit.offset))?;
        element.set_metadata(&commit.metadata);
    }

    let epochs: Vec<i32> = commits.iter().map(|(_, commit)| commit.leader_epoch).collect();
    set_leader_epochs(&mut list, &epochs);
    Ok(list)
}

/// Commits, and blocks until the brokers have replied.
pub(super) fn commit_sync(consumer: &Consumer, list: &TopicPartitionList) -> KafkaResult<CommitOutcome> {
    match commit_offsets(consumer, list, CommitMode::Sync) {
        Ok(()) => Ok(CommitOutcome::Accepted),
        Err(error) if consumer.assignment_lost() || is_fenced(&error) => Ok(CommitOutcome::Fenced(error)),
        // The brokers have removed this member, and then its empty group.
        Err(error @ KafkaError::ConsumerCommit(Code::GroupIdNotFound)) => Ok(CommitOutcome::Fenced(error)),
        Err(error) => Err(error),
    }
}

/// Whether the brokers have refused a commit because the group has changed, or is changing.
pub(super) fn is_fenced(error: &KafkaError) -> bool {
    matches!(
        error.rdkafka_error_code(),
        Some(
            Code::UnknownMemberId
                | Code::IllegalGeneration
                | Code::FencedInstanceId
                | Code::RebalanceInProgress
        )
    )
}
