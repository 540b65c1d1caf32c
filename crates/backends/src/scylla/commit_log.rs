//! Refuses a Cassandra that loses acknowledged writes when a single node is killed.
//!
//! With its default `commitlog_sync`, `periodic`, a node replies up to 10 s before it has stored a write. That is how
//! clusters are normally run, because the other replicas have the write too. With a single replica, nobody has.

use scylla::{client::session::Session, cluster::metadata::Strategy};

use super::Cql;
use crate::{__private::compile_once, Result};

impl Cql {
    /// Fails if the server would lose `what`. Settings that cannot be read count as safe.
    pub(crate) async fn check_durable(&self, what: &str) -> Result<()> {
        if self.config.accepts_losses() {
            return Ok(());
        }
        let Ok(session) = self.lazy_session("open")?.session("open").await else {
            return Ok(());
        };

        if !has_single_replica(&session) || cassandra_sync_mode(&session).await.as_deref() != Some("periodic")
        {
            return Ok(());
        }

        let loss = format!(
            "{} has a single replica, and loses its last writes of {what} in a crash (set commitlog_sync to batch or \
             group)",
            self.config
        );
        self.config.refuse_loss("open", &loss)
    }

    /// Returns a clone that passes every check.
    pub(crate) fn unchecked(&self) -> Self {
        let mut cql = self.clone();
        cql.config.accept_losses();
        cql
    }
}

/// Reads Cassandra's `commitlog_sync`. Returns `None` if that fails, as it does on ScyllaDB, which lacks the table.
pub(super) async fn cassandra_sync_mode(session: &Session) -> Option<String> {
    let select = "SELECT value FROM system_views.settings WHERE name = 'commitlog_sync'";
    let reply = compile_once(session.query_unpaged(select, ())).await.ok()?;
    let (mode,) = reply.into_rows_result().ok()?.first_row().ok()?;
    Some(mode)
}

/// Whether the session's keyspace is known to store each row only once.
fn has_single_replica(session: &Session) -> bool {
    let cluster = session.get_cluster_state();
    let keyspace = session
        .get_keyspace()
        .and_then(|name| cluster.get_keyspace(&*name));

    match keyspace.map(|keyspace| &keyspace.strategy) {
        Some(Strategy::SimpleStrategy { replication_factor }) => *replication_factor == 1,
        Some(Strategy::NetworkTopologyStrategy {
            datacenter_repfactors,
        }) => datacenter_repfactors
            .values()
            .filter(|&&factor| factor > 0)
            .eq([&1]),
        _ => false,
    }
}
