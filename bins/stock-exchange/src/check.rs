//! Ends the load run, and checks the orders, the sums, the journal and the prices.

use std::{sync::atomic::Ordering, time::Duration};

use bench::{__private::format::grouped, Check, Label};
use binkit::count_or_no;
use tokio::time::timeout;

use crate::workload::{RunState, executed_commands};

/// How long a subscriber may take to get the final prices.
const FINAL_QUOTES_TIMEOUT: Duration = Duration::from_secs(30);

impl RunState {
    /// Ends the subscribers and the exchange, and checks what the run has left.
    pub(crate) async fn finish_and_check(&self, is_interrupted: bool) -> anyhow::Result<Vec<Check>> {
        // After this signal, the task of the exchange takes no more commands, and repeats the final
        // prices until `prices_delivered` is set.
        self.traders_done.send_replace(true);
        let subscriber_count = self.subscribers.lock().len();
        let up_to_date = self.join_subscribers().await;
        self.prices_delivered.send_replace(true);

        let exchange_task = self.exchange_task.lock().take();
        let Some(exchange_task) = exchange_task else {
            return Ok(Vec::new());
        };
        let (exchange, mut journal) = exchange_task.await??;
        // A replay of the journal must give the same state, and the same digest of all events, as
        // the run.
        let (replayed, replayed_events) = journal.replay()?;

        let answered = self.answered.load(Ordering::Relaxed);
        let mismatched = self.mismatched.load(Ordering::Relaxed);
        let executed = executed_commands(&exchange) - self.executed_before;

        // After an interruption, each trader may lack the response to its last command.
        let in_flight = if is_interrupted {
            u64::from(exchange.setup().traders)
        } else {
            0
        };

        let audit = exchange.audit();
        Ok(vec![
            Check::new(
                Label::new("executed_once", "each order was executed once and has one answer")
                    .shown_as("each order was executed once and has one response"),
                mismatched == 0 && (answered..=answered + in_flight).contains(&executed),
                format!(
                    "{} orders answered, {} executed; {} responses were mixed up",
                    grouped(answered),
                    grouped(executed),
                    count_or_no(mismatched)
                ),
            ),
            Check::new(
                Label::new("sums_unchanged", "the sums of cash and shares are unchanged"),
                audit.is_ok(),
                audit
                    .err()
                    .unwrap_or_else(|| "to the last tick and share".to_owned()),
            ),
            Check::new(
                Label::new("replay_matches", "the journal gives the same bytes again")
                    .shown_as("a replay of the journal gives the same events"),
                replayed_events.value() == journal.events.value() && replayed.state() == exchange.state(),
                format!(
                    "{} bytes, {} trades",
                    grouped(journal.len()),
                    grouped(replayed_events.trades)
                ),
            ),
            Check::new(
                Label::new(
                    "prices_up_to_date",
                    "every price subscriber has the last prices, however slow it is",
                ),
                up_to_date == subscriber_count,
                format!("{up_to_date} of {subscriber_count} subscribers are up to date"),
            ),
        ])
    }

    /// Waits for the subscribers, and keeps their counts. Returns how many got the final prices in time.
    async fn join_subscribers(&self) -> usize {
        let subscribers = std::mem::take(&mut *self.subscribers.lock());

        let mut up_to_date = 0;
        for (pace, subscriber) in subscribers {
            if let Ok(Ok(counts)) = timeout(FINAL_QUOTES_TIMEOUT, subscriber).await {
                up_to_date += 1;
                self.read_counts.lock().push((pace, counts));
            }
        }

        up_to_date
    }
}
