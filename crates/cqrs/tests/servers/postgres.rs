//! What the conformance suite does not cover: events in transactions of the service, and failures of the
//! server.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use backends::{
    __private::postgres::{
        Phase, Value, column, postgres_error,
        tokio_postgres::{IsolationLevel, error::SqlState, types::Type},
    },
    Config, Postgres,
};
use cqrs::{
    AppendError, Checkpoint, CommandId, Event, EventError, EventStore, Feed, Kind, NewEvents, Polling,
    PostgresStore, Retry, StreamId, backend::Batch,
};
use testkit::{Backend, Direction, Failed, FaultProxy, PostgresServer, Test, Trials, tests, unique};
use tokio::{sync::watch, task::JoinSet};

mod batches;
mod operations;
mod reads;
#[cfg(feature = "sqlx-0_9")]
mod sqlx;
mod waits;

pub(crate) fn trials() -> Trials {
    let with_store = tests![|test, url| testkit::block_on_cores(on_new_store(url, 16, test))?;
        no_event_of_a_slow_writer_is_skipped,
        rows_and_events_commit_together,
        a_read_model_in_tables_counts_each_event_once,
        an_early_snapshot_is_a_conflict,
        other_drivers_append_by_a_function,
        the_function_rejects_a_null_version_and_unequal_arrays,
        transfers_with_locks_do_not_deadlock,
    ];
    let on_one_thread = tests![|test, url| testkit::block_on(on_new_store(url, 16, test))?;
        batches::appends_to_all_shards_share_a_transaction,
        batches::a_locked_shard_delays_no_other,
        reads::a_read_has_the_same_result_beside_others,
        reads::reads_continue_after_events_that_were_deleted_by_hand,
    ];
    let with_one_shard = tests![|test, url| testkit::block_on(on_new_store(url, 1, test))?;
        waits::every_writer_behind_a_frozen_transaction_fails_and_names_it,
        waits::a_command_after_an_append_of_the_same_handler_fails_and_can_follow_the_commit,
        waits::a_writer_waits_as_long_as_its_lock_timeout_says,
    ];
    let shared = tests![|test, url| testkit::block_on_cores(test(url))?;
        a_read_model_needs_one_connection,
        operations::tables_of_0_1_0_are_migrated_while_it_runs,
    ];
    let own_on_one_thread = tests![|test, program| testkit::block_on(test(program))?;
        reads::concurrent_reads_take_one_connection,
    ];
    let kills = tests![|test, program| testkit::block_on_cores(test(program))?;
        events_survive_killed_servers_and_clients_and_lost_answers,
    ]
    .extended();
    let own = tests![|test, program| testkit::block_on_cores(test(program))?;
        operations::a_name_outside_the_encoding_fails_alone,
        operations::a_repeated_command_waits_for_the_standby,
        operations::readers_notice_lost_events_in_a_longer_log,
    ];

    let trials: Trials = with_store
        .on(Backend::Postgres, Test::setup())
        .and(on_one_thread.on(Backend::Postgres, Test::setup()))
        .and(with_one_shard.on(Backend::Postgres, Test::setup()))
        .and(shared.on(Backend::Postgres, Test::setup()))
        .and(kills.on(Backend::Postgres, Test::setup().at(PostgresServer::find())))
        .and(own.on(Backend::Postgres, Test::setup().at(PostgresServer::find())))
        .and(own_on_one_thread.on(Backend::Postgres, Test::setup().at(PostgresServer::find())))
        .into();

    #[cfg(feature = "sqlx-0_9")]
    let trials = sqlx::add_trials(trials);
    trials
}

/// Runs `test` on a new store, and then removes the store.
async fn on_new_store(
    url: &str,
    shards: u32,
    test: impl AsyncFnOnce(&Postgres, &PostgresStore) -> Result<(), Failed>,
) -> Result<(), Failed> {
    let postgres = Postgres::connect(&Config::parse(url)?).await?;
    let store = PostgresStore::open_with_shards(postgres.clone(), &unique("cqrs"), shards).await?;

    test(&postgres, &store).await?;
    Ok(store.remove().await?)
}

struct Paid(u64);

impl Event for Paid {
    fn kind(&self) -> Kind {
        Kind::new("paid", 1)
    }

    fn encode(&self, payload: &mut Vec<u8>) -> Result<(), EventError> {
        payload.extend(self.0.to_be_bytes());
        Ok(())
    }

