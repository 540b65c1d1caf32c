//! The prepared statements of a direct connection, and the planner settings that they run with.
//!
//! The server keeps the plan of a prepared statement, and of each statement in a PL/pgSQL function, until the
//! table is analyzed again. A sequential scan that suited a tiny table would thus stay while a burst fills
//! it. So these statements run with sequential scans turned off. The settings belong to the session, which
//! costs nothing per statement, and are reset before it runs anything else.
//!
//! For a tiny table, the server may also take the wrong index, which no setting prevents. So a session discards its plans
//! now and then, and the server makes new ones for the sizes that the tables have by then.

use std::{
    collections::HashMap,
    pin::pin,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Waker},
};

use tokio_postgres::{Client, Statement};

use super::Value;

/// A scan that cannot be avoided gets such a high cost that the server would compile it, so JIT is off too.
const SET_PLANNER: &str = "SET enable_seqscan = off; SET jit = off";
const RESET_PLANNER: &str = "RESET enable_seqscan; RESET jit";

/// How often a session prepares a statement. Further ones run unprepared. This counts attempts, because one
/// that is dropped leaves its statement on the server.
const MAX_ATTEMPTS: usize = 256;

/// A session discards its plans after this much work. A statement counts as one, or a batch as its number of rows.
const WORK_PER_PLAN: usize = 1_024;
/// The most that one statement counts, so that planning stays a small part of large reads.
const MAX_STATEMENT_WORK: usize = 128;

/// How a statement is planned.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Planning {
    /// For each call, with the user's settings.
    #[default]
    Plain,
    /// Once for each session, without sequential scans.
    Prepared,
}

#[derive(Default)]
pub(super) struct Prepared {
    /// What the settings of the session are for.
    pub(super) planning: Planning,
    statements: Mutex<Statements>,
    /// The work since the plans were discarded.
    work: AtomicUsize,
}

#[derive(Default)]
struct Statements {
    by_sql: HashMap<Box<str>, Statement>,
    attempts: usize,
}

impl Prepared {
    /// Readies `client`, which must be outside a transaction, for its next user: changes the settings for all later
    /// requests, and discards plans that are old.
    pub(super) fn switch_to(&mut self, planning: Planning, client: &Client) {
        let work = self.work.get_mut();
        *work += 1;
        if *work >= WORK_PER_PLAN {
            *work = 0;
            send(client, "DISCARD PLANS");
        }

        if self.planning != planning {
            self.planning = planning;
            let script = match planning {
                Planning::Plain => RESET_PLANNER,
                Planning::Prepared => SET_PLANNER,
            };
            send(client, script);
        }
    }

    /// Counts the rows of a reply, after the first one, as work.
    pub(super) fn count_rows(&self, rows: usize) {
        let further_rows = rows.clamp(1, MAX_STATEMENT_WORK) - 1;
        self.work.fetch_add(further_rows, Ordering::Relaxed);
    }

    pub(super) fn get(&self, sql: &str) -> Option<Statement> {
        self.lock().by_sql.get(sql).cloned()
    }

    /// Prepares `sql` for later calls. If that fails, they run it unprepared.
    pub(super) async fn add(&self, client: &Client, sql: &str, values: &[Value<'_>]) {
        if self.lock().attempts >= MAX_ATTEMPTS {
            return;
        }
        self.lock().attempts += 1;

        let types: Vec<_> = values.iter().map(|(_, kind)| kind.clone()).collect();
        if let Ok(statement) = client.prepare_typed(sql, &types).await {
            self.lock().by_sql.insert(sql.into(), statement);
        }
    }

    pub(super) fn clear(&self) {
        self.lock().by_sql.clear();
    }

    fn lock(&self) -> MutexGuard<'_, Statements> {
        self.statements.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Sends `script` without waiting for the reply, which would cost a round trip. A broken connection fails the next request too.
fn send(client: &Client, script: &str) {
    // The driver sends a request when it is first polled.
    let _ = pin!(client.batch_execute(script)).poll(&mut Context::from_waker(Waker::noop()));
}
