//! The end of a run: subscribers read the remaining messages, and the bus is closed.
//!
//! A *stream* is the messages of one publisher on one topic. A message is *accounted for* once a subscriber
//! has received it, or the bus has reported it as lost.

use std::{
    collections::BTreeSet, future::poll_fn, panic::resume_unwind, sync::atomic::Ordering, time::Duration,
};

use bench::RunFacts;
use clock::{Clock, PreciseClock};
use pubsub::Bus;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    check::FinalState,
    state::{Drained, RunState},
};

/// If nothing arrives for this long, nothing is in flight.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
/// If the backlog does not shrink for this long, the rest of it is lost.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// If nothing arrives and no probe can be published for this long, the server is lost.
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);
/// If nothing is read for this long, the wait for the subscribers is given up.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The server neither delivers messages nor accepts any.
#[derive(Debug)]
struct ServerLost;

impl<B: Bus> RunState<B> {
    /// Waits until the subscribers have read what was published: in the warm-up, or in the measurement.
    ///
    /// Cancel safe: it may be called again.
    pub(crate) async fn drain_backlog(&self) {
        if !self.reading.is_measuring.load(Ordering::Acquire) {
            // A lost server shows in the measurement.
            let _ = self.wait_while_backlog_shrinks().await;
            return;
        }

        let clock = PreciseClock::new();
        let start = clock.now();
        // Tells the subscribers that publishing has ended.
        self.reading.is_over.send_replace(true);

        // On a server, messages may still be in flight, and closing would lose them.
        let drained = if self.published().may_be_in_flight {
            // If messages are still missing after this, the checks report them.
            let result = self.wait_while_backlog_shrinks().await;
            let last_delivery = self.reading.last_delivery().max(start);
            Drained {
                busy: last_delivery.since(start),
                idle: clock.now().since(last_delivery),
                is_server_lost: result.is_err(),
            }
        } else {
            self.close().await;
            Drained {
                busy: clock.now().since(start),
                ..Drained::default()
            }
        };
        *self.drained.lock() = Some(drained);
    }

    /// Ends the run, once all publishers have stopped. After Ctrl-C, `notify` gets a line for the user
    /// before any wait for a server.
    pub(crate) async fn finish(&self, run: &RunFacts, notify: impl FnOnce(&str)) -> FinalState {
        let may_be_in_flight = self.published().may_be_in_flight;

        // After Ctrl-C, the runner has given up the drain. A shorter wait would report the messages of a slow
        // server as silent losses.
        if self.drained.lock().is_none() {
            if run.interrupted && may_be_in_flight {
                notify(&format!(
                    "waiting for the last messages, until none has arrived for {DELIVERY_TIMEOUT:?}; a second \
                     Ctrl-C exits immediately"
                ));
            }
            self.drain_backlog().await;
        }

        // Closing would wait for a lost server once more.
        let drained = self.drained.lock().unwrap_or_default();
        if may_be_in_flight && !drained.is_server_lost {
            self.close().await;
        }

        let totals = self.totals();
        let all_patterns = &self.published().topics.patterns;
        let patterns = self
            .checks
            .iter()
            .map(|check| all_patterns[check.lock().pattern].to_string());

        FinalState {
            drain_time: drained.busy,
            is_server_lost: drained.is_server_lost,
            tallies: patterns.zip(totals.tallies.iter().copied()).collect(),
            measured: totals.since(&self.warmup.lock()),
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

        let mut previous_count = self.accounted();
        loop {
            // The tasks stay in their set, so that they go on if this wait is dropped.
            let next_reader = poll_fn(|context| self.readers.lock().poll_join_next(context));
            match timeout(CLOSE_TIMEOUT, next_reader).await {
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
    async fn wait_while_backlog_shrinks(&self) -> Result<(), ServerLost> {
        loop {
            let previous_count = self.accounted();
            let mut probes = 0;
            if let Ok(result) = timeout(DELIVERY_TIMEOUT, self.wait_for_last_messages(&mut probes)).await {
                return result;
            }

            // Probes are no progress, and each may have reached every subscriber.
            let has_shrunk = self.accounted() > previous_count + probes * self.checks.len() as u64;
            if !has_shrunk {
                return Ok(());
            }
        }
    }

    /// Waits until all subscribers have the last message of each publisher on each topic. If nothing arrives
    /// any more, this publishes a *probe* there, and counts it in `probes`: a subscriber notices a loss only
    /// by a later message.
    async fn wait_for_last_messages(&self, probes: &mut u64) -> Result<(), ServerLost> {
        let mut previous_count = None;
        let mut last_sign_of_life = Instant::now();
        loop {
            let incomplete_streams = self.incomplete_streams();
            if incomplete_streams.is_empty() {
                return Ok(());
            }

            if previous_count == Some(self.accounted()) {
                for (publisher, topic) in incomplete_streams {
                    *probes += 1;
                    match self.publish(publisher, topic, None).await {
                        Ok(()) => last_sign_of_life = Instant::now(),
                        Err(_) if last_sign_of_life.elapsed() >= SERVER_TIMEOUT => return Err(ServerLost),
                        // It is tried again in the next round.
                        Err(_) => {}
                    }
                }
            } else {
                last_sign_of_life = Instant::now();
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
        state.drain_backlog().await;

        assert_eq!(state.accounted(), BACKLOG);
    }

    #[tokio::test(start_paused = true)]
    async fn a_subscriber_that_reads_nothing_is_given_up() {
        let state = with_backlog().await;

        let start = Instant::now();
        state.drain_backlog().await;

        assert_eq!(start.elapsed(), DELIVERY_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_takes_no_probes_is_given_up_soon_and_breaks_no_invariant() {
        let mut state = with_backlog().await;
        let reading = Arc::get_mut(&mut state.reading).unwrap();
        reading.published.may_be_in_flight = true;
        reading.begin_measurement();
        state.buses[0].close().await.unwrap();
        let run = RunFacts {
            operations: BACKLOG,
            elapsed: Duration::ZERO,
            interrupted: false,
        };

        let start = Instant::now();
        let final_state = state.finish(&run, |_| ()).await;

        assert!(final_state.is_server_lost && start.elapsed() < 2 * SERVER_TIMEOUT);
        assert!(final_state.invariants().iter().all(|invariant| invariant.held));
    }

    #[tokio::test(start_paused = true)]
    async fn after_ctrl_c_the_wait_for_a_server_is_explained_at_once() {
        for interrupted in [true, false] {
            // As with a dead server, the messages count as in flight and never arrive.
            let mut state = with_backlog().await;
            let reading = Arc::get_mut(&mut state.reading).unwrap();
            reading.published.may_be_in_flight = true;
            reading.begin_measurement();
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
