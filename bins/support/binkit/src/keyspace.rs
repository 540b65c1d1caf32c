//! Keyspaces in ScyllaDB and Cassandra: those named in a URL, and temporary ones.

use std::{collections::HashMap, time::Duration};

use anyhow::Context;
use backends::{Config, Cql, ErrorKind, scylla_1::cql_error};
use bench::Usage;

use crate::servers;

/// The maximum number of replicas in a datacentre for a new keyspace.
const MAX_REPLICAS: usize = 3;
/// The timeout for schema changes, which are slow on a busy server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Splits a URL into the URL without its keyspace, and the keyspace, if it has one.
// For example, `scylla://h/shop?timeout=2s` gives `scylla://h?timeout=2s` and `shop`.
#[must_use]
pub fn split(url: &str) -> (String, Option<&str>) {
    let (server, options) = url.split_at(url.find('?').unwrap_or(url.len()));
    let from = server.find("://").map_or(0, |scheme| scheme + 3);
    let end = server[from..]
        .find('/')
        .map_or(server.len(), |nodes| from + nodes);
    let keyspace = server.get(end + 1..).filter(|keyspace| !keyspace.is_empty());
    (format!("{}{options}", &server[..end]), keyspace)
}

/// Creates a keyspace if it is missing, on the server of a URL without one. Returns the connection, and the
/// number of replicas in each datacentre for a new keyspace.
///
/// # Errors
///
/// The errors of the server.
pub async fn create(server: &str, keyspace: &str) -> anyhow::Result<(Cql, usize)> {
    let cql = Cql::connect(&Config::parse(server)?.request_timeout(REQUEST_TIMEOUT)).await?;
    let session = cql.session()?;

    let mut nodes: HashMap<_, usize> = HashMap::new();
    for node in session.get_cluster_state().get_nodes_info() {
        *nodes.entry(node.datacenter.clone()).or_default() += 1;
    }

    // The smallest datacentre limits the number of replicas.
    let replicas = nodes.into_values().min().unwrap_or(1).min(MAX_REPLICAS);
    let create = format!(
        "CREATE KEYSPACE IF NOT EXISTS \"{keyspace}\" WITH replication = \
         {{'class': 'NetworkTopologyStrategy', 'replication_factor': {replicas}}}"
    );

    // Some releases of ScyllaDB do not support transactions with tablets. Servers without tablets reject this
    // option.
    let without_tablets = format!("{create} AND tablets = {{'enabled': false}}");
    let mut created = session
        .query_unpaged(without_tablets, ())
        .await
        .map_err(|error| cql_error("create", error));
    if created
        .as_ref()
        .is_err_and(|error| error.kind() == ErrorKind::Invalid)
    {
        created = session
            .query_unpaged(create, ())
            .await
            .map_err(|error| cql_error("create", error));
    }

    created.with_context(|| format!("cannot create the keyspace {keyspace}"))?;
    Ok((cql, replicas))
}

/// A temporary keyspace for a run.
#[derive(Debug)]
pub struct OwnKeyspace {
    admin: Cql,
    name: String,
    url: String,
}

impl OwnKeyspace {
    /// Creates a keyspace on the server of `--url`, which must not name one.
    ///
    /// # Errors
    ///
    /// Returns a [`Usage`] for a URL with a keyspace, and the errors of the server.
    pub async fn make(url: &str, binary: &str) -> anyhow::Result<Self> {
        let (server, None) = split(url) else {
            let text = "--url: each run creates its own keyspace; remove the keyspace from the URL";
            return Err(Usage(text.to_owned()).into());
        };

        let name = servers::run_name(binary).replace([':', '-'], "_");
        // Only to report a malformed URL as a mistake in the flag.
        servers::config("--url", &server)?;
        let (admin, _) = create(&server, &name).await?;
        let (nodes, options) = server.split_at(server.find('?').unwrap_or(server.len()));

        Ok(Self {
            admin,
            url: format!("{nodes}/{name}{options}"),
            name,
        })
    }

    /// The name of the keyspace.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The URL with the keyspace.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Removes the keyspace with its contents.
    ///
    /// # Errors
    ///
    /// The errors of the server.
    pub async fn remove(&self) -> anyhow::Result<()> {
        let dropped = self
            .admin
            .session()?
            .query_unpaged(format!("DROP KEYSPACE {}", self.name), ())
            .await;

        dropped.with_context(|| format!("the keyspace {} was not dropped", self.name))?;
        Ok(())
    }
}

#[test]
fn a_keyspace_is_apart_from_its_server() {
    for (url, server, keyspace) in [
        ("scylla://h:1,i", "scylla://h:1,i", None),
        ("scylla://h/?timeout=1s", "scylla://h?timeout=1s", None),
        (
            "scylla://ann:pw@h,i/shop?timeout=2s",
            "scylla://ann:pw@h,i?timeout=2s",
            Some("shop"),
        ),
        ("h/shop", "h", Some("shop")),
    ] {
        assert_eq!(split(url), (server.to_owned(), keyspace), "{url}");
    }
}
