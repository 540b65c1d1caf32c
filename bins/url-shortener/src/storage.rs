//! Where links are stored.

use std::sync::Arc;

use backends::{Backend, Config, Scheme};
use bench::Usage;
use url_shortener::DynStore;

/// Prepares the storage that `flag` names: refuses a server that cannot store links, and creates a missing
/// keyspace.
pub(crate) async fn prepare(flag: &str, url: &str) -> anyhow::Result<()> {
    // It may also be a folder.
    let Ok(config) = Config::parse(url) else {
        return Ok(());
    };

    match config.scheme() {
        Scheme::Kafka => {
            let text = "Kafka keeps no links, since a log has no look-up; it takes clicks, by --clicks";
            Err(Usage(format!("{flag}: {text}")).into())
        }
        #[cfg(feature = "scylla")]
        Scheme::Scylla => crate::keyspace::prepare(flag, url, &config).await,
        _ => std::future::ready(Ok(())).await,
    }
}

/// Opens the links with this name on the server of `--url`.
pub(crate) async fn open(url: &str, name: &str) -> anyhow::Result<Arc<dyn DynStore>> {
    prepare("--url", url).await?;
    let backend = Backend::open_with_env(url, binkit::servers::env)
        .await
        .map_err(|error| Usage(format!("--url: {error}")))?;
    Ok(url_shortener::open(&backend, name).await?)
}
