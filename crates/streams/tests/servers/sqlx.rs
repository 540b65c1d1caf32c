//! The outbox and the inbox in transactions of `sqlx`. The conformance suite covers single appends.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{collections::BTreeSet, time::Duration};

use backends::{__private::transaction::sqlx, Config, Postgres};
use sqlx::{Connection as _, PgPool, postgres::PgPoolOptions};
use streams::{
    Consumer, ErrorKind, HandlerError, HandlerResult, Options, PostgresStream, Record, Retry, RetryClass,
    Stream as _,
    inbox::{Id, PostgresInbox},
};
use testkit::{
    Backend, Failed, PostgresServer, RoundTrips, Test, Trials, block_on_cores, tests, unique,
    with_postgres_user,
};
use tokio::{sync::watch, task::JoinSet};

pub(crate) fn trials() -> Trials {
    let shared = tests![|test, url| block_on_cores(test(&with_postgres_user(url)))?;
        the_outbox_has_what_was_committed,
        a_message_is_handled_if_and_only_if_its_transaction_commits,
        an_effect_fails_if_its_transaction_cannot_commit,
        effects_leave_no_savepoints,
    ];
    let own = tests![|test, program| block_on_cores(test(program))?;
        errors_mean_the_same_as_with_tokio_postgres,
        an_append_takes_one_round_trip_and_an_effect_two,
        statements_are_kept_unless_the_url_forbids_it,
    ];
    let kills = tests![|test, program| block_on_cores(test(program))?;
        each_order_is_billed_once_across_kills_of_the_server,
    ]
    .extended();

    let own_server = || Test::setup().at(PostgresServer::find());
    shared
        .on(Backend::Postgres, Test::setup())
        .and(own.on(Backend::Postgres, own_server()))
        .and(kills.on(Backend::Postgres, own_server()))
        .into()
}

#[derive(Clone)]
struct Shop {
    pool: PgPool,
    postgres: Postgres,
    outbox: PostgresStream,
    inbox: PostgresInbox,
}

impl Shop {
    /// Both drivers get the same URL.
    async fn open(url: &str, connections: u32) -> Result<Self, Failed> {
        let postgres = Postgres::connect(&Config::parse(url)?).await?;
        let name = unique("shop");

        Ok(Self {
            pool: PgPoolOptions::new()
                .max_connections(connections)
                .connect(url)
                .await?,
            outbox: PostgresStream::open_with_partitions(postgres.clone(), &name, 1).await?,
            inbox: PostgresInbox::open(postgres.clone(), &name, Duration::from_hours(1)).await?,
            postgres,
        })
    }

    /// Returns whether the message was new.
    async fn receive(&self, message: &str, commits: bool) -> HandlerResult<bool> {
        let mut tx = self.pool.begin().await?;
        let effect = self
            .inbox
            .once_tx(&mut tx, Id::from_text(message), |tx| async move {
                let ids = self
                    .outbox
                    .append_tx(tx, &[Record::new(message.to_owned())])
                    .await?;
                Ok((tx, ids))
            });

        let was_new = effect.await?.is_some();
        if commits {
            tx.commit().await?;
        }
        Ok(was_new)
    }

    async fn records(&self) -> Result<Vec<Record>, Failed> {
        let consumer = Consumer::join(&self.outbox, "test", Options::new()).await?;
        let waiting = self.outbox.waiting_records("test", 100).await?.records;
        consumer.close().await?;
        Ok(waiting.into_iter().map(|waiting| waiting.record).collect())
    }
}

fn start(program: &str) -> Result<PostgresServer, Failed> {
    Ok(PostgresServer::start(
        program,
        &[],
        "host all all 127.0.0.1/32 trust",
    )?)
}

async fn the_outbox_has_what_was_committed(url: &str) -> Result<(), Failed> {
    let shop = Shop::open(url, 1).await?;
    let lost = [Record::new("lost")];
    let kept = [
        Record::new(""),
        Record::new((0..=255).collect::<Vec<u8>>()).with_key(&b"\0\"\\,{}"[..]),
        Record::new("NULL").with_key("NULL").with_header("trace", "a b"),
    ];

    let mut tx = shop.pool.begin().await?;
    shop.outbox.append_tx(&mut tx, &lost).await?;
    drop(tx);

    let mut tx = shop.pool.begin().await?;
    assert_eq!(shop.outbox.append_tx(&mut tx, &kept).await?.len(), kept.len());
    let mut savepoint = tx.begin().await?;
    shop.outbox.append_tx(&mut savepoint, &lost).await?;
    savepoint.rollback().await?;
    tx.commit().await?;

    assert_eq!(shop.records().await?, kept);
    Ok(shop.outbox.remove().await?)
}