    fn decode(_: &str, _: u32, payload: &[u8]) -> Result<Self, EventError> {
        payload
            .try_into()
            .map(|number| Self(u64::from_be_bytes(number)))
            .map_err(EventError::new)
    }
}

fn paid(number: u64, command: Option<CommandId>) -> NewEvents {
    let mut events = NewEvents::new();
    events.add(&[Paid(number)], command).unwrap();
    events
}

fn stream(key: u64) -> StreamId {
    StreamId::new("account", &key.to_string()).unwrap()
}

/// Follows a store until it has seen this many events, and returns their streams and versions in the order of
/// the logs.
async fn follow(store: PostgresStore, count: usize) -> Result<Vec<(String, u64)>, Failed> {
    let mut seen = Checkpoint::default();
    let mut events = Vec::new();
    while events.len() < count {
        if store.wait_for_events(&seen, Polling::default()).await.is_err() {
            continue;
        }

        for shard in 0..store.capability().shards {
            let Ok(batch) = store.read_shard(shard, seen.at(shard), 100).await else {
                continue;
            };

            for event in batch.iter() {
                seen.advance(event.position());
                events.push((event.stream().to_owned(), event.version()));
            }
        }
    }

    Ok(events)
}

/// Whether each stream has its events once and in order.
fn assert_whole(events: &[(String, u64)], streams: u64, each: u64) {
    for key in 0..streams {
        let name = stream(key).to_string();
        let versions = events
            .iter()
            .filter(|(stream, _)| *stream == name)
            .map(|(_, version)| *version);

        assert!(
            versions.eq(1..=each),
            "{name} lacks events, or has them in another order"
        );
    }
}

async fn no_event_of_a_slow_writer_is_skipped(
    postgres: &Postgres,
    store: &PostgresStore,
) -> Result<(), Failed> {
    const WRITERS: u64 = 12;
    const EACH: u64 = 40;

    let reader = tokio::spawn(follow(store.clone(), (WRITERS * EACH) as usize));
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let postgres = postgres.clone();
        let store = store.clone();

        writers.spawn(async move {
            for number in 0..EACH {
                let mut connection = postgres.connection().await?;
                let tx = connection
                    .transaction()
                    .await
                    .map_err(|error| postgres_error("begin", Phase::Statement, error))?;

                // The transaction gets its id before it appends, and others commit meanwhile.
                postgres
                    .query_in(&tx, "id", "SELECT pg_current_xact_id()::text", &[])
                    .await?;
                tokio::task::yield_now().await;
                store
                    .append_in(&tx, &stream(writer), number, &paid(number, None))
                    .await
                    .unwrap();
                tokio::task::yield_now().await;
                tx.commit()
                    .await
                    .map_err(|error| postgres_error("commit", Phase::Statement, error))?;
            }

            Ok::<_, cqrs::Error>(())
        });
    }

    writers
        .join_all()
        .await
        .into_iter()
        .collect::<Result<Vec<_>, _>>()?;

    assert_whole(&reader.await??, WRITERS, EACH);
    Ok(())
}

async fn rows_and_events_commit_together(postgres: &Postgres, store: &PostgresStore) -> Result<(), Failed> {
    let register = async || {
        Ok::<_, Failed>(
            cqrs::backend::CheckpointStore::load(store, "sum")
                .await?
                .map(|it| it.revision),
        )
    };
    for commits in [false, true] {
        let mut connection = postgres.connection().await?;
        let tx = connection.transaction().await?;
        assert_eq!(store.save_in(&tx, "sum", 0, b"1").await?, 1);
        store.append_in(&tx, &stream(1), 0, &paid(1, None)).await?;

        if commits {
            tx.commit().await?;
        } else {
            tx.rollback().await?;
        }

        let events = store.read(&stream(1), 0, 10).await?.len();
        assert_eq!(
            (register().await?, events),
            if commits { (Some(1), 1) } else { (None, 0) }
        );
    }

    Ok(())
}

