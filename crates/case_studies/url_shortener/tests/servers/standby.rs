//! A repeated write is not acknowledged before a synchronous standby has the first one.

use std::fmt::Debug;

use backends::{Config, Postgres, Retry};
use testkit::{Backend, Failed, PostgresServer, Test, Trials, block_on_cores, tests};
use url_shortener::{Code, CreateError, CreateRequest, IdempotencyKey, PostgresStore, Shortener};

pub(crate) fn trials() -> Trials {
    tests![|test, program| block_on_cores(test(program))?;
        a_repeated_write_waits_for_the_standby,
    ]
    .on(Backend::Postgres, Test::setup().at(PostgresServer::find()))
    .into()
}

async fn a_repeated_write_waits_for_the_standby(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start_without_its_standby(program)?;
    let first = open(&server.url()).await?;
    let second = open(&server.synchronous_url()).await?;

    let plain = CreateRequest {
        owner: "ann",
        url: "https://example.com/",
        alias: Some("sale"),
        ..CreateRequest::default()
    };
    let with_key = CreateRequest {
        alias: Some("news"),
        request: Some(IdempotencyKey { key: "k", digest: 1 }),
        ..plain
    };

    let batched = CreateRequest { alias: None, ..plain };

    for request in [plain, with_key, batched] {
        let _ = first.create(request).await.unwrap();
        let repeated = server.cancelling_waits(second.create(request)).await?;
        let Err(CreateError::Store(error)) = repeated else {
            panic!("{repeated:?}");
        };
        assert_eq!(error.retry(), Retry::Ambiguous, "{error}");
    }

    let sale = Code::new("sale").unwrap();
    first.remove(&sale, "ann").await?;
    assert_unconfirmed(server.cancelling_waits(second.remove(&sale, "ann")).await?);
    first.free(&sale, "ann").await?;
    assert_unconfirmed(server.cancelling_waits(second.free(&sale, "ann")).await?);
    first.reassign("ann", "bob").await?;
    assert_unconfirmed(server.cancelling_waits(second.reassign("ann", "bob")).await?);

    // Reads go on without the standby.
    assert!(second.find(&Code::new("news").unwrap()).await?.is_some());
    Ok(())
}

async fn open(url: &str) -> Result<Shortener, Failed> {
    let postgres = Postgres::connect(&Config::parse(url)?).await?;
    Ok(Shortener::builder(PostgresStore::open(postgres, "links").await?).build())
}

#[track_caller]
fn assert_unconfirmed(result: backends::Result<impl Debug>) {
    let error = result.unwrap_err();
    assert_eq!(error.retry(), Retry::Ambiguous, "{error}");
}
