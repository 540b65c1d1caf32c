//! A warning for consumers that cannot join their group.
//!
//! If a cluster has fewer brokers than `offsets.topic.replication.factor`, it accepts records, but no group ever
//! gets a coordinator. librdkafka keeps asking for one, and reports no error.

use std::time::Duration;

use rdkafka::{
    bindings,
    consumer::{BaseConsumer, Consumer as _, ConsumerContext},
};
use tokio::time::Instant;

/// A new cluster takes some seconds to create the topic for offsets.
const FIRST_WARNING: Duration = Duration::from_secs(30);
const WARNING_INTERVAL: Duration = Duration::from_secs(300);

/// Watches a consumer until it gets its first assignment, even an empty one. Drop it then.
#[derive(Debug)]
pub struct JoinWatch {
    group: Box<str>,
    warn_at: Option<Instant>,
}

impl JoinWatch {
    /// The time starts with the first [`check`](Self::check).
    #[must_use]
    pub fn new(group: &str) -> Self {
        Self {
            group: group.into(),
            warn_at: None,
        }
    }

    /// Logs the warning if it is due. Call this regularly once the consumer has subscribed to a topic.
    pub fn check(&mut self, consumer: &BaseConsumer<impl ConsumerContext>) {
        let now = Instant::now();
        if now >= *self.warn_at.get_or_insert(now + FIRST_WARNING) {
            self.warn_at = Some(now + WARNING_INTERVAL);

            // A consumer with an id has reached the coordinator, and only waits for the other members.
            if !has_member_id(consumer) {
                warn_of_no_coordinator(&self.group);
            }
        }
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
