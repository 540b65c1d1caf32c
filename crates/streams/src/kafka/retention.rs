//! Asks the brokers which records their retention is about to delete.
//!
//! Brokers delete only from the start of a partition, so a record stays for as long as an earlier one does, whatever its own
//! timestamp is. The expiring records therefore end at the first one with a later timestamp than the cutoff, which the
//! brokers can look up.

use std::{collections::HashMap, sync::Arc, time::Duration};

use backends::{
    __private::kafka::{Topic, ask_leader, blocking},
    Result,
};
use clock::{Clock as _, Time, WallClock};
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _},
    error::KafkaResult,
};
use tokio::{task::JoinSet, time::Instant};

use super::{Inner, SETTINGS_TIMEOUT, topic::POLICY};
use crate::{
    EntryId,
    algorithm::retention::{Expiring, Retention},
};

const OP: &str = "retention";

/// The lookups of one member. Each runs on a task of its own, so that a slow broker holds up no record.
pub(super) struct RetentionWatch {
    stream: Arc<Inner>,
    group: Arc<str>,
    lookup: JoinSet<Result<Option<Lookup>>>,
    interval: Duration,
    started_at: Instant,
    /// Whether the last lookup has failed, which is logged once.
    is_failing: bool,
}

/// What the brokers have replied.
struct Lookup {
    retention: Option<Retention>,
    expiring: Expiring,
}

impl RetentionWatch {
    pub(super) fn new(stream: Arc<Inner>, group: &str) -> Self {
        Self {
            interval: interval_of(stream.retention),
            stream,
            group: group.into(),
            lookup: JoinSet::new(),
            started_at: Instant::now(),
            is_failing: false,
        }
    }

    /// Returns the result of a lookup that has ended, or starts one if that is due. `read_ends` has the offset after the
    /// last record that the member has read in each partition.
    pub(super) fn poll(&mut self, read_ends: impl Iterator<Item = (i32, u64)>) -> Option<Expiring> {
        if self.lookup.is_empty() && self.started_at.elapsed() >= self.interval {
            self.started_at = Instant::now();
            let (stream, group) = (Arc::clone(&self.stream), Arc::clone(&self.group));
            self.lookup.spawn(look_up(stream, group, read_ends.collect()));
        }

        let cause = match self.lookup.try_join_next()?.ok()? {
            Ok(Some(Lookup { retention, expiring })) => {
                (self.interval, self.is_failing) = (interval_of(retention), false);
                return Some(expiring);
            }
            Ok(None) => "grant the permission DescribeConfigs".to_owned(),
            Err(error) => error.to_string(),
        };

        if !self.is_failing {
            self.is_failing = true;
            topic_of(&self.stream).warn(&format!(
                "may delete records that keep failing before they become dead letters, because its retention is unknown: {cause}"
            ));
        }
        None
    }
}

/// Returns the retention in a topic's settings, or `None` if it deletes no record for its age.
pub(super) fn retention_of(settings: &HashMap<String, String>) -> Option<Retention> {
    // No limit is -1.
    let millis = settings.get("retention.ms")?.parse().ok()?;
    let deletes = settings
        .get(POLICY)
        .is_none_or(|policy| policy.contains("delete"));
    deletes.then(|| Retention(Duration::from_millis(millis)))
}

/// Returns `None` without the permission to read the topic's settings.
async fn look_up(stream: Arc<Inner>, group: Arc<str>, read_ends: Vec<(i32, u64)>) -> Result<Option<Lookup>> {
    // An operator may have raised the retention, to gain time.
    let settings = topic_of(&stream).settings(SETTINGS_TIMEOUT).await?;
    if settings.is_empty() {
        return Ok(None);
    }

    let retention = retention_of(&settings);
    let ends = match retention.filter(|_| !read_ends.is_empty()) {
        Some(retention) => {
            let cutoff = retention.cutoff(WallClock.now());
            blocking(OP, move || find_ends(&stream, &group, cutoff, &read_ends)).await?
        }
        None => Vec::new(),
    };

    let grace = retention.map_or(Duration::ZERO, Retention::grace);
    let expiring = Expiring { ends, grace };
    Ok(Some(Lookup { retention, expiring }))
}

/// Returns where the records from before `cutoff` end in each partition whose leader replies. Blocks.
fn find_ends(
    stream: &Inner,
    group: &str,
    cutoff: Time,
    read_ends: &[(i32, u64)],
) -> KafkaResult<Vec<EntryId>> {
    // The driver takes the time in the place of an offset.
    let time = Offset::Offset((cutoff.as_micros() / 1_000).cast_signed());
    let mut times = TopicPartitionList::new();
    for (partition, _) in read_ends {
        times.add_partition_offset(&stream.name, *partition, time)?;
    }

    // The member's own client could not leave its group during this call.
    let client: BaseConsumer = stream.consumer_config(group).create()?;
    let reply = ask_leader(client.client(), &stream.name, SETTINGS_TIMEOUT, |timeout| {
        client.offsets_for_times(times.clone(), timeout)
    })?;

    let ends = read_ends.iter().filter_map(|&(partition, read_end)| {
        let answer = reply.find_partition(&stream.name, partition)?;
        answer.error().ok()?;

        let end = match answer.offset() {
            // The driver leaves the time in place if it has skipped the partition.
            unanswered if unanswered == time => return None,
            Offset::Offset(offset) => offset.cast_unsigned(),
            // No record is recent. That says nothing about those that were appended after the request.
            Offset::End => read_end,
            _ => return None,
        };
        Some(EntryId::at_offset(partition.cast_unsigned(), end))
    });
    Ok(ends.collect())
}

fn interval_of(retention: Option<Retention>) -> Duration {
    retention.map_or(Retention::MAX_INTERVAL, Retention::interval)
}

fn topic_of(stream: &Inner) -> Topic<'_> {
    Topic {
        kafka: &stream.kafka,
        op: OP,
        name: &stream.name,
    }
}
