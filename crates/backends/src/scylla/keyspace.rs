//! Creates keyspaces, and adapts the options of keyspaces and tables to what the server supports.
//!
//! *Tablets* are ScyllaDB's newer way to distribute the rows of a keyspace, and its default. Before version
//! 2025.4, they have no lightweight transactions, which most patterns need.

use std::collections::HashMap;

use scylla::{
    client::session::Session,
    errors::{DbError, ExecutionError, RequestAttemptError},
};

use super::{BACKEND, Cql, cql_error, table};
use crate::{__private::compile_once, Error, ErrorKind, Result};

const OP: &str = "create_keyspace";
/// The longest name of a keyspace in CQL.
const MAX_NAME_LEN: usize = 48;
/// Three replicas have a majority while one is down. More cost time, and are the choice of the user.
const MAX_DEFAULT_REPLICAS: usize = 3;
const WITHOUT_TABLETS: &str = " AND tablets = {'enabled': false}";

impl Cql {
    /// Creates a keyspace if it does not exist. The name is case-sensitive.
    ///
    /// The replication factor in each datacenter is three, or the number of nodes in the smallest datacenter if
    /// that is lower. Returns this factor, even if the keyspace already exists with a different one.
    ///
    /// On ScyllaDB, the keyspace uses tablets if the server enables them by default and supports lightweight
    /// transactions on them (version 2025.4 or later).
    ///
    /// ```no_run
    /// # async fn f() -> backends::Result<()> {
    /// use backends::{Config, Cql};
    ///
    /// let server = Cql::connect(&Config::parse("scylla://127.0.0.1")?).await?;
    /// server.create_keyspace("shop").await?;
    /// let shop = Cql::connect(&Config::parse("scylla://127.0.0.1/shop")?).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`Invalid`](ErrorKind::Invalid) if the name contains anything other than letters, digits and
    /// underscores. Also fails if a request to the cluster fails.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have created the keyspace.
    pub async fn create_keyspace(&self, name: &str) -> Result<usize> {
        let session = self.connected(OP).await?;
        let replicas = nodes_of_smallest_datacentre(&session).min(MAX_DEFAULT_REPLICAS);
        self.create_keyspace_with_replicas(name, replicas).await?;
        Ok(replicas)
    }

    /// Like [`create_keyspace`](Self::create_keyspace), but with `replicas` replicas in each datacenter. If
    /// `replicas` exceeds the number of nodes in a datacenter, the keyspace is created with ScyllaDB's tablets
    /// feature disabled.
    ///
    /// # Errors
    ///
    /// Returns the same errors as `create_keyspace`, and [`Invalid`](ErrorKind::Invalid) if `replicas` is zero.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have created the keyspace.
    pub async fn create_keyspace_with_replicas(&self, name: &str, replicas: usize) -> Result<()> {
        let invalid = |message| Error::new(ErrorKind::Invalid, BACKEND, OP, message);
        if !is_valid_name(name) {
            return Err(invalid(
                "a keyspace name must be 1 to 48 letters, digits and underscores",
            ));
        }
        if replicas == 0 {
            return Err(invalid("a keyspace needs at least one replica"));
        }

        let session = self.connected(OP).await?;
        let features = Features::read(&session, OP).await?;
        let nodes = nodes_of_smallest_datacentre(&session);

        // The first refusal is reported, since it is about the keyspace that was preferred.
        let mut refusal = None;
        for statement in features.keyspace_statements(name, replicas, nodes) {
            match table::create(&session, statement).await {
                Ok(()) => return Ok(()),
                Err(error) if is_refusal(&error) => refusal = refusal.or(Some(error)),
                Err(error) => return Err(cql_error(OP, error)),
            }
        }
        refusal.map_or(Ok(()), |error| Err(cql_error(OP, error)))
    }
}

/// The features that a node of ScyllaDB reports, separated by commas. Cassandra has none.
#[derive(Debug, Default)]
pub(super) struct Features(String);

impl Features {
    /// Asks a node. Versions would need a table of releases, and `release_version` is not ScyllaDB's own.
    pub(super) async fn read(session: &Session, op: &'static str) -> Result<Self> {
        let select = "SELECT supported_features FROM system.local WHERE key = 'local'";
        let result = match compile_once(session.query_unpaged(select, ())).await {
            Ok(result) => result,
            // Cassandra has no such column.
            Err(error) if is_refusal(&error) => return Ok(Self::default()),
            Err(error) => return Err(cql_error(op, error).with_retry(crate::Retry::Safe)),
        };

        let rows = result.into_rows_result().ok();
        let row = rows.and_then(|rows| rows.first_row::<(String,)>().ok());
        Ok(row.map_or_else(Self::default, |(features,)| Self(features)))
    }

