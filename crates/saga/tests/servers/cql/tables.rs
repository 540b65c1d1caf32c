//! The tables: how they are created, what they contain, and how the log behaves without them.

use std::time::Duration;

use backends::{Config, Cql};
use saga::{CqlLog, ErrorKind, ListFilter, Phase, SagaLog, backend::Lease};
use testkit::{Failed, FaultProxy, eventually, unique};

use super::proxy::Proxy;
use crate::keyspace::{self, connect};

type Outcome = Result<(), Failed>;

/// As in docs/cql.md.
const TABLES: [&str; 2] = [
    "CREATE TABLE sagas1 (log text, saga text, place bigint, phase tinyint static, epoch bigint static, \
     length bigint static, owner text static, until bigint static, cancelled boolean static, changed bigint static, \
     claim bigint static, part text static, entry int static, record blob, PRIMARY KEY ((log, saga), place))",
    "CREATE TABLE saga_index1 (log text, part text, name text, entry int, ended bigint, \
     PRIMARY KEY ((log, part), name, entry)) WITH gc_grace_seconds = 3600",
];
/// Rows that every later release has to understand.
const ROWS: [&str; 5] = [
    "INSERT INTO saga_index1 (log, part, name, entry, ended) VALUES ('orders', 'all', '00000000000001-a', 0, 1)",
    "INSERT INTO saga_index1 (log, part, name, entry, ended) VALUES ('orders', 'open', '00000000000001-a', 0, 1)",
    "INSERT INTO saga_index1 (log, part, name, entry, ended) VALUES ('orders', '00000000000001-a', 'one', 7, 0)",
    "UPDATE sagas1 SET record = 0x01, phase = 1, epoch = 3, length = 2, owner = 'me', until = 5, cancelled = true, \
     changed = 4, part = '00000000000001-a', entry = 7 WHERE log = 'orders' AND saga = 'one' AND place = 0 \
     IF epoch = null",
    "UPDATE sagas1 SET record = 0x02 WHERE log = 'orders' AND saga = 'one' AND place = 1 IF epoch = 3",
];

pub(crate) async fn narrow(url: String) -> Outcome {
    let keyspace = unique("sagas");
    keyspace::create(&url, &keyspace).await?;
    let outcome = as_user(&format!("{url}/{keyspace}")).await;
    keyspace::remove(&url, &keyspace).await?;
    outcome
}

async fn as_user(url: &str) -> Outcome {
    let own = Proxy::start(url).await?.url(url);
    let log = CqlLog::open(connect(&own).await?, "orders").await?;
    let refused = log.health().await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Config, "{refused}");

    let session = connect(url).await?.session()?;
    for statement in TABLES.into_iter().chain(ROWS) {
        session.query_unpaged(statement, ()).await?;
    }

    log.health().await?;
    let parked = log.list(ListFilter::Parked, None, 10).await?;
    let head = &parked[0];
    let lease = Lease {
        owner: "me".into(),
        until: 5,
    };

    assert_eq!(
        (head.phase, head.epoch, head.length, head.changed),
        (Phase::Parked, 3, 2, 4)
    );
    assert!(head.is_cancelled && head.lease == lease);
    assert_eq!(log.claim(head, &lease).await?.unwrap().records, [[1], [2]]);
    assert!(log.begin(&"two".into(), &lease, b"first", 1).await?);
    Ok(())
}

/// If a process ends before its saga begins, the entry stays for a day, because it looks like that of a saga
/// that begins now.
pub(crate) async fn stray(url: String) -> Outcome {
    let url = keyspace::shared(&url).await?;
    let name = unique("saga");
    let log = CqlLog::open(connect(&url).await?, &name).await?;
    let session = connect(&url).await?.session()?;

    for (part, entry, written) in [
        ("all", "p", ""),
        ("open", "p", ""),
        ("p", "new", ""),
        ("p", "old", "USING TIMESTAMP 1"),
    ] {
        let row = format!("VALUES ('{name}', '{part}', '{entry}', 0, 0) {written}");
        session
            .query_unpaged(
                format!("INSERT INTO saga_index1 (log, part, name, entry, ended) {row}"),
                (),
            )
            .await?;
    }

    assert_eq!(log.list(ListFilter::Due(9), None, 10).await?, []);
    let left = format!("SELECT name FROM saga_index1 WHERE log = '{name}' AND part = 'p'");
    let left = session.query_unpaged(left, ()).await?.into_rows_result()?;
    assert_eq!(left.single_row::<(String,)>()?.0, "new");
    Ok(())
}

pub(crate) async fn later(url: String) -> Outcome {
    let own = keyspace::shared(&url).await?;
    let server = url.trim_start_matches("scylla://").parse()?;
    let proxy = FaultProxy::start(server)?;
    proxy.refuse();

    let own = own.replace(&url, &format!("scylla://{}", proxy.addr()));
    let cql = Cql::connect_later(&Config::parse(&own)?.request_timeout(Duration::from_secs(30)))?;
    let log = CqlLog::open(cql, &unique("saga")).await?;
    let lease = Lease {
        owner: "me".into(),
        until: 5,
    };
    let refused = log.begin(&"a".into(), &lease, b"first", 1).await.unwrap_err();

    assert_eq!(refused.kind(), ErrorKind::Unavailable, "{refused}");
    proxy.heal();
    let is_there = || tokio::runtime::Handle::current().block_on(log.health()).is_ok();
    tokio::task::block_in_place(|| eventually(Duration::from_secs(60), "it is found", is_there));
    assert!(log.begin(&"a".into(), &lease, b"first", 1).await?);
    Ok(())
}

pub(crate) async fn refused(url: String) -> Outcome {
    let cql = connect(&url).await?;
    for name in ["", "a b", "a'b", &"x".repeat(201)] {
        assert_eq!(
            CqlLog::open(cql.clone(), name).await.unwrap_err().kind(),
            ErrorKind::Invalid,
            "{name}"
        );
    }

    // Without a keyspace, the tables cannot be created.
    let log = CqlLog::open(cql, "orders").await?;
    let refused = log.health().await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Config, "{refused}");
    Ok(())
}
