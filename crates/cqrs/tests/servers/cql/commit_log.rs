//! The warning about a Cassandra whose commit log loses writes in a crash.

use std::sync::Arc;

use cqrs::{CqlStore, EventStore as _, StreamId};
use testkit::{
    Failed, Log,
    cql_proxy::{self, Fate, contains},
    unique,
};

use super::single::events;
use crate::keyspace::connect;

pub(crate) async fn only_a_writer_on_a_default_cassandra_is_warned(url: &str) -> Result<(), Failed> {
    let stream = StreamId::new("counter", "a")?;

    for (setting, warnings) in [
        (Fate::Reply("periodic"), 1),
        (Fate::Reply("batch"), 0),
        (Fate::Refuse, 0),
    ] {
        let judge = move |frame: &[u8]| as_cassandra(frame, setting);
        let proxy = cql_proxy::before(url, Arc::new(judge)).await?;

        let log = Log::start();
        let store = CqlStore::open(connect(&proxy).await?, &unique("sync")).await?;
        assert!(store.read(&stream, 0, 10).await?.is_empty());
        assert!(!log.text().contains("commitlog_sync"), "a reader was warned");

        for version in 0..2 {
            store
                .append(&stream, version, &events(&[1], version.into())?)
                .await?;
        }
        assert_eq!(
            log.levels("commitlog_sync"),
            vec!["WARN"; warnings],
            "{setting:?}"
        );
    }
    Ok(())
}

/// Makes any server look like a Cassandra that answers the query for its commit log with `setting`.
fn as_cassandra(frame: &[u8], setting: Fate) -> Fate {
    if contains(frame, "SELECT supported_features") {
        Fate::Reply("")
    } else if contains(frame, "system_views.settings") {
        setting
    } else {
        Fate::Pass
    }
}
