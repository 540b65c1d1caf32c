//! Wakes consumers and workers in all processes after their records or jobs have been committed.
//!
//! A transaction that notifies holds a lock of the whole server until its commit is on disk, and cannot be prepared. So an
//! append or a push never notifies by itself. A background task does, in a transaction that writes nothing, and watches the
//! users' transactions until they end.

use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};

use backends::{
    __private::postgres::{Value, column, is_forbidden, query_prepared, tokio_postgres::types::Type},
    Error, Postgres, Result,
};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::Notify,
    task::{JoinHandle, yield_now},
    time::{Instant, sleep, timeout},
};

use super::{BACKEND, pace::Pace};

const OP: &str = "notify";
/// The longest pause between two checks of an open transaction.
const MAX_PAUSE: Duration = Duration::from_millis(200);
/// What a longer transaction commits is left to the polls.
const MAX_WATCH: Duration = Duration::from_secs(10);
/// The server logs each refusal, so a role that may not ring tries again only after this time.
const SILENCE: Duration = Duration::from_mins(1);

/// How streams or jobs ring.
pub(super) struct Bell {
    /// Takes a name, whether to ring in any case, and the ids of transactions. It also rings if one of those has committed,
    /// and returns an array of those that are still open, in order.
    pub(super) sql: &'static str,
    /// Under load, all commits within this time share one statement.
    pub(super) interval: Duration,
}

pub(super) struct Ringer {
    postgres: Postgres,
    sql: &'static str,
    name: Box<str>,
    state: Mutex<State>,
    changed: Notify,
}

struct State {
    is_due: bool,
    /// The ids of open transactions, and when each last wrote.
    transactions: BTreeMap<i64, Instant>,
    pace: Pace,
    refused_at: Option<Instant>,
    /// It runs only while there is something to do.
    task: Option<JoinHandle<()>>,
}

impl Ringer {
    pub(super) fn new(postgres: Postgres, bell: &Bell, name: &str) -> Arc<Self> {
        let state = State {
            is_due: false,
            transactions: BTreeMap::new(),
            pace: Pace::new(bell.interval),
            refused_at: None,
            task: None,
        };
        Arc::new(Self {
            postgres,
            sql: bell.sql,
            name: name.into(),
            state: Mutex::new(state),
            changed: Notify::new(),
        })
    }

    /// Rings soon, or once the transaction with this id has committed.
    pub(super) fn ring(self: &Arc<Self>, transaction: Option<i64>) {
        // A user's driver need not run on Tokio.
        let Ok(runtime) = Handle::try_current() else {
            return;
        };

        let mut state = self.state.lock();
        if state.refused_at.is_some_and(|at| at.elapsed() < SILENCE) {
            return;
        }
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
        // The caller and the consumers of this process go first, so that the ring does not delay them.
        yield_now().await;

        while let Some(pause) = self.pause_before_round() {
            // Even a sleep of no time lasts until the timer's next millisecond.
            if !pause.is_zero() {
                sleep(pause).await;
            }

            let (is_due, transactions) = self.begin_round();
            let open = self.send(is_due, &transactions).await;
            if open.as_ref().is_err_and(is_forbidden) {
                self.state.lock().refused_at = Some(Instant::now());
            }

            // After an error, the polls find what was committed.
            if let Some(pause) = self.keep_watching(&transactions, &open.unwrap_or_default()) {
                let _ = timeout(pause, self.changed.notified()).await;
            }
        }
    }

    /// After `None`, there is nothing to do, and the task has to end.
    fn pause_before_round(&self) -> Option<Duration> {
        let mut state = self.state.lock();
        if !state.is_due && state.transactions.is_empty() {
            state.task = None;
            return None;
        }
        Some(state.pace.pause())
    }

    /// Returns whether to ring, and the transactions to check.
    fn begin_round(&self) -> (bool, Vec<i64>) {
        let mut state = self.state.lock();
        state.pace.count_request();
        (
            mem::take(&mut state.is_due),
            state.transactions.keys().copied().collect(),
        )
    }

    /// Returns the transactions that are still open, in order.
    async fn send(&self, is_due: bool, transactions: &[i64]) -> Result<Vec<i64>> {
        let values: [Value<'_>; 3] = [
            (&&*self.name, Type::TEXT),
            (&is_due, Type::BOOL),
            (&transactions, Type::INT8_ARRAY),
        ];
        let rows = query_prepared(&self.postgres, OP, self.sql, &values).await?;
        let row = rows.first().ok_or_else(|| Error::unexpected_reply(BACKEND, OP))?;
        column(OP, row, 0)
    }

    /// Forgets the `checked` transactions that are no longer `open`. If others are left, returns when to check them, which
    /// is the later the longer they have been open.
    fn keep_watching(&self, checked: &[i64], open: &[i64]) -> Option<Duration> {
        let transactions = &mut self.state.lock().transactions;
        transactions.retain(|id, written_at| {
            let has_ended = checked.binary_search(id).is_ok() && open.binary_search(id).is_err();
            !has_ended && written_at.elapsed() < MAX_WATCH
        });

        let youngest = transactions.values().map(Instant::elapsed).min()?;
        Some((youngest / 4).min(MAX_PAUSE))
    }
}
