//! What the conformance suite does not cover: effects in transactions of the service, and failures of the
//! server.

use std::{
    env,
    io::{BufRead, BufReader, Write as _},
    process::{Command, ExitCode, Stdio},
    sync::Arc,
    time::Duration,
};

use backends::{
    __private::postgres::{
        Value, column,
        tokio_postgres::{IsolationLevel, types::Type},
    },
    Config, ErrorKind, Postgres,
};
use saga::{
    Backoff, Call, Engine, HandlerError, HandlerResult, Key, PostgresBarrier, PostgresLog, RetryClass, Saga,
    SagaId, SagaLog as _, SagaOutcome, Step, backend::Lease,
};
use testkit::{Backend, Direction, Failed, FaultProxy, PostgresServer, Test, Trials, tests, unique};
use tokio::task::JoinSet;

mod batches;
mod endings;
#[cfg(feature = "sqlx-0_9")]
mod sqlx;

/// Passes the URL to a service that is killed.
const SERVICE: &str = "SAGA_TEST_SERVICE";
const SAGAS: usize = 60;

pub(crate) fn trials() -> Trials {
    let shared = tests![|test, url| testkit::block_on_cores(test(url))?;
        an_effect_commits_once_with_its_mark,
        other_drivers_act_by_functions,
        a_saga_in_an_unknown_phase_does_not_count_as_ended,
        an_old_snapshot_repeats_no_effect,
        a_lost_commit_is_found_out,
        a_barrier_returns_the_error_of_an_effect_unchanged,
        a_connection_that_ends_inside_a_barrier_is_no_refusal,
        a_repeated_step_that_fails_is_no_refusal,
        an_effect_fails_if_its_transaction_cannot_commit,
        an_effect_that_commits_by_itself_fails_but_keeps_its_response,
        endings::a_step_and_its_refund_apply_once_however_their_effects_end,
    ];
    let on_one_thread = tests![|test, url| testkit::block_on(test(url))?;
        batches::concurrent_writes_share_a_transaction,
        batches::a_refused_or_blocked_write_fails_no_other,
    ];
    let kills = tests![|test, program| testkit::block_on_cores(test(program))?;
        sagas_survive_kills_of_services_and_of_the_server,
    ]
    .extended();
    let own = tests![|test, program| testkit::block_on_cores(test(program))?;
        a_repeated_write_waits_for_the_standby,
    ];

    let trials: Trials = shared
        .on(Backend::Postgres, Test::setup())
        .and(on_one_thread.on(Backend::Postgres, Test::setup()))
        .and(kills.on(Backend::Postgres, Test::setup().at(PostgresServer::find())))
        .and(own.on(Backend::Postgres, Test::setup().at(PostgresServer::find())))
        .into();

    #[cfg(feature = "sqlx-0_9")]
    let trials = sqlx::add_trials(trials);
    trials
}

/// A participant that stores payments.
struct Bank {
    postgres: Postgres,
    barrier: PostgresBarrier,
    /// Charges and refunds instead of `postgres` if the URL asks for it.
    #[cfg(feature = "sqlx-0_9")]
    sqlx: Option<sqlx::Payments>,
}

impl Bank {
    async fn open(url: &str, schema: &str) -> Result<Self, Failed> {
        let url = format!(
            "{url}{}schema={schema}",
            if url.contains('?') { '&' } else { '?' }
        );

        let postgres = Postgres::connect(&Config::parse(&url)?).await?;
        postgres
            .migrate(
                "bank",
                &["CREATE TABLE patterns.payments (id bigserial, saga text);"],
            )
            .await?;

        Ok(Self {
            barrier: PostgresBarrier::open(postgres.clone(), "bank").await?,
            postgres,
            #[cfg(feature = "sqlx-0_9")]
            sqlx: sqlx::Payments::open(&url, schema)?,
        })
    }

