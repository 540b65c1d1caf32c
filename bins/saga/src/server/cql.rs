//! Logs in ScyllaDB or Cassandra.

use backends::Cql;
use bench::Usage;
use binkit::{
    Backend,
    keyspace::{OwnKeyspace, split},
    servers,
};
use saga::CqlLog;

/// The connection to the keyspace that holds the saga logs.
pub(super) struct Keyspace {
    cql: Cql,
    /// The keyspace that was created for the run.
    temporary: Option<OwnKeyspace>,
}

impl Keyspace {
    /// Opens the keyspace that the URL names. If it names none, a load test (`is_for_run`) creates a
    /// temporary one, and the command of an operator fails.
    pub(super) async fn connect(backend: Backend, url: &str, is_for_run: bool) -> anyhow::Result<Self> {
        let connect = async |url: &str| anyhow::Ok(Cql::connect(&servers::config("--url", url)?).await?);
        let (_, keyspace_in_url) = split(url);
        if keyspace_in_url.is_some() {
            let cql = connect(url).await?;
            if !is_for_run && !has_saga_table(&cql)? {
                anyhow::bail!(Usage("--url: the keyspace has no table of sagas".to_owned()));
            }
            return Ok(Self { cql, temporary: None });
        }

        if !is_for_run {
            let text = format!("--url: the url names no keyspace, like {}/shop", backend.url());
            anyhow::bail!(Usage(text));
        }

        let temporary = OwnKeyspace::make(url, "saga").await?;
        Ok(Self {
            cql: connect(temporary.url()).await?,
            temporary: Some(temporary),
        })
    }

    pub(super) fn open(&self, name: &str) -> saga::Result<CqlLog> {
        CqlLog::open(self.cql.clone(), name)
    }

    /// The flag with which an operator reaches the keyspace: ` --url ..`.
    pub(super) fn url_flag(&self, backend: Backend, is_url_given: bool) -> String {
        // A given URL may have a password, so only a placeholder is shown.
        let server = if is_url_given { "URL" } else { backend.url() };
        match &self.temporary {
            Some(temporary) => format!(" --url {server}/{}", temporary.name()),
            None => format!(" --url {server}"),
        }
    }

    /// Removes the keyspace with all its data if the run has created it; returns whether it has.
    pub(super) async fn remove(&self) -> anyhow::Result<bool> {
        let Some(temporary) = &self.temporary else {
            return Ok(false);
        };
        temporary.remove().await?;
        Ok(true)
    }
}

/// Whether there is a table of sagas. An operator only reads, but opening a log would create its tables.
fn has_saga_table(cql: &Cql) -> anyhow::Result<bool> {
    let session = cql.session()?;
    let keyspace = session.get_keyspace();
    let state = session.get_cluster_state();
    let keyspace = keyspace.and_then(|keyspace| state.get_keyspace(&*keyspace));
    Ok(keyspace.is_some_and(|keyspace| keyspace.tables.contains_key("sagas1")))
}
