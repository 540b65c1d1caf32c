//! What the calls that end in `_tx` accept as a transaction, and where they can be used.

use std::{process::Command, time::Duration};

use axum::{Router, extract::State, routing::post};
use backends::{HandlerResult, Postgres};
use cqrs::{NewEvents, PostgresStore, StreamId};
use saga::{Key, PostgresBarrier};
use sqlx::PgPool;
use streams::{
    PostgresStream, Record,
    inbox::{Id, PostgresInbox},
};

#[derive(Clone)]
struct Service {
    pool: PgPool,
    postgres: Postgres,
    jobs: PostgresStream,
    inbox: PostgresInbox,
    barrier: PostgresBarrier,
    events: PostgresStore,
}

/// Uses each call with effects that borrow a local variable. Returns the name once for each effect that ran.
async fn use_all_calls(service: &Service, name: String) -> HandlerResult<Vec<String>> {
    let name = name.as_str();
    let echo = || sqlx::query_scalar::<_, String>("SELECT $1").bind(name);
    let key = Key {
        saga: name,
        step: "charge",
        is_undo: false,
    };
    let mut tx = service.pool.begin().await?;
    let mut seen = Vec::new();

    service.jobs.append_tx(&mut tx, &[Record::new("job")]).await?;
    service.jobs.enqueue_tx(&mut tx, &[Record::new("job")]).await?;
    let once = service
        .inbox
        .once_tx(&mut tx, Id::from_text(name), |tx| async move {
            let value = echo().fetch_one(&mut **tx).await?;
            Ok((tx, value))
        });
    seen.extend(once.await?);

    let act = service.barrier.act_tx(&mut tx, key, |tx| async move {
        let response = echo().fetch_one(&mut **tx).await?;
        Ok((tx, response))
    });
    seen.push(act.await?);
    let undone = &mut seen;
    let undo = service.barrier.undo_tx(&mut tx, key, |tx, _: String| async move {
        undone.push(echo().fetch_one(&mut **tx).await?);
        Ok(tx)
    });
    undo.await?;

    let stream = StreamId::new("account", name)?;
    service.events.lock_tx(&mut tx, &[&stream]).await?;
    service.events.save_tx(&mut tx, name, 0, b"checkpoint").await?;
    service.events.advance_tx(&mut tx, name, 10).await?;
    // A second reference does no harm.
    let events = NewEvents::new();
    service
        .events
        .append_tx(&mut &mut tx, &stream, 0, &events)
        .await?;

    service.postgres.verify_tx(&mut tx).await?;
    tx.commit().await?;
    Ok(seen)
}

async fn handler(State(service): State<Service>, name: String) -> String {
    use_all_calls(&service, name).await.unwrap().join(" ")
}

#[sqlx::test(migrations = false)]
async fn the_calls_work_in_a_handler_and_in_a_task(pool: PgPool) -> HandlerResult {
    let postgres = crate::connect(&pool).await?;
    let service = Service {
        pool,
        postgres: postgres.clone(),
        jobs: PostgresStream::open(postgres.clone(), "jobs").await?,
        inbox: PostgresInbox::open(postgres.clone(), "inbox", Duration::from_secs(60)).await?,
        barrier: PostgresBarrier::open(postgres.clone(), "bank").await?,
        events: PostgresStore::open(postgres, "bank").await?,
    };

    let _: Router = Router::new()
        .route("/", post(handler))
        .with_state(service.clone());
    assert_eq!(
        tokio::spawn(handler(State(service), "ann".into())).await?,
        "ann ann ann"
    );
    Ok(())
}

/// Each statement would be committed by itself, so none of these calls may compile.
#[cfg(wrong_arguments)]
async fn wrong(jobs: PostgresStream, mut pool: PgPool, mut connection: sqlx::PgConnection) {
    let mut pooled = pool.acquire().await.unwrap();
    let mut tx = pool.begin().await.unwrap();

    jobs.append_tx(&mut pool, &[]);
    jobs.append_tx(&mut pooled, &[]);
    jobs.append_tx(&mut connection, &[]);
    jobs.append_tx(&mut *tx, &[]);
    jobs.append_tx(&pool, &[]);
}

#[test]
fn the_compiler_refuses_a_pool_or_a_connection_and_says_what_to_pass() {
    let output = Command::new(env!("CARGO"))
        .args([
            "rustc",
            "--locked",
            "--all-features",
            "--test",
            "it",
            "--color",
            "never",
        ])
        .args(["--", "--cfg", "wrong_arguments"])
        .output()
        .unwrap();
    let messages = String::from_utf8_lossy(&output.stderr);
    let errors: Vec<&str> = messages.split("error[").skip(1).collect();

    for call in ["&mut pool,", "&mut pooled,", "&mut connection,", "&mut *tx,"] {
        let advises = |error: &&str| {
            error.contains(call)
                && error.contains("is not a PostgreSQL transaction")
                && error.contains("pass `&mut tx`")
        };
        assert!(errors.iter().any(advises), "{call}\n{messages}");
    }

    // The types differ in mutability, which the compiler reports with the signature before it looks at the trait.
    let shows_signature =
        |error: &&str| error.contains("(&pool,") && error.contains("tx: &mut impl Transaction");
    assert!(errors.iter().any(shows_signature), "{messages}");
}