    async fn charge(&self, key: Key<'_>) -> HandlerResult<i64> {
        #[cfg(feature = "sqlx-0_9")]
        if let Some(payments) = &self.sqlx {
            return payments.charge(&self.barrier, key).await;
        }

        let mut connection = self.postgres.connection().await?;
        let tx = connection.transaction().await?;

        let insert = async {
            let insert = format!(
                "INSERT INTO patterns.payments (saga) VALUES ('{}') RETURNING id",
                key.saga
            );

            Ok(column(
                "charge",
                &self.postgres.query_in(&tx, "charge", &insert, &[]).await?[0],
                0,
            )?)
        };

        let payment = self.barrier.act_in(&tx, key, insert).await?;
        tx.commit().await?;
        Ok(payment)
    }

    async fn refund(&self, key: Key<'_>) -> HandlerResult {
        #[cfg(feature = "sqlx-0_9")]
        if let Some(payments) = &self.sqlx {
            return payments.refund(&self.barrier, key).await;
        }

        let mut connection = self.postgres.connection().await?;
        let tx = connection.transaction().await?;

        let delete = async |payment: i64| {
            let delete = format!("DELETE FROM patterns.payments WHERE id = {payment}");
            self.postgres.query_in(&tx, "refund", &delete, &[]).await?;
            Ok(())
        };

        self.barrier.undo_in(&tx, key, delete).await?;
        Ok(tx.commit().await?)
    }

    /// The number of payments, and of sagas that paid.
    async fn payments(&self) -> Result<(i64, i64), Failed> {
        let count = "SELECT count(*), count(DISTINCT saga) FROM patterns.payments";
        let rows = self.postgres.query("count", count, &[]).await?;
        Ok((column("count", &rows[0], 0)?, column("count", &rows[0], 1)?))
    }

    async fn drop_schema(&self) -> Result<(), Failed> {
        let drop = "DO $$BEGIN EXECUTE 'DROP SCHEMA ' || rtrim('patterns.', '.') || ' CASCADE'; END$$";
        self.postgres.query("drop", drop, &[]).await?;
        Ok(())
    }
}

fn schema() -> String {
    unique("saga").replace('-', "_")
}

/// The primary requires a standby that does not exist. The rows of a connection that does not wait for it stand
/// for those of a commit whose wait was cut off.
async fn a_repeated_write_waits_for_the_standby(program: &str) -> Result<(), Failed> {
    let settings = [
        "synchronous_standby_names=gone",
        "synchronous_commit=local",
        "fsync=off",
    ];
    let server = PostgresServer::start(program, &settings, "host all all 127.0.0.1/32 trust")?;
    let url = format!("{}/postgres", server.url());

    let lease = Lease {
        owner: "one".into(),
        until: 100,
    };
    let append = saga::backend::Append {
        epoch: 1,
        index: 1,
        record: Some(b"second"),
        phase: saga::Phase::Running,
        until: None,
        at: 2,
    };
    let [begun, appended] = ["begun", "appended"].map(SagaId::from);
    let [charge, refund] = ["a/charge/do", "b/charge/undo"].map(|key| Key::parse(key).unwrap());

    let bank = Bank::open(&url, "patterns").await?;
    let log = PostgresLog::open(bank.postgres.clone(), "orders")?;
    log.begin(&begun, &lease, b"first", 1).await?;
    log.begin(&appended, &lease, b"first", 1).await?;
    log.append(&appended, append).await?;
    bank.charge(charge).await.unwrap();
    bank.refund(refund).await.unwrap();

    server.sql("ALTER ROLE postgres SET synchronous_commit = on")?;
    let bank = Bank::open(&format!("{url}?timeout=120s"), "patterns").await?;
    let log = PostgresLog::open(bank.postgres.clone(), "orders")?;

    let all_wait = async {
        let count = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        while column::<i64>("count", &bank.postgres.query("count", count, &[]).await?[0], 0)? < 4 {}
        Ok(())
    };

    tokio::select! {
        result = log.begin(&begun, &lease, b"first", 1) => panic!("begin has returned {result:?}"),
        result = log.append(&appended, append) => panic!("append has returned {result:?}"),
        result = bank.charge(charge) => panic!("the step has returned {result:?}"),
        result = bank.refund(refund) => panic!("the compensation has returned {result:?}"),
        result = all_wait => result,
    }
}

