//! The end of a run: subscribers read the remaining messages, and the bus is closed.
//!
//! A *stream* is the messages of one publisher on one topic. A message is *accounted for* once a subscriber
//! has received it, or the bus has reported it as lost.

use std::{collections::BTreeSet, panic::resume_unwind, sync::atomic::Ordering, time::Duration};

use bench::RunFacts;
use clock::{Clock, PreciseClock};
use pubsub::Bus;
use tokio::time::{sleep, timeout};

use crate::{final_state::FinalState, state::RunState};

/// If nothing arrives for this long, nothing is in flight.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
/// If the backlog does not shrink for this long, the rest of it is lost.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// If nothing is read for this long, the wait for the subscribers is given up.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

impl<B: Bus> RunState<B> {
    /// Ends the run, once all publishers have stopped. After Ctrl-C, `notify` gets a line for the user
    /// before any wait for a server.
    pub(crate) async fn finish(&self, run: &RunFacts, notify: impl FnOnce(&str)) -> FinalState {
        let clock = PreciseClock::new();
        let start = clock.now();
        let capability = self.buses[0].capability();
        let confirmed = self.published().ledger.sum().min;
        // Tells the subscribers that publishing has ended.
        self.reading.is_over.send_replace(true);

        // On a server, messages may still be in flight, and closing would lose them.
        let drain_time = if self.published().may_be_in_flight {
            // A shorter wait would report the messages of a slow server as silent losses.
            if run.interrupted {
                notify(&format!(
                    "waiting for the last messages, until none has come for {DELIVERY_TIMEOUT:?}; a second \
                     Ctrl-C ends the process at once"
                ));
            }

            // If messages are still missing after this, the checks below report them.
            self.drain().await;
            // The time is taken before closing, which takes a while in which nothing is read.
            let drain_time = clock.now().since(start);
            self.close().await;
            drain_time
        } else {
            self.close().await;
            clock.now().since(start)
        };

        let published = self.published();
        let mut tallies = Vec::new();
        for check in &self.checks {
            let check = check.lock();
            let pattern = published.topics.patterns[check.pattern].to_string();
            tallies.push((pattern, check.close(published, capability.acks)));
        }

        FinalState {
            published: confirmed,
            drain_time,
            run_time: run.elapsed + drain_time,
            tallies,
        }
    }

    /// Closes the bus, and waits until all subscribers have read what was left. A subscriber that does not
    /// end is left behind, and its check fails.
    async fn close(&self) {
        self.reading.is_closing.store(true, Ordering::Release);
        for bus in &self.buses {
            // A failure here shows below, as subscribers that do not end.
            let _ = timeout(CLOSE_TIMEOUT, bus.close()).await;
        }

        let mut readers = std::mem::take(&mut *self.readers.lock());
        let mut previous_count = self.accounted();
        loop {
            match timeout(CLOSE_TIMEOUT, readers.join_next()).await {
                Ok(None) => return,
                Ok(Some(Err(error))) if error.is_panic() => resume_unwind(error.into_panic()),
                Ok(Some(_)) => {}
                // After a timeout, wait again only if the subscribers have made progress.
                Err(_) if self.accounted() == previous_count => return,
                Err(_) => previous_count = self.accounted(),
            }
        }
    }

    /// Waits for the last messages as long as the backlog shrinks. Publishers on Kafka do not wait for
    /// subscribers, so the backlog of a long run can take minutes.
    async fn drain(&self) {
        loop {
            let previous_count = self.accounted();
            let mut probes = 0;
            let result = timeout(DELIVERY_TIMEOUT, self.wait_for_last_messages(&mut probes)).await;

            // Probes are no progress, and each may have reached every subscriber.
            let has_shrunk = self.accounted() > previous_count + probes * self.checks.len() as u64;
            if result.is_ok() || !has_shrunk {
                return;
            }
        }
    }

    /// Waits until all subscribers have the last message of each publisher on each topic. If nothing arrives
    /// any more, this publishes a *probe* there, and counts it in `probes`: a subscriber notices a loss only
    /// by a later message.
    async fn wait_for_last_messages(&self, probes: &mut u64) {
        let mut previous_count = None;
        loop {
            let incomplete_streams = self.incomplete_streams();
            if incomplete_streams.is_empty() {
                return;
            }

            let has_stalled = previous_count == Some(self.accounted());
            if has_stalled {
                for (publisher, topic) in incomplete_streams {
                    *probes += 1;
                    // A failure is tried again in the next round.
                    let _ = self.publish(publisher, topic, None).await;
                }
            }

            previous_count = Some(self.accounted());
            sleep(IDLE_INTERVAL).await;
        }
    }

    /// The publishers and topics whose last message some subscriber lacks.
    fn incomplete_streams(&self) -> BTreeSet<(usize, usize)> {
        self.checks
            .iter()
            .flat_map(|check| check.lock().incomplete_streams(self.published()))
            .collect()
    }

    /// The number of messages that were delivered or reported as lost so far.
    fn accounted(&self) -> u64 {
        self.checks
            .iter()
            .map(|check| check.lock().tally.accounted())
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use clap::Parser;
    use pubsub::Memory;
    use tokio::time::Instant;

    use super::*;
    use crate::{Args, drive::subscribe_all, topics::Topics};

    const BACKLOG: u64 = 1_000;

    /// The state of a run whose only subscriber has read none of [`BACKLOG`] messages.
    async fn with_backlog() -> RunState<Memory> {
        let args = Args::parse_from(["pubsub", "--patterns", "orders.created"]);
        let topics = Topics::new(args.bus.patterns.list(), 1, 1);
        let buses = Box::new([Memory::new()]);
        let state = subscribe_all(&args, topics, buses).await.unwrap();

        for _ in 0..BACKLOG {
            state.publish(0, 0, None).await.unwrap();
        }
        state
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_subscriber_is_awaited_beyond_the_timeout() {
        let state = with_backlog().await;
        let mut subscriber = state.subscribers.lock().remove(0);
        let reading = state.reading.clone();

        // The backlog takes 100 s.
        tokio::spawn(async move {
            while let Some(event) = subscriber.subscription.next().await {
                subscriber.check.lock().record(&event, &reading.published, false);
                sleep(Duration::from_millis(100)).await;
            }
        });
        state.drain().await;

        assert_eq!(state.accounted(), BACKLOG);
    }

    #[tokio::test(start_paused = true)]
    async fn a_subscriber_that_reads_nothing_is_given_up() {
        let state = with_backlog().await;

        let start = Instant::now();
        state.drain().await;

        assert_eq!(start.elapsed(), DELIVERY_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn after_ctrl_c_the_wait_for_a_server_is_explained_at_once() {
        for interrupted in [true, false] {
            // As with a dead server, the messages count as in flight and never arrive.
            let mut state = with_backlog().await;
            let reading = Arc::get_mut(&mut state.reading).unwrap();
            reading.published.may_be_in_flight = true;
            let run = RunFacts {
                operations: BACKLOG,
                elapsed: Duration::ZERO,
                interrupted,
            };

            let start = Instant::now();
            let mut noted_after = None;
            let notify = |note: &str| {
                assert!(note.contains("a second Ctrl-C"), "{note}");
                noted_after = Some(start.elapsed());
            };
            state.finish(&run, notify).await;

            assert_eq!(noted_after, interrupted.then_some(Duration::ZERO));
            assert!(start.elapsed() >= DELIVERY_TIMEOUT);
        }
    }
}