/// Three copies of a read model run at once, and each rolls back every other transaction.
async fn a_read_model_in_tables_counts_each_event_once(
    postgres: &Postgres,
    store: &PostgresStore,
) -> Result<(), Failed> {
    const STREAMS: u64 = 10;
    const EACH: u64 = 20;

    let table = format!("\"{}\"", store.name());
    postgres
        .query(
            "create",
            &format!("CREATE TABLE {table} (n serial, stream text, version int8)"),
            &[],
        )
        .await?;

    let mut copies = JoinSet::new();
    for _ in 0..3 {
        let postgres = postgres.clone();
        let store = store.clone();
        let insert = format!("INSERT INTO {table} (stream, version) VALUES ($1, $2)");

        copies.spawn(async move {
            let mut commits = false;
            loop {
                let mut connection = postgres.connection().await.unwrap();
                let tx = connection.transaction().await.unwrap();

                let (batches, checkpoint) = store.advance_in(&tx, "versions", 3).await.unwrap();
                for event in batches.iter().flat_map(Batch::iter) {
                    let stream = event.stream();
                    let version = event.version().cast_signed();
                    let values: [Value<'_>; 2] = [(&stream, Type::TEXT), (&version, Type::INT8)];
                    postgres.query_in(&tx, "insert", &insert, &values).await.unwrap();
                }

                commits = !commits;
                if !commits {
                    tx.rollback().await.unwrap();
                    continue;
                }

                tx.commit().await.unwrap();
                if checkpoint.total() == STREAMS * EACH {
                    return;
                }
                store
                    .wait_for_events(&checkpoint, Polling::default())
                    .await
                    .unwrap();
            }
        });
    }

    for number in 0..EACH {
        for key in 0..STREAMS {
            store.append(&stream(key), number, &paid(number, None)).await?;
        }
    }

    copies.join_all().await;
    let mut events = Vec::new();
    for row in postgres
        .query(
            "read",
            &format!("SELECT stream, version FROM {table} ORDER BY n"),
            &[],
        )
        .await?
    {
        events.push((
            column("read", &row, 0)?,
            column::<i64>("read", &row, 1)?.cast_unsigned(),
        ));
    }

    postgres
        .query("drop", &format!("DROP TABLE {table}"), &[])
        .await?;
    assert_whole(&events, STREAMS, EACH);
    Ok(())
}

async fn a_read_model_needs_one_connection(url: &str) -> Result<(), Failed> {
    // Serializable transactions of other tests could fail this one if they shared its tables.
    let schema = unique("models").replace('-', "_");
    let separator = if url.contains('?') { '&' } else { '?' };
    let url = format!("{url}{separator}max_connections=1&schema={schema}");
    let postgres = Postgres::connect(&Config::parse(&url)?).await?;
    let store = PostgresStore::open(postgres.clone(), "bank").await?;

    let levels = [
        IsolationLevel::ReadCommitted,
        IsolationLevel::RepeatableRead,
        IsolationLevel::Serializable,
    ];

    for (version, level) in (0..).zip(levels) {
        store.append(&stream(1), version, &paid(version, None)).await?;

        let mut connection = postgres.connection().await?;
        let tx = connection
            .build_transaction()
            .isolation_level(level)
            .start()
            .await?;

        let (batches, _) = store.advance_in(&tx, "versions", 10).await?;
        tx.commit().await?;

        let versions: Vec<u64> = batches
            .iter()
            .flat_map(Batch::iter)
            .map(|event| event.version())
            .collect();
        assert_eq!(versions, [version + 1]);
    }

    Ok(postgres
        .connection()
        .await?
        .batch_execute(&format!("DROP SCHEMA {schema} CASCADE"))
        .await?)
}

/// Each writer has streams of its own, whose shards come in any order.
async fn transfers_with_locks_do_not_deadlock(
    postgres: &Postgres,
    store: &PostgresStore,
) -> Result<(), Failed> {
    const WRITERS: u64 = 8;
    const EACH: u64 = 10;

    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let postgres = postgres.clone();
        let store = store.clone();

        writers.spawn(async move {
            let streams = [0, 1, 2].map(|index| stream(3 * writer + index));
            let mut connection = postgres.connection().await.unwrap();

            for version in 0..EACH {
                let tx = connection.transaction().await.unwrap();
                store.lock_in(&tx, &streams.each_ref()).await.unwrap();

                for stream in streams.iter().cycle().skip(version as usize).take(3) {
                    store
                        .append_in(&tx, stream, version, &paid(version, None))
                        .await
                        .unwrap();
                }

                tx.commit().await.unwrap();
            }
        });
    }

    writers.join_all().await;

    assert_whole(
        &follow(store.clone(), (3 * WRITERS * EACH) as usize).await?,
        3 * WRITERS,
        EACH,
    );

    Ok(())
}