async fn an_effect_commits_once_with_its_mark(url: &str) -> Result<(), Failed> {
    let bank = Arc::new(Bank::open(url, &schema()).await?);
    let key = |saga: &'static str, is_undo| Key {
        saga,
        step: "charge",
        is_undo,
    };

    let mut calls = JoinSet::new();
    for _ in 0..8 {
        let bank = Arc::clone(&bank);
        calls.spawn(async move { bank.charge(key("one", false)).await });
    }

    let payments: Vec<_> = calls.join_all().await.into_iter().map(Result::unwrap).collect();
    assert!(
        payments.iter().all(|payment| *payment == payments[0]),
        "{payments:?}"
    );

    // The compensation comes first, so the step is refused.
    bank.refund(key("two", true)).await.unwrap();
    let late = bank.charge(key("two", false)).await.unwrap_err();
    assert_eq!(late.class(), RetryClass::Refused);

    // An effect that fails leaves no mark.
    let mut connection = bank.postgres.connection().await?;
    let tx = connection.transaction().await?;
    let failed = bank.barrier.act_in::<i64>(&tx, key("three", false), async {
        Err(HandlerError::permanent("no money"))
    });

    assert_eq!(failed.await.unwrap_err().to_string(), "no money");
    drop(tx);
    bank.charge(key("three", false)).await.unwrap();
    assert_eq!(bank.payments().await?, (2, 2));

    for _ in 0..2 {
        bank.refund(key("one", true)).await.unwrap();
    }

    assert_eq!(bank.payments().await?, (1, 1));
    assert_eq!(bank.barrier.forget(u64::MAX).await?, 3);
    drop(connection);
    bank.drop_schema().await
}

const CHARGE: Key<'static> = Key {
    saga: "order",
    step: "charge",
    is_undo: false,
};

async fn a_barrier_returns_the_error_of_an_effect_unchanged(url: &str) -> Result<(), Failed> {
    const DELAY: Duration = Duration::from_mins(1);
    let errors: [fn() -> HandlerError; 4] = [
        || HandlerError::transient("429").with_retry_after(DELAY),
        || HandlerError::not_sent("the circuit is open", DELAY),
        || HandlerError::permanent("declined"),
        || HandlerError::permanent("no receipt").after_effect(),
    ];
    let bank = Bank::open(url, &schema()).await?;
    let mut connection = bank.postgres.connection().await?;

    for error in errors {
        let tx = connection.transaction().await?;
        let acted = bank
            .barrier
            .act_in::<()>(&tx, CHARGE, async { Err(error()) })
            .await;
        assert_eq!(acted.unwrap_err().class(), error().class());
        tx.rollback().await?;

        let tx = connection.transaction().await?;
        bank.barrier.act_in(&tx, CHARGE, async { Ok(()) }).await.unwrap();
        let undone = bank.barrier.undo_in(&tx, CHARGE, async |()| Err(error())).await;
        assert_eq!(undone.unwrap_err().class(), error().class());
        tx.rollback().await?;
    }

    drop(connection);
    bank.drop_schema().await
}

async fn a_connection_that_ends_inside_a_barrier_is_no_refusal(url: &str) -> Result<(), Failed> {
    let bank = Bank::open(url, &schema()).await?;
    let mut connection = bank.postgres.connection().await?;
    let tx = connection.transaction().await?;

    // The effect ends its own connection, so the barrier fails to store the response.
    let effect = async {
        tx.batch_execute("SELECT pg_terminate_backend(pg_backend_pid())")
            .await
            .unwrap_err();
        Ok(7)
    };
    let acted = bank.barrier.act_in(&tx, CHARGE, effect).await;
    assert_eq!(acted.unwrap_err().class(), RetryClass::Transient);

    drop(tx);
    drop(connection);
    bank.drop_schema().await
}

/// Statements after which `commit` returns `Ok`, but does not store the barrier's record.
const ENDS_OF_A_TRANSACTION: [&str; 4] = [
    "SELECT 1 / 0",
    "ROLLBACK",
    "ROLLBACK AND CHAIN",
    // The next transaction writes, but lacks the barrier's record.
    "ROLLBACK AND CHAIN; CREATE TEMPORARY TABLE written () ON COMMIT DROP",
];