async fn a_message_is_handled_if_and_only_if_its_transaction_commits(url: &str) -> Result<(), Failed> {
    let shop = Shop::open(url, 8).await?;
    assert!(shop.receive("paid", false).await.unwrap());

    let mut tx = shop.pool.begin().await?;
    let refuse = |_| async { HandlerResult::<(_, ())>::Err(HandlerError::permanent("no such order")) };
    let refused = shop.inbox.once_tx(&mut tx, Id::from_text("paid"), refuse).await;
    assert!(refused.unwrap_err().is_permanent());
    tx.rollback().await?;

    let mut handlers = JoinSet::new();
    for _ in 0..8 {
        let shop = shop.clone();
        handlers.spawn(async move { shop.receive("paid", true).await.unwrap() });
    }

    assert_eq!(
        handlers
            .join_all()
            .await
            .into_iter()
            .filter(|&was_new| was_new)
            .count(),
        1
    );
    assert_eq!(shop.records().await?, [Record::new("paid")]);
    Ok(shop.outbox.remove().await?)
}

async fn an_effect_fails_if_its_transaction_cannot_commit(url: &str) -> Result<(), Failed> {
    let shop = Shop::open(url, 1).await?;

    for (script, can_commit) in [
        (&["SELECT 1 / 0"][..], false),
        (&["ROLLBACK"], false),
        (&["SAVEPOINT own", "SELECT 1 / 0", "ROLLBACK TO own"], true),
    ] {
        let message = script.concat();
        let mut tx = shop.pool.begin().await?;
        let careless = shop
            .inbox
            .once_tx(&mut tx, Id::from_text(&message), |tx| async move {
                for &sql in script {
                    let _ = sqlx::raw_sql(sql).execute(&mut **tx).await;
                }
                Ok((tx, ()))
            });

        let expected = if can_commit {
            Ok(Some(()))
        } else {
            Err(RetryClass::Transient)
        };
        assert_eq!(
            careless.await.map_err(|error| error.class()),
            expected,
            "{script:?}"
        );
        tx.commit().await?;
        assert_eq!(
            shop.receive(&message, true).await.unwrap(),
            !can_commit,
            "{script:?}"
        );
    }
    Ok(shop.outbox.remove().await?)
}

/// More than 64 savepoints with writes in one transaction slow the whole server down.
async fn effects_leave_no_savepoints(url: &str) -> Result<(), Failed> {
    let shop = Shop::open(url, 1).await?;
    let mut tx = shop.pool.begin().await?;
    sqlx::raw_sql("CREATE TEMPORARY TABLE bills ()")
        .execute(&mut *tx)
        .await?;

    for message in ["first", "second", "third"] {
        let billed = shop
            .inbox
            .once_tx(&mut tx, Id::from_text(message), |tx| async move {
                sqlx::raw_sql("INSERT INTO bills DEFAULT VALUES")
                    .execute(&mut **tx)
                    .await?;
                Ok((tx, ()))
            });
        billed.await.unwrap();
    }

    // Each savepoint writes with a transaction id of its own.
    let writers = sqlx::query_scalar::<_, i64>("SELECT count(DISTINCT xmin::text) FROM bills");
    assert_eq!(writers.fetch_one(&mut *tx).await?, 1);
    tx.rollback().await?;
    Ok(shop.outbox.remove().await?)
}

async fn errors_mean_the_same_as_with_tokio_postgres(program: &str) -> Result<(), Failed> {
    let server = start(program)?;
    server.sql("CREATE ROLE guest")?;
    let shop = Shop::open(&server.url(), 2).await?;
    let records = [Record::new("job")];

    // This holds the lock of the only partition.
    let mut holder = shop.pool.begin().await?;
    shop.outbox.append_tx(&mut holder, &records).await?;

    for (statement, kind, retry) in [
        ("SET LOCAL lock_timeout = 20", ErrorKind::Overloaded, Retry::Safe),
        (
            "SET LOCAL statement_timeout = 200",
            ErrorKind::Timeout,
            Retry::Safe,
        ),
        ("SET TRANSACTION READ ONLY", ErrorKind::Unavailable, Retry::Safe),
        ("SET LOCAL ROLE guest", ErrorKind::Config, Retry::Never),
        ("SELECT 1 / 0", ErrorKind::Unavailable, Retry::Safe),
        (
            "SELECT pg_terminate_backend(pg_backend_pid())",
            ErrorKind::Unavailable,
            Retry::Ambiguous,
        ),
    ] {
        let mut connection = shop.postgres.connection().await?;
        let tx = connection.transaction().await?;
        let _ = tx.batch_execute(statement).await;
        let native = shop.outbox.append_in(&tx, &records).await.unwrap_err();
        assert_eq!(
            (native.kind(), native.retry()),
            (kind, retry),
            "{statement}: {native}"
        );

        let mut tx = shop.pool.begin().await?;
        let _ = sqlx::raw_sql(statement).execute(&mut *tx).await;
        let error = shop.outbox.append_tx(&mut tx, &records).await.unwrap_err();
        assert_eq!(
            (error.kind(), error.retry()),
            (kind, retry),
            "{statement}: {error}"
        );
        assert!(error.cause().unwrap().is::<sqlx::Error>(), "{statement}");
    }
    Ok(())
}

