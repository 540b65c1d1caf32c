//! Detects consumers that cannot join their group.
//!
//! If a cluster has fewer brokers than `offsets.topic.replication.factor`, it accepts records, but no group ever
//! gets a coordinator. librdkafka keeps asking for one, and reports no error. It is just as silent if the coordinator
//! returns from an outage at another address: it keeps the old one, so only a new client helps.

use std::time::Duration;

use rdkafka::{
    bindings,
    consumer::{BaseConsumer, Consumer as _, ConsumerContext},
};
use tokio::time::Instant;

/// A new cluster takes some seconds to create the topic for offsets.
const FIRST_WARNING: Duration = Duration::from_secs(30);
const WARNING_INTERVAL: Duration = Duration::from_secs(300);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Watches how long a consumer has been outside of its group.
#[derive(Debug)]
pub struct JoinWatch {
    group: Box<str>,
    check_at: Instant,
    warn_at: Option<Instant>,
}

impl JoinWatch {
    /// The time starts with the first [`check`](Self::check).
    #[must_use]
    pub fn new(group: &str) -> Self {
        Self {
            group: group.into(),
            check_at: Instant::now(),
            warn_at: None,
        }
    }

    /// Logs the warning if it is due, and then returns `true`: the caller should replace the consumer. Call this
    /// regularly while the consumer has a subscription, but no partitions.
    pub fn check(&mut self, consumer: &BaseConsumer<impl ConsumerContext>) -> bool {
        let now = Instant::now();
        if now < self.check_at {
            return false;
        }
        self.check_at = now + CHECK_INTERVAL;

        // A consumer with an id has reached the coordinator. It loses the id when its session ends.
        if has_member_id(consumer) {
            self.reset();
        } else if now >= *self.warn_at.get_or_insert(now + FIRST_WARNING) {
            self.warn_at = Some(now + WARNING_INTERVAL);
            warn_of_no_coordinator(&self.group);
            return true;
        }
        false
    }

    /// Starts the time again. Call this after each assignment.
    pub fn reset(&mut self) {
        self.warn_at = None;
    }
}

/// Logs that the coordinator of `group` has not answered, with the likely remedy.
pub fn warn_of_no_coordinator(group: &str) {
    crate::warning::warn(
        &format_args!("kafka group {group}"),
        "no coordinator has answered, so the consumer receives nothing; if your brokers are up and you have \
         fewer than three, set offsets.topic.replication.factor to their number",
    );
}

#[expect(unsafe_code, reason = "the Rust bindings do not expose the member id")]
fn has_member_id(consumer: &BaseConsumer<impl ConsumerContext>) -> bool {
    let client = consumer.client().native_ptr();
    // SAFETY: `consumer` keeps the client alive. The id is null, or a C string that the caller has to free.
    // Freeing null does nothing.
    unsafe {
        let id = bindings::rd_kafka_memberid(client);
        let has_id = !id.is_null() && *id != 0;
        bindings::rd_kafka_mem_free(client, id.cast());
        has_id
    }
}
