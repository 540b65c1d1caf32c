//! Wakes a worker after a push has been committed.
//!
//! A transaction that notifies holds a lock of the whole server until its commit is on disk. So a push never notifies by
//! itself. A background task does, in a transaction of its own, and watches the users' transactions until they end.

use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};

use backends::{
    __private::postgres::{Value, query_prepared, tokio_postgres::types::Type},
    Postgres, Result,
};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::Notify,
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::{list, only_row};

/// Pushes in quick succession share a ring.
const MIN_PAUSE: Duration = Duration::from_millis(3);
const MAX_PAUSE: Duration = Duration::from_millis(200);
/// The jobs of a longer transaction are left to the workers' polls.
const MAX_WATCH: Duration = Duration::from_secs(10);

pub(super) struct Ringer {
    postgres: Postgres,
    kind: Box<str>,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    is_due: bool,
    /// The ids of open transactions, and when each last pushed.
    transactions: BTreeMap<i64, Instant>,
    /// It runs only while there is something to do.
    task: Option<JoinHandle<()>>,
}

impl Ringer {
    pub(super) fn new(postgres: Postgres, kind: &str) -> Self {
        Self {
            postgres,
            kind: kind.into(),
            state: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Rings soon, or once the transaction with this id has ended.
    pub(super) fn ring(self: &Arc<Self>, transaction: Option<i64>) {
        // A user's driver need not run on Tokio.
        let Ok(runtime) = Handle::try_current() else {
            return;
        };

        let mut state = self.state.lock();
        match transaction {
            Some(id) => _ = state.transactions.insert(id, Instant::now()),
            None => state.is_due = true,
        }

        // A task also ends with its runtime.
        if state.task.as_ref().is_none_or(JoinHandle::is_finished) {
            state.task = Some(runtime.spawn(Arc::clone(self).run()));
        } else {
            self.changed.notify_one();
        }
    }

    async fn run(self: Arc<Self>) {
        while let Some((is_due, transactions)) = self.next_round() {
            // After an error, the workers' polls find the jobs.
            let open = self.send(is_due, &transactions).await.unwrap_or_default();
            let pause = self.keep_watching(&transactions, &open);

            sleep(MIN_PAUSE).await;
            let _ = timeout(pause.saturating_sub(MIN_PAUSE), self.changed.notified()).await;
        }
    }

    /// Returns whether to ring, and the transactions to check. After `None`, the task has to end.
    fn next_round(&self) -> Option<(bool, Vec<i64>)> {
        let mut state = self.state.lock();
        if !state.is_due && state.transactions.is_empty() {
            state.task = None;
            return None;
        }
        Some((
            mem::take(&mut state.is_due),
            state.transactions.keys().copied().collect(),
        ))
    }

    /// Returns the transactions that are still open, in order.
    async fn send(&self, is_due: bool, transactions: &[i64]) -> Result<Vec<i64>> {
        let sql = "SELECT patterns.job_ring_after1($1, $2, $3)";
        let values: [Value<'_>; 3] = [
            (&&*self.kind, Type::TEXT),
            (&is_due, Type::BOOL),
            (&transactions, Type::INT8_ARRAY),
        ];
        let rows = query_prepared(&self.postgres, "push", sql, &values).await?;
        list("push", &only_row("push", rows)?, 0)
    }

    /// Forgets the `checked` transactions that are no longer `open`. Returns when to check the others, which is the later
    /// the longer they have been open.
    fn keep_watching(&self, checked: &[i64], open: &[i64]) -> Duration {
        let transactions = &mut self.state.lock().transactions;
        transactions.retain(|id, pushed_at| {
            let has_ended = checked.binary_search(id).is_ok() && open.binary_search(id).is_err();
            !has_ended && pushed_at.elapsed() < MAX_WATCH
        });

        let youngest = transactions.values().map(Instant::elapsed).min();
        (youngest.unwrap_or_default() / 4).min(MAX_PAUSE)
    }
}
