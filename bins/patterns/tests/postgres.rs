//! The printed SQL and the documented rights are all that a service needs.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{assert_matches, fs, process::ExitCode};

use backends::{Config, Postgres, tokio_postgres_0_7::tokio_postgres::Client};
use cache::{PostgresSource, Source as _};
use cqrs::{EventStore as _, NewEvents, StreamId};
use notification::ServerQueue;
use rate_limiter::{Limit, RateLimiter};
use saga::{Engine, HandlerResult, Key, PostgresBarrier, PostgresLog, Saga, SagaLog as _, SagaOutcome, Step};
use streams::{Consumer, Options, PostgresStream, Record, Stream as _};
use testkit::{Backend, Binary, Failed, PostgresServer, Setup, Suite};
use url_shortener::{CreateRequest, PostgresStore as Links, Shortener};

const PATTERNS: Binary = Binary::new(env!("CARGO_BIN_EXE_patterns"));

fn main() -> ExitCode {
    let own = Setup::asynchronous(async |_: &&str, program: &str| run(program).await);
    Suite::new(
        vec!["a_service_needs_the_printed_tables_and_the_documented_rights"],
        |case| case,
    )
    .on(Backend::Postgres, own.at(PostgresServer::find()))
    .main()
}

async fn run(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &[], "host all all 127.0.0.1/32 trust")?;
    let owner = Postgres::connect(&Config::parse(&server.url())?).await?;
    prepare(&*owner.connection().await?).await?;
    commands_work(&server)?;
    a_keyword_is_a_schema(&server).await?;

    let app = Postgres::connect(&Config::parse(&format!(
        "postgres://app@{}/postgres",
        server.addr()
    ))?)
    .await?;

    let denied = app.query("create", "CREATE TABLE patterns.other ()", &[]).await;
    assert_eq!(denied.unwrap_err().kind(), backends::ErrorKind::Config);

    let limiter = RateLimiter::new(
        rate_limiter::PostgresStore::open(app.clone(), "api").await?,
        Limit::token_bucket("1/h".parse()?)?,
    );
    assert!(limiter.allow("ann").await? && !limiter.allow("ann").await?);

    let users = PostgresSource::<i64, serde_json::Value>::open(app.clone(), "users", "id").await?;
    users
        .store(&1, Some(&serde_json::json!({ "name": "ann" })))
        .await
        .map_err(|error| error.error)?;
    assert_eq!(users.load(&1).await?.value.unwrap()["name"], "ann");
    users.store(&1, None).await.map_err(|error| error.error)?;

    let events = cqrs::PostgresStore::open(app.clone(), "bank").await?;
    events
        .append(&StreamId::new("account", "ann")?, 0, &NewEvents::new())
        .await?;
    cqrs::backend::CheckpointStore::save(&events, "progress", 0, vec![1]).await?;
    events.remove().await?;

    let orders = PostgresStream::open(app.clone(), "orders").await?;
    orders.append_one(Record::new("paid")).await?;
    let consumer = Consumer::join(&orders, "billing", Options::new()).await?;
    consumer.ack_all(&consumer.take(1).await?);
    consumer.close().await?;
    orders.remove().await?;

    let jobs = streams::jobs::Jobs::open(&app.clone().into(), "shop").await?;
    jobs.push(&Remind).unique("trial").await?;
    assert!(jobs.cancel::<Remind>("trial").await?);
    assert_eq!(
        app.query("view", "SELECT FROM patterns.jobs", &[]).await?.len(),
        1
    );

    let inbox =
        streams::inbox::PostgresInbox::open(app.clone(), "billing", std::time::Duration::from_secs(60))
            .await?;
    let id = streams::inbox::Id {
        publisher: 1,
        sequence: 1,
    };
    assert!(!streams::inbox::InboxStore::contains(&inbox, id).await?);

    let queue = ServerQueue::postgres(app.clone(), "main")?.open().await?;
    assert_eq!(*queue.queue().get_or_insert("key", b"secret").await?, *b"secret");
    queue.remove().await?;

    let links = Shortener::builder(Links::open(app.clone(), "short").await?).build();
    let wish = CreateRequest {
        owner: "ann",
        url: "https://example.com/long",
        ..CreateRequest::default()
    };

    let code = links.create(wish).await?.code().ok_or("no code")?;
    assert!(links.find(&code).await?.is_some());
    links.remove(&code, "ann").await?;

    let access = service::Access::new(service::PublicUrl::parse("https://example.com")?, "token");
    let access = access.tokens(service::Tokens::parse("ann 0123456789abcdef")?);
    access.store_logins(&app.clone().into(), "short").await?;

    let barrier = PostgresBarrier::open(app.clone(), "bank").await?;
    let mut connection = app.connection().await?;
    let tx = connection.transaction().await?;

    let key = Key {
        saga: "order-1",
        step: "charge",
        is_undo: false,
    };

    assert_eq!(
        barrier
            .act_in(&tx, key, async { Ok(7) })
            .await
            .map_err(backends::Error::from)?,
        7
    );
    tx.commit().await?;
    barrier.forget(u64::MAX).await?;

    let log = PostgresLog::open(app, "orders")?;
    let engine = Engine::new(Saga::new([Step::new("charge", charge)]), (), log.clone())?;
    assert_matches!(engine.execute("order-1", 0).await?, SagaOutcome::Completed(_));
    log.forget(u64::MAX, 10).await?;
    Ok(())
}

