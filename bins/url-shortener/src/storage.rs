//! Opens the storage of links that the flags name.

use std::path::Path;

use backends::{Backend, Config, Scheme};
use bench::Usage;
use servicekit::ServiceArgs;
use url_shortener::{Builder, Cached, Shortener, http::COOKIE};

/// Describes this service to `servicekit`, for the defaults and the help of the flags that all services
/// share.
pub(crate) const SERVICE: servicekit::Service = servicekit::Service {
    title: "Short URLs",
    name: "links",
    folder: "out/url-shortener",
    cookie: COOKIE,
    open: "create, see and remove all links",
    servers: &["redis", "postgres", "scylla"],
};

/// The number of links in the cache, at about 300 bytes each.
const CACHED_LINKS: usize = 200_000;

pub(crate) const NO_LINKS_ON_KAFKA: &str =
    "Kafka keeps no links, since a log has no look-up; it takes clicks, by --clicks";

/// Who opens the links.
#[derive(Clone, Copy)]
pub(crate) enum User {
    /// Refuses a server that loses acknowledged writes.
    Service,
    /// Has to reach the links on any server.
    Operator,
}

/// The links of a service.
pub(crate) struct Opened {
    pub(crate) builder: Builder,
    pub(crate) backend: Backend,
    /// Where the links are stored, such as `in memory`.
    pub(crate) location: String,
}

/// Opens the store of a service's links. `clicks` is the URL of a Kafka that carries the clicks, if any.
pub(crate) async fn open_for_service(
    service: &ServiceArgs,
    clicks: Option<&str>,
    user: User,
) -> anyhow::Result<Opened> {
    let name = service.checked_name(&SERVICE, "links")?;
    service.check_name_separates(&SERVICE)?;
    let needs_server =
        || Usage("--clicks: the links must be stored on a server, such as --backend redis://..".to_owned());
    match &service.backend {
        Some(backend) => prepare(backend).await?,
        // Opening would create the default directory.
        None if clicks.is_some() => return Err(needs_server().into()),
        None => {}
    }

    let backend = match user {
        User::Service => service.open(&SERVICE).await?,
        User::Operator => service.open(&SERVICE).await?.unchecked(),
    };

    let store = url_shortener::open(&backend, name).await?;
    let kind = store.capability().backend;
    let location = match (kind, &service.backend) {
        ("memory", _) => "in memory".to_owned(),
        ("disk", Some(directory)) => format!("in {directory}"),
        ("disk", None) => format!("in {}", service.folder(&SERVICE).display()),
        _ => format!("as {name} on {kind}"),
    };

    // A store on a server gets a cache in front of it. Only such a store has an identity; the others are
    // fast, or have a cache already.
    let builder = match (store.identity(), clicks) {
        (None, None) => Shortener::builder(store),
        (None, Some(_)) => return Err(needs_server().into()),
        (Some(_), None) => Shortener::builder(Cached::new(store, CACHED_LINKS)?),
        #[cfg(feature = "kafka")]
        (Some(id), Some(url)) => {
            crate::clicks::over_kafka(url, name, id, Cached::new(store.clone(), CACHED_LINKS)?, store)?
        }
        #[cfg(not(feature = "kafka"))]
        (Some(_), Some(_)) => {
            anyhow::bail!(binkit::Backend::Kafka.not_built_in("url-shortener", "serve --clicks URL"))
        }
    };

    Ok(Opened {
        builder,
        backend,
        location,
    })
}

/// Whether a directory has been used as a storage.
pub(crate) fn has_data(directory: &Path) -> bool {
    directory.join("patterns.db").exists()
}

/// Prepares the storage of `--backend`: refuses a server that cannot store links, and creates a missing
/// keyspace.
async fn prepare(url: &str) -> anyhow::Result<()> {
    // A directory is not a URL, and needs no preparation.
    let Ok(config) = Config::parse(url) else {
        return Ok(());
    };

    match config.scheme() {
        Scheme::Kafka => Err(Usage(format!("--backend: {NO_LINKS_ON_KAFKA}")).into()),
        #[cfg(feature = "scylla")]
        Scheme::Scylla => binkit::keyspace::prepare("--backend", url, &config).await,
        // This `await` keeps the function async without the feature `scylla`.
        _ => std::future::ready(Ok(())).await,
    }
}