async fn an_effect_fails_if_its_transaction_cannot_commit(url: &str) -> Result<(), Failed> {
    let bank = Bank::open(url, &schema()).await?;
    let mut connection = bank.postgres.connection().await?;

    for sql in ENDS_OF_A_TRANSACTION {
        for response in [None, Some(7)] {
            let tx = connection.transaction().await?;
            let careless = async {
                let _ = tx.batch_execute(sql).await;
                Ok(response)
            };
            let acted = bank.barrier.act_in(&tx, CHARGE, careless).await;
            assert_eq!(acted.unwrap_err().class(), RetryClass::Transient, "{sql}");
            tx.rollback().await?;
        }
    }

    bank.charge(CHARGE).await.unwrap();
    for sql in ENDS_OF_A_TRANSACTION {
        let tx = connection.transaction().await?;
        let careless = async |_: i64| {
            let _ = tx.batch_execute(sql).await;
            Ok(())
        };
        let undone = bank.barrier.undo_in(&tx, CHARGE, careless).await;
        assert_eq!(undone.unwrap_err().class(), RetryClass::Transient, "{sql}");
        tx.rollback().await?;
    }

    bank.refund(CHARGE).await.unwrap();
    assert_eq!(bank.payments().await?, (0, 0));
    drop(connection);
    bank.drop_schema().await
}

async fn an_effect_that_commits_by_itself_fails_but_keeps_its_response(url: &str) -> Result<(), Failed> {
    let bank = Bank::open(url, &schema()).await?;
    let mut connection = bank.postgres.connection().await?;

    let tx = connection.transaction().await?;
    let hasty = async {
        tx.batch_execute("COMMIT").await?;
        Ok(7)
    };
    let acted = bank.barrier.act_in(&tx, CHARGE, hasty).await;
    assert_eq!(acted.unwrap_err().class(), RetryClass::Transient);
    tx.rollback().await?;

    let tx = connection.transaction().await?;
    let repeated = bank.barrier.act_in(&tx, CHARGE, async { Ok(8) }).await;
    assert_eq!(repeated.unwrap(), 7);
    tx.commit().await?;

    drop(connection);
    bank.drop_schema().await
}

async fn a_repeated_step_that_fails_is_no_refusal(url: &str) -> Result<(), Failed> {
    let bank = Bank::open(url, &schema()).await?;
    bank.charge(CHARGE).await.unwrap();

    // The server rejects the write by which a repeated call waits for a standby.
    let constraint = "ALTER TABLE patterns.saga_barriers1 ADD CHECK (answer = 'null') NOT VALID";
    bank.postgres.query("test", constraint, &[]).await?;
    assert_eq!(
        bank.charge(CHARGE).await.unwrap_err().class(),
        RetryClass::Permanent
    );

    bank.drop_schema().await
}

/// A transaction that cannot see the mark of a step fails in a way that has it repeated.
async fn an_old_snapshot_repeats_no_effect(url: &str) -> Result<(), Failed> {
    let bank = Bank::open(url, &schema()).await?;
    let mut connection = bank.postgres.connection().await?;

    for (saga, level) in [
        ("one", IsolationLevel::RepeatableRead),
        ("two", IsolationLevel::Serializable),
    ] {
        let key = |is_undo| Key {
            saga,
            step: "charge",
            is_undo,
        };

        let tx = connection
            .build_transaction()
            .isolation_level(level)
            .start()
            .await?;

        tx.batch_execute("SELECT 1").await?;
        bank.charge(key(false)).await.unwrap();
        let acted = bank.barrier.act_in(&tx, key(false), async { Ok(0) }).await;

        assert_eq!(acted.unwrap_err().class(), RetryClass::Transient);

        tx.rollback().await?;

        let tx = connection
            .build_transaction()
            .isolation_level(level)
            .start()
            .await?;

        tx.batch_execute("SELECT 1").await?;
        bank.refund(key(true)).await.unwrap();
        let undone = bank.barrier.undo_in(&tx, key(true), async |_: i64| Ok(())).await;

        assert_eq!(undone.unwrap_err().class(), RetryClass::Transient);

        tx.rollback().await?;
    }

    bank.drop_schema().await
}

