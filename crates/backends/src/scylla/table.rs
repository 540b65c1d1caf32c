//! Creates CQL tables, also if several processes do so at the same time.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use scylla::{
    client::session::Session,
    cluster::{ClusterState, NodeRef},
    errors::{DbError, ExecutionError, PrepareError, RequestAttemptError},
    policies::load_balancing::{FallbackPlan, LoadBalancingPolicy, RoutingInfo},
    routing::Shard,
    statement::Statement,
};
use tokio::time::{Instant, sleep};

use super::{BACKEND, cql_error, kit};
use crate::{__private::compile_once, Error, ErrorKind, Result};

/// The longest name of a table in CQL.
const MAX_NAME_LEN: usize = 48;
/// How long the nodes may take to create a table, which takes longer than other requests.
const CREATE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the nodes may take to agree on a new table.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two checks for that.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Whether `name` begins with a lower-case letter, has only those, digits and underscores, and is not too
/// long.
pub(super) fn is_valid_name(name: &str) -> bool {
    let has_valid_characters = name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_'));
    has_valid_characters && name.len() <= MAX_NAME_LEN
}

/// Whether the driver's metadata contains `table` in the keyspace of the session.
pub(super) fn exists(session: &Session, table: &str) -> bool {
    let Some(keyspace_name) = session.get_keyspace() else {
        return false;
    };

    let cluster = session.get_cluster_state();
    let keyspace = cluster.get_keyspace(&*keyspace_name);
    keyspace.is_some_and(|keyspace| keyspace.tables.contains_key(table))
}

/// Creates a table through the same node as all other processes.
///
/// If two nodes of Cassandra create one table at the same time, it gets two ids. Eventually one of them wins,
/// and the rows under the other are lost.
pub(super) async fn create(session: &Session, statement: String) -> Result<(), ExecutionError> {
    let mut statement = Statement::new(statement);
    statement.set_load_balancing_policy(Some(Arc::new(NodesById)));
    statement.set_request_timeout(Some(CREATE_TIMEOUT));
    compile_once(session.query_unpaged(statement, ())).await.map(drop)
}

/// Waits until statements on a table can be prepared and the nodes agree on the schema. A node lists a table
/// in its metadata before it accepts statements on it, and the other nodes learn about it later.
///
/// Nodes of two releases may disagree during a whole upgrade. A timeout because of that is stored in
/// `schemas_disagree`, and later calls do not wait again.
pub(super) async fn wait_until_ready(
    session: &Session,
    op: &'static str,
    quoted_name: &str,
    schemas_disagree: &AtomicBool,
) -> Result<()> {
    let deadline = Instant::now() + AGREEMENT_TIMEOUT;
    // This statement is only prepared, to test whether the table is usable.
    let select = format!("SELECT * FROM {quoted_name}");

    loop {
        // Read before the attempt, so that one more attempt is made after the deadline.
        let is_expired = Instant::now() >= deadline;
        match kit::prepare_with_defaults(session, Statement::new(&select)).await {
            Ok(_) => {
                if schemas_disagree.load(Ordering::Relaxed) || !reports_disagreement(session).await {
                    return Ok(());
                }
                if is_expired {
                    schemas_disagree.store(true, Ordering::Relaxed);
                    return Ok(());
                }
            }
            Err(error) => {
                if !is_table_not_ready(&error) {
                    return Err(cql_error(op, error));
                }
                if is_expired {
                    let message =
                        format!("timed out waiting for the table {quoted_name} to become usable on any node");
                    return Err(Error::new(ErrorKind::Unavailable, BACKEND, op, message).with_source(error));
                }
            }
        }

        sleep(POLL_INTERVAL).await;
    }
}

/// Whether the nodes report different versions of the schema. A check that fails is no reason to wait.
async fn reports_disagreement(session: &Session) -> bool {
    let agreed_version = session.check_schema_agreement().await;
    matches!(agreed_version, Ok(None))
}

/// Whether the error belongs to a table that Cassandra is still creating: first the table is unknown, then
/// its store is not open.
fn is_table_not_ready(error: &PrepareError) -> bool {
    let PrepareError::AllAttemptsFailed {
        first_attempt: RequestAttemptError::DbError(error, _),
    } = error
    else {
        return false;
    };

    matches!(error, DbError::Invalid | DbError::ServerError)
}

/// Orders the nodes by their ids, so that all processes have the same order.
#[derive(Debug)]
struct NodesById;

impl NodesById {
    fn nodes(cluster: &ClusterState) -> Vec<NodeRef<'_>> {
        let mut nodes: Vec<_> = cluster.get_nodes_info().iter().collect();
        nodes.sort_unstable_by_key(|node| node.host_id);
        nodes
    }
}

impl LoadBalancingPolicy for NodesById {
    fn pick<'a>(
        &'a self,
        _: &'a RoutingInfo<'_>,
        cluster: &'a ClusterState,
    ) -> Option<(NodeRef<'a>, Option<Shard>)> {
        Self::nodes(cluster).first().map(|node| (*node, None))
    }

    fn fallback<'a>(&'a self, _: &'a RoutingInfo<'_>, cluster: &'a ClusterState) -> FallbackPlan<'a> {
        Box::new(Self::nodes(cluster).into_iter().skip(1).map(|node| (node, None)))
    }

    fn name(&self) -> String {
        "NodesById".to_owned()
    }
}