async fn an_early_snapshot_is_a_conflict(postgres: &Postgres, store: &PostgresStore) -> Result<(), Failed> {
    let mut ours = postgres.connection().await?;
    let mut theirs = postgres.connection().await?;

    for (version, level) in (0..).zip([IsolationLevel::RepeatableRead, IsolationLevel::Serializable]) {
        let ours = ours.build_transaction().isolation_level(level).start().await?;
        let theirs = theirs.build_transaction().isolation_level(level).start().await?;
        ours.batch_execute("SELECT 1").await?;
        theirs.batch_execute("SELECT 1").await?;
        store.append(&stream(1), version, &paid(1, None)).await?;

        match store.append_in(&ours, &stream(1), version, &paid(2, None)).await {
            Err(AppendError::Failed(error)) => assert_eq!(error.retry(), Retry::Safe, "{error:?}"),
            other => return Err(format!("{other:?}").into()),
        }

        ours.rollback().await?;

        let name = store.name();
        let append = format!(
            "SELECT patterns.event_append1('{name}', 'account-1', {version}, '{{paid}}', '{{1}}', '{{x}}')"
        );
        let error = theirs.batch_execute(&append).await.unwrap_err();

        assert_eq!(
            error.code(),
            Some(&SqlState::T_R_SERIALIZATION_FAILURE),
            "{error:?}"
        );
    }

    Ok(())
}

async fn other_drivers_append_by_a_function(
    postgres: &Postgres,
    store: &PostgresStore,
) -> Result<(), Failed> {
    // The statement for sqlx, and the same with a command.
    let shown = |text: &&str| text.starts_with("SELECT outcome, version FROM patterns.event_append1");
    let append = include_str!("../../README.md").split('"').find(shown).unwrap();
    let once = append.replace("$6)", "$6, $7)");
    let name = store.name();
    let kinds = vec!["paid"];
    let versions = vec![1_i64];
    let payloads = vec![5_u64.to_be_bytes().to_vec()];
    let command = &[1_u8][..];

    let mut values: Vec<Value<'_>> = vec![
        (&name, Type::TEXT),
        (&"account-7", Type::TEXT),
        (&0_i64, Type::INT8),
        (&kinds, Type::TEXT_ARRAY),
        (&versions, Type::INT8_ARRAY),
        (&payloads, Type::BYTEA_ARRAY),
    ];

    let mut outcomes = Vec::new();
    for (append, with_command) in [(&*once, true), (&once, true), (append, false)] {
        values.truncate(6);
        values.extend(with_command.then_some::<Value<'_>>((&command, Type::BYTEA)));
        let rows = postgres.query("append", append, &values).await?;
        outcomes.push((
            column::<i32>("append", &rows[0], 0)?,
            column::<i64>("append", &rows[0], 1)?,
        ));
    }

    // Appended, repeated, and too late.
    assert_eq!(outcomes, [(0, 1), (2, 1), (1, 1)]);
    // The reader finds the stream in its shard.
    assert_eq!(follow(store.clone(), 1).await?, [("account-7".to_owned(), 1)]);

    let read = store.read(&stream(7), 0, 10).await?;
    assert_eq!(read.get(0).unwrap().decode::<Paid>()?.0, 5);
    store.append(&stream(7), 1, &paid(6, None)).await?;

    // The upper half of a stamp says that the ids of the event include it. The function writes it, too.
    let read = store.read(&stream(7), 0, 10).await?;
    let marks: Vec<_> = read.iter().map(|event| event.stamp().unwrap() >> 32).collect();
    assert_eq!(marks[0], marks[1]);
    Ok(())
}

async fn the_function_rejects_a_null_version_and_unequal_arrays(
    postgres: &Postgres,
    store: &PostgresStore,
) -> Result<(), Failed> {
    let append = async |arguments: &str| {
        let sql = format!(
            "SELECT patterns.event_append1('{}', 'account-7', {arguments})",
            store.name()
        );
        postgres.query("append", &sql, &[]).await
    };

    for (arguments, cause) in [
        ("NULL, '{paid}', '{1}', '{x}'", "version is null"),
        ("0, '{paid}', '{1}', '{x,y}'", "same length"),
        ("0, '{paid}', '{1,1}', '{x}'", "same length"),
        ("0, NULL, '{1}', '{x}'", "same length"),
    ] {
        let error = append(arguments).await.unwrap_err();
        assert!(error.to_string().contains(cause), "{arguments}: {error}");
    }

    append("0, '{paid,paid}', '{1,1}', '{x,y}'").await?;
    assert_eq!(store.read(&stream(7), 0, 10).await?.len(), 2);
    Ok(())
}