async fn a_saga_in_an_unknown_phase_does_not_count_as_ended(url: &str) -> Result<(), Failed> {
    let bank = Bank::open(url, &schema()).await?;
    let log = PostgresLog::open(bank.postgres.clone(), "orders")?;
    let saga = SagaId::from("one");

    assert!(
        log.begin(
            &saga,
            &Lease {
                owner: "me".into(),
                until: 1
            },
            b"record",
            1
        )
        .await?
    );

    bank.postgres
        .query("damage", "UPDATE patterns.saga_heads1 SET phase = 7", &[])
        .await?;
    assert_eq!(log.load(&saga).await.unwrap_err().kind(), ErrorKind::Corrupt);
    bank.drop_schema().await
}

/// Charges by the statements for sqlx, and returns the response of an earlier call.
async fn charge_by_functions(bank: &Bank, saga: &str) -> Result<Option<String>, Failed> {
    let shown = |start: &str| {
        include_str!("../../README.md")
            .split('"')
            .find(|text| text.starts_with(start))
            .unwrap()
    };

    let mut connection = bank.postgres.connection().await?;
    let tx = connection.transaction().await?;

    let mut values: Vec<Value<'_>> = vec![
        (&"bank", Type::TEXT),
        (&saga, Type::TEXT),
        (&"charge", Type::TEXT),
    ];

    let act = bank
        .postgres
        .query_in(&tx, "act", shown("SELECT patterns.saga_act1("), &values)
        .await?;

    let answer = column::<Option<String>>("act", &act[0], 0)?;
    if answer.is_none() {
        values.push((&"42", Type::TEXT));
        bank.postgres
            .query_in(&tx, "act", shown("SELECT patterns.saga_acted1("), &values)
            .await?;
    }

    tx.commit().await?;
    Ok(answer)
}

async fn other_drivers_act_by_functions(url: &str) -> Result<(), Failed> {
    let bank = Bank::open(url, &schema()).await?;
    assert_eq!(charge_by_functions(&bank, "one").await?, None);
    assert_eq!(charge_by_functions(&bank, "one").await?.as_deref(), Some("42"));

    // The crate knows the same marks.
    assert_eq!(
        bank.charge(Key {
            saga: "one",
            step: "charge",
            is_undo: false
        })
        .await
        .unwrap(),
        42
    );

    bank.refund(Key {
        saga: "two",
        step: "charge",
        is_undo: true,
    })
    .await
    .unwrap();

    assert_eq!(charge_by_functions(&bank, "two").await?.as_deref(), Some(""));
    bank.drop_schema().await
}

async fn a_lost_commit_is_found_out(url: &str) -> Result<(), Failed> {
    let schema = schema();
    let direct = Bank::open(url, &schema).await?;
    let authority = url.split(['/', '?']).nth(2).unwrap();
    let address = authority.split('@').next_back().unwrap();
    let proxy = FaultProxy::start(address.parse()?)?;
    let proxied = Bank::open(&url.replacen(address, &proxy.addr().to_string(), 1), &schema).await?;

    let key = Key {
        saga: "order-1",
        step: "charge",
        is_undo: false,
    };

    let mut connection = proxied.postgres.connection().await?;
    let tx = connection.transaction().await?;

    let insert = async {
        let insert = "INSERT INTO patterns.payments (saga) VALUES ('order-1') RETURNING id";
        Ok(column::<i64>(
            "charge",
            &proxied.postgres.query_in(&tx, "charge", insert, &[]).await?[0],
            0,
        )?)
    };

    let payment = proxied.barrier.act_in(&tx, key, insert).await.unwrap();
    proxy.drop_bytes(Direction::ToClient);
    let (committed, ()) = tokio::join!(tx.commit(), async {
        while direct.payments().await.unwrap().0 == 0 {}
        proxy.cut();
    });

    assert_eq!(
        HandlerError::from(committed.unwrap_err()).class(),
        RetryClass::Transient
    );
    proxy.heal();

    // The step is called again.
    assert_eq!(proxied.charge(key).await.unwrap(), payment);
    assert_eq!(direct.payments().await?, (1, 1));
    direct.drop_schema().await
}

