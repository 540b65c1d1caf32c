//! The task that looks for new and re-created Kafka topics, and tells the readers of a bus about them.
//!
//! A reader is a thread that polls one consumer for subscriptions. Topics with a known name are queried in
//! every round. Patterns with wildcards also need a listing of all topics, which costs more and is made less
//! often.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use super::{Inner, names::Listing};

/// The first delay before a new subscription looks for its Kafka topic again.
const FIRST_DELAY: Duration = Duration::from_millis(20);
/// A pattern that begins with a wildcard lists all Kafka topics once in every interval. Patterns with a later
/// wildcard do so this many times less often.
const DOTTED_LISTING_FACTOR: u32 = 10;

/// Runs as long as the bus exists, with at most `interval` between two rounds.
pub(super) async fn run(bus: Weak<Inner>, interval: Duration, new_subscription: Arc<Notify>) {
    let mut delay = interval;
    let mut listed_at = Instant::now();
    let mut next_round = listed_at + delay;

    loop {
        let has_new_subscription = timeout_at(next_round, new_subscription.notified()).await.is_ok();
        if has_new_subscription {
            // Its topic may be about to be created: check soon, then back off.
            delay = FIRST_DELAY.min(interval);
            next_round = next_round.min(Instant::now() + delay);
            continue;
        }

        let Some(bus) = bus.upgrade() else { return };
        let wanted = bus.readers.wanted_topics();
        // `Any` stands for a pattern that begins with a wildcard, and `Dotted` for one with a later wildcard.
        let list_all = match wanted.listing {
            Listing::None => false,
            Listing::Dotted => listed_at.elapsed() >= interval.saturating_mul(DOTTED_LISTING_FACTOR),
            Listing::Any => listed_at.elapsed() >= interval,
        };

        if list_all {
            listed_at = Instant::now();
        }

        // The next round repeats a request that failed.
        if let Ok(topics) = bus.topics.query_selection(wanted, list_all).await {
            bus.readers.announce_topics(&topics.into());
        }

        delay = delay.saturating_mul(2).min(interval);
        next_round = Instant::now() + delay;
    }
}