async fn an_append_takes_one_round_trip_and_an_effect_two(program: &str) -> Result<(), Failed> {
    let server = start(program)?;
    let proxy = RoundTrips::start(server.addr())?;
    let shop = Shop::open(&server.url(), 1).await?;
    let mut connection =
        sqlx::PgConnection::connect(&format!("postgres://postgres@{}", proxy.addr())).await?;
    let mut tx = connection.begin().await?;

    // The first calls prepare their statements.
    for (message, round_trips) in [("first", 6), ("second", 3)] {
        let before = proxy.count();
        shop.outbox.append_tx(&mut tx, &[Record::new(message)]).await?;
        let handled = shop
            .inbox
            .once_tx(&mut tx, Id::from_text(message), |tx| async { Ok((tx, ())) });
        handled.await.unwrap();
        assert_eq!(proxy.count() - before, round_trips, "{message}");
    }
    Ok(())
}

async fn statements_are_kept_unless_the_url_forbids_it(program: &str) -> Result<(), Failed> {
    let server = start(program)?;

    for option in ["prepare=true", "prepare=false", "statement-cache-capacity=0"] {
        let url = format!("{}?schema=order&max_connections=1&{option}", server.url());
        let shop = Shop::open(&url, 1).await?;
        assert!(shop.receive("first", true).await.unwrap());

        // Behind a pooler, the next transaction may get another session.
        sqlx::raw_sql("DEALLOCATE ALL").execute(&shop.pool).await?;
        match shop.receive("second", true).await {
            Ok(was_new) => assert!(was_new && option != "prepare=true", "{option}"),
            Err(error) => {
                assert_eq!(option, "prepare=true", "{error}");
                assert!(error.to_string().contains("set prepare=false"), "{error}");
                assert!(!error.is_permanent(), "the job would become a dead letter");
            }
        }
    }
    Ok(())
}

async fn each_order_is_billed_once_across_kills_of_the_server(program: &str) -> Result<(), Failed> {
    const ORDERS: u64 = 200;

    let mut server = start(program)?;
    server.sql("CREATE TABLE orders (id int8 PRIMARY KEY); CREATE TABLE bills (job bytea)")?;
    let shop = Shop::open(&server.url(), 4).await?;

    let seller = shop.clone();
    let (sold, mut progress) = watch::channel(0);
    let selling = tokio::spawn(async move {
        for id in 1..=ORDERS {
            // After a lost reply to the commit, the job is queued twice.
            while sell(&seller, id).await.is_err() {}
            sold.send_replace(id);
        }
    });

    let consumer = Consumer::join(&shop.outbox, "bills", Options::new()).await?;
    let biller = shop.clone();
    let billing = tokio::spawn(async move {
        let mut billed = BTreeSet::new();
        while billed.len() < ORDERS as usize {
            for job in consumer.take(10).await.unwrap() {
                while bill(&biller, job.payload()).await.is_err() {}
                billed.insert(job.payload().clone());
                consumer.ack(&job);
            }
        }
    });

    for kill in 1..=3 {
        progress.wait_for(|&id| id >= kill * ORDERS / 5).await?;
        tokio::task::block_in_place(|| server.restart())?;
    }
    selling.await?;
    billing.await?;

    let count = "SELECT (SELECT count(*) FROM orders), count(*), count(DISTINCT job) FROM bills";
    let counts: (i64, i64, i64) = sqlx::query_as(count).fetch_one(&shop.pool).await?;
    assert_eq!(counts, [ORDERS.cast_signed(); 3].into());
    Ok(())
}

async fn sell(shop: &Shop, id: u64) -> HandlerResult {
    let mut tx = shop.pool.begin().await?;
    let insert = sqlx::query("INSERT INTO orders VALUES ($1) ON CONFLICT DO NOTHING");
    insert.bind(id.cast_signed()).execute(&mut *tx).await?;

    shop.outbox
        .append_tx(&mut tx, &[Record::new(id.to_string())])
        .await?;
    Ok(tx.commit().await?)
}

async fn bill(shop: &Shop, job: &[u8]) -> HandlerResult {
    let mut tx = shop.pool.begin().await?;
    let id = Id::from_text(std::str::from_utf8(job)?);
    let effect = shop.inbox.once_tx(&mut tx, id, |tx| async move {
        let insert = sqlx::query("INSERT INTO bills VALUES ($1)").bind(job);
        insert.execute(&mut **tx).await?;
        Ok((tx, ()))
    });

    effect.await?;
    Ok(tx.commit().await?)
}
