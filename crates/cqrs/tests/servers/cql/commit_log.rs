//! A Cassandra whose commit log loses writes in a crash.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use backends::{Backend, ErrorKind};
use cqrs::{CqlStore, EventStore as _, StreamId};
use testkit::{
    Failed, Log,
    cql_proxy::{self, Fate, contains},
    unique,
};

use super::single::events;
use crate::keyspace::connect;

const SETTINGS: &str = "system_views.settings";

pub(crate) async fn only_a_writer_on_a_default_cassandra_is_warned(url: &str) -> Result<(), Failed> {
    let stream = StreamId::new("counter", "a")?;

    for (setting, warnings) in [
        (Fate::Reply("periodic"), 1),
        (Fate::Reply("batch"), 0),
        (Fate::Refuse, 0),
    ] {
        // With a single replica, `open` asks for the setting first, and would refuse it. So it gets no answer.
        let is_checked = AtomicBool::new(url.contains(','));
        let judge = move |frame: &[u8]| {
            let is_check = contains(frame, SETTINGS) && !is_checked.swap(true, Ordering::Relaxed);
            as_cassandra(frame, if is_check { Fate::Refuse } else { setting })
        };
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

pub(crate) async fn only_a_default_cassandra_with_a_single_replica_is_refused(
    url: &str,
) -> Result<(), Failed> {
    // The keyspace has a replica on each node of the URL.
    let is_single = !url.contains(',');

    for (setting, options, is_refused) in [
        (Fate::Reply("periodic"), "", is_single),
        (Fate::Reply("periodic"), "?sync_index=true", is_single),
        (Fate::Reply("periodic"), "?durable=false", false),
        (Fate::Reply("batch"), "", false),
        (Fate::Refuse, "", false),
    ] {
        let judge = move |frame: &[u8]| as_cassandra(frame, setting);
        let proxy = cql_proxy::before(url, Arc::new(judge)).await?;
        let cql = connect(&format!("{proxy}{options}")).await?;
        let typed = CqlStore::open(cql.clone(), &unique("sync")).await;
        assert_eq!(typed.is_err(), is_refused, "{setting:?}{options}");

        let backend = Backend::from(cql);
        let error = cqrs::open(&backend, &unique("sync")).await.err();
        assert_eq!(error.is_some(), is_refused, "{setting:?}{options}: {error:?}");
        assert!(error.is_none_or(
            |error| error.kind() == ErrorKind::Config && error.to_string().contains("commitlog_sync")
        ));
        cqrs::open(&backend.unchecked(), &unique("sync")).await?;
    }
    Ok(())
}

/// Makes any server look like a Cassandra that answers the query for its commit log with `setting`.
fn as_cassandra(frame: &[u8], setting: Fate) -> Fate {
    if contains(frame, "SELECT supported_features") {
        Fate::Reply("")
    } else if contains(frame, SETTINGS) {
        setting
    } else {
        Fate::Pass
    }
}
