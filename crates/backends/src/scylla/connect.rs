//! Opens a session of the CQL driver, and checks that statements can reach a node.

use std::{future::pending, net::SocketAddr, sync::Arc, time::Duration};

use scylla::{
    client::{execution_profile::ExecutionProfile, session::Session, session_builder::SessionBuilder},
    cluster::Node,
    errors::{ConnectionPoolError, ExecutionError, NewSessionError},
    policies::load_balancing::DefaultPolicy,
    value::CqlValue,
};
use tokio::{
    select,
    time::{sleep, timeout},
};

#[cfg(feature = "scylla-tls")]
use super::tls::Tls;
use super::{
    error::{classify_connection, connect_error, session_error},
    statement::rows,
    translate::{Translator, resolve},
};
use crate::{__private::warning::warn, Config, Error, ErrorKind, Result, Scheme, reach};

/// How long a statement that changes the schema waits until the nodes agree on it. A node of Cassandra that
/// missed a change queries the others for it after a minute.
const SCHEMA_AGREEMENT_TIMEOUT: Duration = Duration::from_secs(90);

/// How often the driver sends a heartbeat on each connection. Nothing else makes it leave a vanished node,
/// and with its defaults that takes a minute.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// The least time that a node has for its reply to a heartbeat. It may pause for a garbage collection.
const MIN_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(6);

/// The request `OPTIONS` in version 4 of the protocol, which needs no login.
const OPTIONS_FRAME: &[u8] = &[4, 0, 0, 0, 5, 0, 0, 0, 0];

const SELECT_HOST_ID: &str = "SELECT host_id FROM system.local WHERE key = 'local'";
const SELECT_KEYSPACE: &str = "SELECT keyspace_name FROM system_schema.keyspaces WHERE keyspace_name = ?";

/// What each attempt to connect needs.
#[derive(Clone)]
pub(super) struct Connector {
    pub(super) config: Config,
    #[cfg(feature = "scylla-tls")]
    tls: Option<Tls>,
}

impl Connector {
    /// Checks `config`, and reads the files that it names.
    pub(super) fn new(config: &Config) -> Result<Self> {
        config.check_scheme(&[Scheme::Scylla])?;
        if !cfg!(feature = "scylla-tls") && config.tls().is_some() {
            let text = "tls is not compiled in: backends needs the feature scylla-tls";
            return Err(connect_error(ErrorKind::Unsupported, text));
        }

        Ok(Self {
            config: config.clone(),
            #[cfg(feature = "scylla-tls")]
            tls: config
                .tls()
                .map(|files| Tls::new(config, files))
                .transpose()
                .map_err(|text| connect_error(ErrorKind::Config, text))?,
        })
    }

    /// Makes one attempt to connect, and selects the keyspace of the URL.
    pub(super) async fn connect(&self) -> Result<Session> {
        let config = &self.config;
        // Connecting takes several requests, one after the other. The factor of 4 is an allowance for them.
        let max_wait =
            (config.effective_connect_timeout() + config.effective_request_timeout()).saturating_mul(4);

        let result = select! {
            biased;
            result = timeout(max_wait, Box::pin(self.open_checked())) => result,
            failures = self.wait_for_silence() => {
                return Err(connect_error(ErrorKind::Unavailable, format!("no node can be reached: {failures}")));
            }
        };

        let result =
            result.unwrap_or_else(|_| Err(connect_error(ErrorKind::Unavailable, "no node replied in time")));
        result.map_err(|error| self.with_hosts(self.with_certificate_refusal(error)))
    }

    /// Begins the message of `error` with the hosts of the URL.
    pub(super) fn with_hosts(&self, error: Error) -> Error {
        error.about(&reach::list(self.config.addresses().collect()))
    }

    /// Returns if no host of the URL reacts. The driver tries one after the other, and waits for a minute for
    /// a node that accepts a connection and is silent.
    async fn wait_for_silence(&self) -> String {
        let connect_timeout = self.config.effective_connect_timeout();
        // Most sessions are open by then, and need no further connections.
        sleep(connect_timeout / 2).await;

        let hosts = self.config.addresses().collect();
        match reach::any_of(hosts, Some(OPTIONS_FRAME), connect_timeout * 2).await {
            Ok(()) => pending().await,
            Err(failures) => failures,
        }
    }

    async fn open_checked(&self) -> Result<Session> {
        let mut translator = Arc::new(Translator::new(self.config.translations()));
        let mut session = self.open(&translator).await?;

        if let Some(single) = self.translator_for_single_node(&session).await {
            translator = Arc::new(single);
            session = self.open(&translator).await?;
        }

        self.check_nodes(&session, &translator).await?;
        self.check_datacenter(&session);

        if let Some(keyspace) = self.config.path() {
            use_keyspace(&session, keyspace).await?;
        }
        Ok(session)
    }

    async fn open(&self, translator: &Arc<Translator>) -> Result<Session> {
        let config = &self.config;
        let mut profile =
            ExecutionProfile::builder().request_timeout(Some(config.effective_request_timeout()));
        if let Some(datacenter) = config.datacenter() {
            let policy = DefaultPolicy::builder().prefer_datacenter(datacenter.to_owned());
            profile = profile.load_balancing_policy(policy.permit_dc_failover(true).build());
        }

        let mut builder = SessionBuilder::new()
            .known_nodes(config.addresses())
            .connection_timeout(config.effective_connect_timeout())
            .keepalive_interval(HEARTBEAT_INTERVAL)
            .keepalive_timeout(config.effective_request_timeout().max(MIN_HEARTBEAT_TIMEOUT))
            .schema_agreement_timeout(SCHEMA_AGREEMENT_TIMEOUT)
            .default_execution_profile_handle(profile.build().into_handle());

        if let Some((user, password)) = config.login() {
            builder = builder.user(user, password);
        }

        if !translator.is_empty() {
            // ScyllaDB's second port is not translated, and could belong to another server.
            builder = builder
                .address_translator(Arc::clone(translator) as _)
                .disallow_shard_aware_port(true);
        }

        #[cfg(feature = "scylla-tls")]
        if let Some(tls) = &self.tls {
            builder = builder.tls_context(Some(tls.context.clone()));
        }

        builder.build().await.map_err(session_error)
    }

