//! The data of all patterns after a move by logical replication, which copies the rows but not the sequences.

use backends::{Backend, Config, Postgres};
use cache::PostgresSource;
use notification::ServerQueue;
use testkit::{Failed, PostgresServer, Test, Trials, block_on_cores, tests};
use url_shortener::{CreateRequest, Shortener};

type People = PostgresSource<i64, serde_json::Value>;

const SEQUENCES: &str = "FROM pg_sequences WHERE schemaname = 'patterns'";

pub(crate) fn trials() -> Trials {
    let tests = tests![|test, program| block_on_cores(test(program))?; open_advances_every_sequence];
    let own_server = Test::setup().at(PostgresServer::find());
    tests.on(testkit::Backend::Postgres, own_server).into()
}

/// Opens a store of each pattern that has a sequence.
async fn open_all(url: &str, name: &str) -> Result<Shortener, Failed> {
    let backend = Backend::open(url).await?;
    let postgres = Postgres::connect(&Config::parse(url)?).await?;

    streams::open(&backend, name).await?;
    cqrs::open(&backend, name).await?;
    People::open(postgres.clone(), "people", "id").await?;
    ServerQueue::postgres(postgres, name)?
        .open()
        .await?
        .hand_over()
        .await;
    Ok(Shortener::builder(url_shortener::open(&backend, name).await?).build())
}

async fn open_advances_every_sequence(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &[], "host all all 127.0.0.1/32 trust")?;
    server.sql(&People::migration("patterns"))?;
    server.sql("CREATE TABLE people (id bigint PRIMARY KEY)")?;
    server.sql(&People::versions("patterns", "people"))?;

    for name in ["a", "b", "c"] {
        let request = CreateRequest {
            owner: "shop",
            url: "https://example.com/",
            ..CreateRequest::default()
        };
        _ = open_all(&server.url(), name).await?.create(request).await?;
        server.sql(&format!(
            "SELECT patterns.stream_append1('{name}', NULL, ''); INSERT INTO people SELECT count(*) FROM people"
        ))?;
    }

    server.sql(&format!(
        "CREATE TABLE before_move AS SELECT sequencename, last_value {SEQUENCES};
         SELECT setval('patterns.' || sequencename, 1, false) {SEQUENCES}"
    ))?;
    open_all(&server.url(), "a").await?;

    let behind = "SELECT sequencename FROM before_move
        WHERE (nextval('patterns.' || sequencename) > last_value) IS NOT TRUE";
    assert_eq!(server.sql(behind)?.trim(), "");
    Ok(())
}
