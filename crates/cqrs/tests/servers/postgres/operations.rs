//! What operators do to a database in use: upgrades, other encodings and failovers.

use std::assert_matches;

use backends::{Config, ErrorKind, Postgres};
use cqrs::{
    Aggregates, AppendError, CommandId, EventStore, NewEvents, Position, PostgresStore, Retry, StreamId, View,
};
use futures_util::future::join_all;
use testkit::{Failed, FaultProxy, PostgresServer, eventually};
use tokio::task::block_in_place;

use super::{Paid, follow, paid, stream};
use crate::count::{Counter, Counts, SOON, Up};

const TRUST: &str = "host all all 127.0.0.1/32 trust";

pub(super) async fn tables_of_0_1_0_are_migrated_while_it_runs(url: &str) -> Result<(), Failed> {
    let schema = testkit::unique("events").replace('-', "_");
    let separator = if url.contains('?') { '&' } else { '?' };
    let postgres = Postgres::connect(&Config::parse(&format!("{url}{separator}schema={schema}"))?).await?;
    postgres
        .migrate("cqrs", &[include_str!("../../../src/postgres/events1.sql")])
        .await?;

    let former = postgres.connection().await?;
    let append = |version: u64| {
        format!(
            "SELECT {schema}.events_append1(1, 0, '{{account-1}}', '{{{version}}}', '{{1}}', '{{paid}}', '{{1}}', '{{x}}', '{{0}}', '{{}}', '{{}}');
             SELECT {schema}.event_append1('bank', 'account-1', {version} + 1, '{{paid}}', '{{1}}', '{{x}}')"
        )
    };

    former
        .batch_execute(&format!("SELECT {schema}.event_store1('bank', 1)"))
        .await?;
    former.batch_execute(&append(0)).await?;

    let store = PostgresStore::open(postgres.clone(), "bank").await?;
    store.append(&stream(1), 2, &paid(0, None)).await?;
    former.batch_execute(&append(3)).await?;

    let versions: Vec<u64> = follow(store, 5)
        .await?
        .into_iter()
        .map(|(_, version)| version)
        .collect();

    assert_eq!(versions, [1, 2, 3, 4, 5]);
    Ok(former
        .batch_execute(&format!("DROP SCHEMA {schema} CASCADE"))
        .await?)
}

pub(super) async fn a_repeated_command_waits_for_the_standby(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start_without_its_standby(program)?;
    let open =
        async |url: &str| PostgresStore::open(Postgres::connect(&Config::parse(url)?).await?, "bank").await;
    let account = stream(1);
    let command = CommandId(7);
    let events = paid(1, Some(command));
    let first = open(&server.url()).await?.append(&account, 0, &events).await?;

    // A repetition is appended again. If the aggregate refuses it by now, it is looked up instead.
    let store = open(&server.synchronous_url()).await?;
    let appended = server
        .cancelling_waits(store.append(&account, 1, &events))
        .await?;
    assert_matches!(appended, Err(AppendError::Failed(error)) if error.retry() == Retry::Ambiguous);
    let found = server.cancelling_waits(store.find(&account, command)).await?;
    assert_eq!(found.unwrap_err().kind(), ErrorKind::Timeout);
    assert_eq!(store.find(&account, CommandId(8)).await?, None);

    // Sessions that cannot write acknowledge no command, and still find it.
    server.sql("CREATE ROLE reader LOGIN IN ROLE pg_read_all_data")?;
    let reader = format!("postgres://reader@{}/postgres", server.addr());
    let read_only = format!(
        "{}?target_session_attrs=any&options=-c%20default_transaction_read_only%3Don",
        server.url()
    );
    for url in [reader, read_only] {
        assert_eq!(open(&url).await?.find(&account, command).await?, Some(first));
    }
    Ok(())
}