    /// If the cluster has one node, the host of the URL can only be that node. Returns this as a rule, if the
    /// address that the node reports leads nowhere, or to another server.
    async fn translator_for_single_node(&self, session: &Session) -> Option<Translator> {
        let cluster = session.get_cluster_state();
        let [node] = cluster.get_nodes_info() else {
            return None;
        };
        let [host] = <[String; 1]>::try_from(self.config.addresses().collect::<Vec<_>>()).ok()?;

        let needs_no_rule = !self.config.translations().is_empty()
            || resolve(&host).await.ok()? == reported_address(node)
            || (node.is_connected() && !is_other_server(session, node).await);
        (!needs_no_rule).then(|| Translator::for_node(node, host))
    }

    /// Fails if no node is connected, and warns if only some are. The driver does neither.
    async fn check_nodes(&self, session: &Session, translator: &Translator) -> Result<()> {
        let cluster = session.get_cluster_state();
        let nodes = cluster.get_nodes_info();
        let unreached: Vec<String> = nodes
            .iter()
            .filter(|node| !node.is_connected())
            .map(|node| describe_address(node, translator))
            .collect();
        if unreached.is_empty() {
            return Ok(());
        }

        let is_any_connected = unreached.len() < nodes.len();
        let addresses = reach::list(unreached);
        if is_any_connected {
            warn(
                &self.config,
                &format!("some nodes cannot be reached: {addresses}"),
            );
            return Ok(());
        }

        // The driver tells the cause only to a statement.
        let (kind, cause) = match session.query_unpaged(SELECT_HOST_ID, ()).await {
            Ok(_) => return Ok(()),
            Err(ExecutionError::ConnectionPoolError(ConnectionPoolError::Broken {
                last_connection_error,
            })) => classify_connection(&last_connection_error),
            Err(error) => (ErrorKind::Unavailable, error.to_string().to_lowercase()),
        };

        let text = format!(
            "cannot connect to any node at its advertised address: {addresses}: {cause}; \
             if you connect through a published port or a tunnel, add translate=REPORTED_IP=HOST:PORT"
        );
        Err(connect_error(kind, text))
    }

    /// Warns of a datacentre without nodes. It is no error, since the other nodes serve the statements.
    fn check_datacenter(&self, session: &Session) {
        let Some(wanted) = self.config.datacenter() else {
            return;
        };

        let cluster = session.get_cluster_state();
        let nodes = cluster.get_nodes_info().iter();
        let mut known: Vec<String> = nodes.filter_map(|node| node.datacenter.clone()).collect();
        known.sort();
        known.dedup();

        // No datacentre is known if the driver could not read the list of nodes.
        if !known.is_empty() && !known.iter().any(|name| name == wanted) {
            let known = reach::list(known);
            let text =
                format!("there is no datacenter {wanted}, so all nodes are used; the cluster has {known}");
            warn(&self.config, &text);
        }
    }

    /// Replaces a failure by the refusal of a certificate, if there was one.
    fn with_certificate_refusal(&self, failure: Error) -> Error {
        #[cfg(feature = "scylla-tls")]
        if let Some(refusal) = self.tls.as_ref().and_then(Tls::take_refusal) {
            return connect_error(ErrorKind::Config, refusal);
        }
        failure
    }
}

fn reported_address(node: &Node) -> SocketAddr {
    SocketAddr::new(node.address.ip(), node.address.port())
}

fn describe_address(node: &Node, translator: &Translator) -> String {
    let reported = reported_address(node);
    match translator.target(node.host_id.as_u128(), reported) {
        Some(target) => format!("{} (translated to {target})", reported.ip()),
        None => reported.to_string(),
    }
}

/// Whether the server that replies to statements is known not to be `node`, the only one of the cluster. A
/// node behind a tunnel may report 127.0.0.1, where a server of the developer listens.
async fn is_other_server(session: &Session, node: &Node) -> bool {
    let reply = session.query_unpaged(SELECT_HOST_ID, ()).await.ok();
    let row = reply.and_then(|reply| reply.into_rows_result().ok()?.single_row().ok());
    row.is_some_and(|(host_id,): (CqlValue,)| host_id.as_uuid() != Some(node.host_id))
}

/// Uses the name as it is written if that keyspace exists. Otherwise it uses lower case, which is how CQL stores a
/// name that was created without quotes.
async fn use_keyspace(session: &Session, written: &str) -> Result<()> {
    let mut name = written.to_lowercase();
    // We cannot try both names, because the driver closes the connections on which `USE` has failed.
    if name != written {
        let reply = session.query_unpaged(SELECT_KEYSPACE, (written,)).await;
        if let Some((stored,)) = rows::<(String,)>("connect", reply)?.pop() {
            name = stored;
        }
    }

    let is_case_sensitive = true;
    let result = session.use_keyspace(name, is_case_sensitive).await;
    result.map_err(|error| session_error(NewSessionError::UseKeyspaceError(error)))
}
