//! Asks a server what its acknowledged writes survive. Nothing here changes a setting.

use backends::{BoxFuture, Config, Scheme};
use bench::{Durability, Survives};

/// Reads the settings of a server, and says what a write survives once the server has acknowledged it. "A
/// restart" includes one after a kill. Of a cluster, one node is asked.
///
/// The result is [`Survives::Unknown`], with the reason, if the server does not answer, or hides its settings
/// as hosted ones do. Cancel safe.
#[must_use]
pub fn durability(config: &Config) -> BoxFuture<'_, Durability> {
    Box::pin(async move {
        let answer = ask(config).await;
        answer.unwrap_or_else(|error| Durability::new(Survives::Unknown, error.to_string()))
    })
}

#[allow(clippy::unused_async, reason = "without features, no server is asked")]
async fn ask(config: &Config) -> anyhow::Result<Durability> {
    match config.scheme() {
        #[cfg(feature = "redis")]
        Scheme::Redis | Scheme::RedisCluster => ask_redis(config).await,
        #[cfg(feature = "postgres")]
        Scheme::Postgres => ask_postgres(config).await,
        #[cfg(feature = "cql")]
        Scheme::Scylla => ask_cql(config).await,
        // Every producer has `acks=all`, which a URL cannot change.
        Scheme::Kafka => Ok(Durability::new(
            Survives::ServerRestart,
            "acks=all; by default, brokers do not wait for their disks",
        )),
        _ => anyhow::bail!("this command cannot ask such a server"),
    }
}

#[cfg(feature = "redis")]
async fn ask_redis(config: &Config) -> anyhow::Result<Durability> {
    let settings = crate::redis::settings(config, "append*").await?;
    let setting = |name: &str| settings.get(name).map(String::as_str);
    Ok(of_redis(setting("appendonly"), setting("appendfsync")))
}

#[cfg(any(feature = "redis", test))]
fn of_redis(appendonly: Option<&str>, appendfsync: Option<&str>) -> Durability {
    match (appendonly, appendfsync) {
        // A snapshot lacks the writes after it.
        (Some("no"), _) => Durability::new(Survives::ProcessExit, "appendonly no"),
        (Some("yes"), Some("always")) => Durability::new(Survives::PowerCut, "appendfsync always"),
        (Some("yes"), Some(policy @ ("everysec" | "no"))) => {
            Durability::new(Survives::ServerRestart, format!("appendfsync {policy}"))
        }
        _ => Durability::new(Survives::Unknown, "the server does not answer CONFIG GET"),
    }
}

#[cfg(feature = "postgres")]
async fn ask_postgres(config: &Config) -> anyhow::Result<Durability> {
    const SETTINGS: &str = "SELECT current_setting('fsync'), current_setting('synchronous_commit')";

    let postgres = backends::Postgres::connect(config).await?;
    let rows = postgres.query("durability", SETTINGS, &[]).await;
    postgres.close().await;

    match rows?.first() {
        Some(row) => Ok(of_postgres(row.try_get(0)?, row.try_get(1)?)),
        None => anyhow::bail!("the server does not show its settings"),
    }
}

#[cfg(any(feature = "postgres", test))]
fn of_postgres(fsync: &str, synchronous_commit: &str) -> Durability {
    match (fsync, synchronous_commit) {
        // The last commits are only in the memory of the server.
        (_, "off") => Durability::new(Survives::ProcessExit, "synchronous_commit off"),
        ("off", _) => Durability::new(Survives::ServerRestart, "fsync off"),
        _ => Durability::new(
            Survives::PowerCut,
            format!("fsync on, synchronous_commit {synchronous_commit}"),
        ),
    }
}

#[cfg(feature = "cql")]
async fn ask_cql(config: &Config) -> anyhow::Result<Durability> {
    /// Only Cassandra has this table. What a write survives on ScyllaDB depends on its statement.
    const SETTING: &str = "SELECT value FROM system_views.settings WHERE name = 'commitlog_sync'";

    let cql = backends::Cql::connect(config).await?;
    let Ok(reply) = cql.session()?.query_unpaged(SETTING, ()).await else {
        anyhow::bail!("the server does not show commitlog_sync");
    };
    let (mode,): (String,) = reply.into_rows_result()?.single_row()?;

    let survives = match mode.as_str() {
        "batch" | "group" => Survives::PowerCut,
        "periodic" => Survives::ServerRestart,
        _ => Survives::Unknown,
    };
    Ok(Durability::new(survives, format!("commitlog_sync {mode}")))
}

#[test]
fn only_a_sync_before_the_reply_survives_a_power_cut() {
    for (durability, expected) in [
        (of_redis(Some("no"), Some("always")), Survives::ProcessExit),
        (of_redis(Some("yes"), Some("everysec")), Survives::ServerRestart),
        (of_redis(Some("yes"), Some("always")), Survives::PowerCut),
        (of_redis(None, None), Survives::Unknown),
        (of_postgres("on", "off"), Survives::ProcessExit),
        (of_postgres("off", "on"), Survives::ServerRestart),
        (of_postgres("on", "local"), Survives::PowerCut),
    ] {
        assert_eq!(durability.survives, expected, "{durability:?}");
    }
}