async fn charge(payment: &mut i64, bank: &Call<Bank>) -> HandlerResult {
    *payment = bank.charge(bank.key()).await?;
    Ok(())
}

async fn refund(_: &mut i64, bank: &Call<Bank>) -> HandlerResult {
    bank.refund(bank.key()).await
}

/// Refuses every third order.
async fn ship(payment: &mut i64, _: &Call<Bank>) -> HandlerResult {
    if *payment % 3 == 0 {
        Err(HandlerError::permanent("sold out"))
    } else {
        Ok(())
    }
}

fn engine(bank: Bank, log: PostgresLog) -> saga::Result<Engine<i64, Bank, PostgresLog>> {
    let saga = Saga::new([
        Step::new("charge", charge)
            .undo(refund)
            .retry(Backoff::times(100))
            .retry_undo(Backoff::forever()),
        Step::new("ship", ship),
    ]);

    Engine::builder(saga, bank, log)
        .lease(Duration::from_secs(1))
        .build()
}

/// Runs all sagas at the same time, and returns how many were completed. Calls `ended` after each.
async fn run_all(url: &str, ended: fn()) -> Result<i64, Failed> {
    let bank = Bank::open(url, "patterns").await?;
    let log = PostgresLog::open(bank.postgres.clone(), "orders")?;
    let engine = engine(bank, log)?;
    let mut sagas = JoinSet::new();

    // Finishes the sagas of services that were killed.
    let watched = engine.clone();
    let recovery = tokio::spawn(async move { watched.watch(Duration::from_millis(200)).await });

    for number in 0..SAGAS {
        let engine = engine.clone();
        sagas.spawn(async move {
            loop {
                match engine.execute_or_join(format!("order-{number}"), 0).await {
                    Ok(end) => {
                        ended();
                        return matches!(end, SagaOutcome::Completed(_));
                    }
                    Err(error) => assert!(error.retry() != backends::Retry::Never, "{error:?}"),
                }
            }
        });
    }

    let ended = sagas
        .join_all()
        .await
        .into_iter()
        .filter(|is_completed| *is_completed)
        .count();

    recovery.abort();
    Ok(ended as i64)
}

/// Runs the service if this process is a child of the test below.
pub(crate) fn child() -> Option<ExitCode> {
    env::var(SERVICE).ok().map(|url| work(&url))
}

fn work(url: &str) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();

    let run = run_all(url, || _ = writeln!(std::io::stdout(), "ended"));
    match runtime.map(|runtime| runtime.block_on(run)) {
        Ok(Ok(_)) => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

async fn sagas_survive_kills_of_services_and_of_the_server(program: &str) -> Result<(), Failed> {
    survive_kills(program, "").await
}

/// The services add `query` to the URL of the server.
async fn survive_kills(program: &str, query: &str) -> Result<(), Failed> {
    let mut server = PostgresServer::start(program, &[], "host all all 127.0.0.1/32 trust")?;
    for kill in 1..=4 {
        let mut service = Command::new(env::current_exe()?)
            .env(SERVICE, server.url() + query)
            .stdout(Stdio::piped())
            .spawn()?;
        let lines = BufReader::new(service.stdout.take().unwrap()).lines();

        // Later services find the sagas of earlier ones, some of them unfinished.
        let count =
            tokio::task::block_in_place(|| lines.take(kill * SAGAS / 5).map_while(Result::ok).count());

        if kill % 2 == 0 {
            tokio::task::block_in_place(|| server.restart())?;
        }

        service.kill()?;
        service.wait()?;
        assert_eq!(count, kill * SAGAS / 5, "the service ended by itself");
    }

    let completed = run_all(&(server.url() + query), || ()).await?;
    let bank = Bank::open(&server.url(), "patterns").await?;
    assert!(completed > 0);
    assert_eq!(bank.payments().await?, (completed, completed));
    Ok(())
}