    /// The text after the name in `CREATE TABLE`, such that its `gc_grace_seconds` has an effect.
    ///
    /// By default, ScyllaDB keeps tombstones until the next repair instead, and with one replica not at all.
    pub(super) fn table_definition(&self, definition: &str) -> String {
        let compact: String = definition.to_ascii_lowercase().split_whitespace().collect();
        let needs_mode = compact.contains("gc_grace_seconds=") && !compact.contains("tombstone_gc=");
        if !needs_mode || !self.has("TOMBSTONE_GC_OPTIONS") {
            return definition.to_owned();
        }

        let options = definition.trim_end().trim_end_matches(';');
        format!("{options} AND tombstone_gc = {{'mode': 'timeout'}}")
    }

    /// The statements that create a keyspace, in the order in which to try them.
    fn keyspace_statements(&self, name: &str, replicas: usize, nodes: usize) -> Vec<String> {
        // `SimpleStrategy` has no tablets, so ScyllaDB 2026.2 refuses it.
        let by_default = format!(
            "CREATE KEYSPACE IF NOT EXISTS \"{name}\" WITH replication = \
             {{'class': 'NetworkTopologyStrategy', 'replication_factor': {replicas}}}"
        );
        let without_tablets = format!("{by_default}{WITHOUT_TABLETS}");

        if !self.has("TABLETS") {
            vec![by_default]
        } else if self.has("LWT_WITH_TABLETS") && replicas <= nodes {
            // A server may be set to refuse tablets unless each replica has a rack of its own.
            vec![by_default, without_tablets]
        } else {
            vec![without_tablets]
        }
    }

    pub(super) const fn is_scylladb(&self) -> bool {
        !self.0.is_empty()
    }

    fn has(&self, feature: &str) -> bool {
        self.0.split(',').any(|reported| reported == feature)
    }
}

fn is_valid_name(name: &str) -> bool {
    (1..=MAX_NAME_LEN).contains(&name.len()) && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

fn nodes_of_smallest_datacentre(session: &Session) -> usize {
    let cluster = session.get_cluster_state();
    let mut nodes: HashMap<_, usize> = HashMap::new();
    for node in cluster.get_nodes_info() {
        *nodes.entry(&node.datacenter).or_default() += 1;
    }
    nodes.into_values().min().unwrap_or(1)
}

/// Whether the server has read the statement, and does not accept its content.
fn is_refusal(error: &ExecutionError) -> bool {
    matches!(
        error,
        ExecutionError::LastAttemptError(RequestAttemptError::DbError(
            DbError::Invalid | DbError::ConfigError,
            _
        ))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const CASSANDRA: &str = "";
    const SCYLLA_5: &str = "LWT,TOMBSTONE_GC_OPTIONS";
    const SCYLLA_2025_1: &str = "LWT,TABLETS,TABLET_MERGE,TOMBSTONE_GC_OPTIONS";
    const SCYLLA_2026_2: &str = "LWT,LWT_WITH_TABLETS,TABLETS,TOMBSTONE_GC_OPTIONS";

    #[test]
    fn tablets_are_turned_off_where_they_lack_transactions_or_nodes() {
        let plain = "CREATE KEYSPACE IF NOT EXISTS \"Shop\" WITH replication = \
                     {'class': 'NetworkTopologyStrategy', 'replication_factor': 2}";
        let without_tablets = &*format!("{plain} AND tablets = {{'enabled': false}}");

        for (features, nodes, expected) in [
            (CASSANDRA, 2, vec![plain]),
            (CASSANDRA, 1, vec![plain]),
            (SCYLLA_5, 2, vec![plain]),
            (SCYLLA_2025_1, 2, vec![without_tablets]),
            (SCYLLA_2026_2, 2, vec![plain, without_tablets]),
            (SCYLLA_2026_2, 1, vec![without_tablets]),
        ] {
            let statements = Features(features.into()).keyspace_statements("Shop", 2, nodes);
            assert_eq!(statements, expected, "{features} on {nodes} nodes");
        }
    }

    #[test]
    fn a_grace_period_gets_the_mode_in_which_scylladb_keeps_to_it() {
        let on = |features: &str, definition| Features(features.into()).table_definition(definition);
        let hour = "(k int PRIMARY KEY) WITH gc_grace_seconds = 3600";
        let with_mode = format!("{hour} AND tombstone_gc = {{'mode': 'timeout'}}");

        assert_eq!(on(CASSANDRA, hour), hour);
        assert_eq!(on(SCYLLA_2026_2, hour), with_mode);
        let with_semicolon = format!("{hour}; ");
        assert_eq!(on(SCYLLA_2026_2, &with_semicolon), with_mode);

        for unchanged in [
            "(k int PRIMARY KEY, gc_grace_seconds int)",
            "(k int PRIMARY KEY) WITH gc_grace_seconds = 1 AND TOMBSTONE_GC = {'mode': 'repair'}",
        ] {
            assert_eq!(on(SCYLLA_2026_2, unchanged), unchanged);
        }
    }

    #[test]
    fn a_name_has_letters_digits_and_underscores() {
        assert!(is_valid_name("Short_2"));
        for name in ["", "a-b", "b\"c", &"x".repeat(49)] {
            assert!(!is_valid_name(name), "{name}");
        }
    }
}
