//! The prepared statements of a direct connection, and the planner settings that they run with.
//!
//! The server keeps the plan of a prepared statement, and of each statement in a PL/pgSQL function, until the
//! table is analyzed again. A sequential scan that suited a tiny table would thus stay while a burst fills
//! it. So these statements run with sequential scans turned off. The settings belong to the session, which
//! costs nothing per statement, and are reset before it runs anything else.

use std::{
    collections::HashMap,
    pin::pin,
    sync::{Mutex, MutexGuard, PoisonError},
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
}

#[derive(Default)]
struct Statements {
    by_sql: HashMap<Box<str>, Statement>,
    attempts: usize,
}

impl Prepared {
    /// Changes the settings for all later requests of `client`, which must be outside a transaction.
    pub(super) fn switch_to(&mut self, planning: Planning, client: &Client) {
        if self.planning == planning {
            return;
        }

        self.planning = planning;
        let script = match planning {
            Planning::Plain => RESET_PLANNER,
            Planning::Prepared => SET_PLANNER,
        };

        // The driver sends a request when it is first polled. Waiting for the reply would cost a round trip,
        // and a broken connection fails the next request too.
        let _ = pin!(client.batch_execute(script)).poll(&mut Context::from_waker(Waker::noop()));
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