pub(super) async fn a_name_outside_the_encoding_fails_alone(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &[], TRUST)?;
    server.sql("CREATE DATABASE latin ENCODING 'LATIN1' TEMPLATE template0")?;
    let postgres = Postgres::connect(&Config::parse(&format!("{}/latin", server.url()))?).await?;
    let store = PostgresStore::open_with_shards(postgres, "bank", 1).await?;

    let zoe = StreamId::new("account", "Zoë")?;
    let lukasz = StreamId::new("account", "Łukasz")?;

    // Small appends can be split among batches that overtake each other, so each has its own stream. Large ones all wait in
    // the queue of their shard, and those to one stream succeed only if that keeps their order.
    let small: Vec<_> = (0..20)
        .map(|number| (StreamId::new("account", &format!("Zoë {number}")).unwrap(), 0))
        .collect();
    let large: Vec<_> = (0..20).map(|number| (zoe.clone(), 32 * number)).collect();
    let mut many = NewEvents::new();
    many.add(&(0..32).map(Paid).collect::<Vec<_>>(), None)?;

    for (mut targets, events) in [(small, paid(1, None)), (large, many)] {
        targets.insert(13, (lukasz.clone(), 0));
        let appends = targets
            .iter()
            .map(|(stream, version)| store.append(stream, *version, &events));

        let mut results = join_all(appends).await;
        let refused = results.remove(13);
        assert_matches!(&refused, Err(AppendError::Failed(error)) if error.kind() == ErrorKind::Invalid);
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    }

    // Only short reads share a statement.
    let reads = join_all(
        [&zoe, &lukasz]
            .repeat(8)
            .into_iter()
            .map(|name| store.read(name, 32 * 20 - 20, 100)),
    )
    .await;
    for pair in reads.chunks(2) {
        assert_eq!(pair[0].as_ref().unwrap().len(), 20);
        assert_eq!(pair[1].as_ref().unwrap_err().kind(), ErrorKind::Invalid);
    }
    Ok(())
}

pub(super) async fn readers_notice_lost_events_in_a_longer_log(program: &str) -> Result<(), Failed> {
    let mut primary = PostgresServer::start(program, &[], TRUST)?;
    let standby = primary.standby()?;
    let proxy = FaultProxy::start(primary.addr())?;
    let postgres = Postgres::connect(&Config::parse(&format!("postgres://{}", proxy.addr()))?).await?;
    let [damaged, intact] = [
        PostgresStore::open_with_shards(postgres.clone(), "damaged", 1).await?,
        PostgresStore::open_with_shards(postgres, "intact", 1).await?,
    ];
    let counters = Aggregates::<Counter, _>::new(&damaged);

    let view = View::follow(&damaged, Counts::default());
    let intact_view = View::follow(&intact, Counts::default());

    counters.execute("ann", Up).await.unwrap();
    Aggregates::<Counter, _>::new(&intact)
        .execute("ann", Up)
        .await
        .unwrap();
    intact_view.wait(position(1), SOON).await?;
    block_in_place(|| standby.catch_up(&primary).and_then(|()| standby.disconnect()))?;

    counters.execute("ann", Up).await.unwrap();
    counters.execute("bob", Up).await.unwrap();
    view.wait(position(3), SOON).await?;

    // The last event that the view has seen is the same again, and the log is longer than before.
    block_in_place(|| {
        primary.kill()?;
        standby.promote()?;
        standby.sql(
            "SELECT patterns.event_append1(store, 'counter-' || key, 0, '{counted}', '{1}', '{1}')
             FROM (VALUES ('damaged', 'cid'), ('damaged', 'bob'), ('damaged', 'dan'), ('intact', 'bob')) events (store, key)",
        )
    })?;
    // Until now, a reader could have found the log shorter.
    proxy.redirect(standby.addr());

    let has_stopped = || {
        view.status()
            .last_error
            .is_some_and(|last_error| last_error.contains("has other events"))
    };

    block_in_place(|| eventually(SOON, "the view reports the loss", has_stopped));

    for number in [2, 4] {
        assert_eq!(
            view.wait(position(number), SOON).await.unwrap_err().kind(),
            ErrorKind::Corrupt
        );
    }

    assert_eq!(
        view.read(|counts| counts.0.len()),
        2,
        "the view has applied events of the new log"
    );

    intact_view.wait(position(2), SOON).await?;

    // The aggregate in memory continues from the remaining events.
    counters.execute("ann", Up).await.unwrap();
    view.rebuild(Counts::default()).await?;
    counters.execute("dan", Up).await.unwrap();

    let counts = view
        .read_after(position(6), SOON, |counts| counts.0.clone())
        .await?;
    let expected =
        [("ann", 2), ("bob", 1), ("cid", 1), ("dan", 2)].map(|(key, count)| (key.to_owned(), count));
    assert_eq!(counts, expected.into());
    Ok(())
}

fn position(number: u64) -> Position {
    Position { shard: 0, number }
}