/// The connections of a driver.
trait Payments: Clone + Send + 'static {
    /// Stores a row of the service together with its event. Returns at the second call if the first one succeeded
    /// without a response.
    fn pay(
        &self,
        store: &PostgresStore,
        payment: (u64, u64),
        events: &NewEvents,
    ) -> impl Future<Output = Result<(), AppendError>> + Send;
}

impl Payments for Postgres {
    async fn pay(
        &self,
        store: &PostgresStore,
        (writer, number): (u64, u64),
        events: &NewEvents,
    ) -> Result<(), AppendError> {
        let mut connection = self.connection().await?;
        let tx = connection
            .transaction()
            .await
            .map_err(|error| postgres_error("begin", Phase::Statement, error))?;

        let insert = format!("INSERT INTO payments VALUES ({writer})");
        self.query_in(&tx, "insert", &insert, &[]).await?;

        store.append_in(&tx, &stream(writer), number, events).await?;
        Ok(tx
            .commit()
            .await
            .map_err(|error| postgres_error("commit", Phase::Statement, error))?)
    }
}

async fn events_survive_killed_servers_and_clients_and_lost_answers(program: &str) -> Result<(), Failed> {
    survive_faults(program, |postgres, _| postgres.clone()).await
}

/// Every other writer appends in transactions of the pool that `connect` returns.
async fn survive_faults<P: Payments>(program: &str, connect: fn(&Postgres, &str) -> P) -> Result<(), Failed> {
    const WRITERS: u64 = 64;
    const READERS: usize = 8;
    const EACH: u64 = 8;
    const FAULTS: u64 = 4;

    let mut server = PostgresServer::start(
        program,
        &["max_connections=200"],
        "host all all 127.0.0.1/32 trust",
    )?;

    let direct = Postgres::connect(&Config::parse(&server.url())?).await?;
    direct
        .query("create", "CREATE TABLE payments (writer bigint)", &[])
        .await?;

    let proxy = FaultProxy::start(server.addr())?;
    let through = format!("postgres://{}/postgres?max_connections=100", proxy.addr());
    let postgres = Postgres::connect(&Config::parse(&through)?).await?;
    let store = PostgresStore::open_with_shards(postgres.clone(), "bank", 4).await?;

    let mut readers = JoinSet::new();
    for _ in 0..READERS {
        let own = PostgresStore::open(direct.clone(), "bank").await?;
        readers.spawn(follow(own, (WRITERS * EACH) as usize));
    }

    let pool = connect(&postgres, &through);
    let (written, mut progress) = watch::channel(0);
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let pool = pool.clone();
        let store = store.clone();
        let written = written.clone();

        writers.spawn(async move {
            for number in 0..EACH {
                let events = paid(number, Some(CommandId::unique()));
                loop {
                    let done = match writer % 2 {
                        0 => store.append(&stream(writer), number, &events).await.map(drop),
                        _ => pool.pay(&store, (writer, number), &events).await,
                    };

                    match done {
                        Ok(()) | Err(AppendError::Repeated { .. }) => break,
                        Err(AppendError::Failed(error)) => {
                            assert_ne!(error.retry(), Retry::Never, "{error:?}");
                        }
                        Err(error) => panic!("{error}"),
                    }
                }

                written.send_modify(|count| *count += 1);
            }
        });
    }

    for fault in 1..=FAULTS {
        progress
            .wait_for(|count| *count >= fault * WRITERS * EACH / (FAULTS + 2))
            .await?;

        if fault % 2 == 0 {
            tokio::task::block_in_place(|| server.restart())?;
        } else {
            // Commits succeed without a response, and all clients lose their connections.
            proxy.drop_bytes(Direction::ToClient);
            direct.health().await?;
            proxy.cut();
            proxy.heal();
        }
    }

    writers.join_all().await;
    for events in readers.join_all().await {
        assert_whole(&events?, WRITERS, EACH);
    }

    let each = "SELECT count(*), min(count), max(count) FROM (SELECT count(*) FROM payments GROUP BY writer) payments";
    let rows = direct.query("count", each, &[]).await?;
    let number = |index| column::<i64>("count", &rows[0], index).map(i64::cast_unsigned);

    assert_eq!(
        (number(0)?, number(1)?, number(2)?),
        (WRITERS / 2, EACH, EACH),
        "a row was lost, or stored twice"
    );

    Ok(())
}