fn commands_work(server: &PostgresServer) -> Result<(), Failed> {
    let flags = format!(
        "cqrs --backend postgres --url 'host=127.0.0.1 port={} dbname=postgres' --requests 20 --quiet",
        server.addr().port()
    );

    let ended = PATTERNS.command(&flags).env("PGUSER", "app").output()?;
    assert!(
        ended.status.success(),
        "{}",
        String::from_utf8_lossy(&ended.stderr)
    );

    // This needs the rights of producers and of workers.
    let url = format!("postgres://app@{}/postgres", server.addr());
    let ended = PATTERNS.run(&format!(
        "jobs --backend {url} -n 50 -c 4 --tenants 2 --failing 20% --quiet"
    ));
    assert_eq!(ended.code, Some(0), "{ended:?}");

    // The server has no certificate.
    let ended = PATTERNS.command(&flags).env("PGSSLMODE", "require").output()?;
    let message = String::from_utf8_lossy(&ended.stderr);
    assert!(
        !ended.status.success() && message.contains("does not support tls"),
        "{message}"
    );
    Ok(())
}

/// The owner of the schema has no right to create schemas.
async fn a_keyword_is_a_schema(server: &PostgresServer) -> Result<(), Failed> {
    server.sql(r#"CREATE ROLE shop LOGIN; CREATE SCHEMA "order" AUTHORIZATION shop"#)?;
    let url = format!("postgres://shop@{}/postgres?schema=order", server.addr());

    let postgres = Postgres::connect(&Config::parse(&url)?).await?;
    postgres
        .connection()
        .await?
        .batch_execute(&PATTERNS.run("migration --schema order").stdout)
        .await?;

    let orders = PostgresStream::open(postgres, "orders").await?;
    orders.append_one(Record::new("paid")).await?;
    assert_eq!(
        server.sql(r#"SELECT count(*) FROM "order".streams1"#)?.trim(),
        "1"
    );
    Ok(())
}

#[derive(serde::Serialize, serde::Deserialize)]
struct Remind;

impl streams::jobs::Job for Remind {
    const KIND: &str = "remind";
}

async fn charge(_: &mut i32, _: &saga::Call<()>) -> HandlerResult {
    Ok(())
}

/// Creates the tables by the printed SQL, twice, and a user with the rights that `docs/postgresql.md` names.
async fn prepare(owner: &Client) -> Result<(), Failed> {
    let printed = PATTERNS.run("migration");
    assert_eq!((printed.code, printed.stderr.as_str()), (Some(0), ""));
    owner.batch_execute(&printed.stdout).await?;
    owner.batch_execute(&printed.stdout).await?;
    owner
        .batch_execute("CREATE ROLE app LOGIN; CREATE TABLE users (id bigint PRIMARY KEY, name text)")
        .await?;
    owner
        .batch_execute(&PostgresSource::<i64, ()>::versions("patterns", "users"))
        .await?;

    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/postgresql.md"))?;
    let rights = page
        .split("```sql\n")
        .find(|block| block.starts_with("GRANT"))
        .ok_or("no rights")?;

    owner
        .batch_execute(rights.split("```").next().unwrap_or_default())
        .await?;
    Ok(owner
        .batch_execute("GRANT SELECT, INSERT, UPDATE, DELETE ON users TO app")
        .await?)
}
