//! The Paxos rounds of a decision on CQL: how many it takes, and what happens between its read and its write.

use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use backends::__private::cql::{prepare, rows};
use parking_lot::Mutex;
use rate_limiter::{
    CqlStore, ErrorKind, Limit, RateLimiter, Store,
    backend::Request,
    fallback::{Fallback, OnOutage},
    lease::Leased,
};
use scylla::statement::Consistency;
use testkit::{
    Backend, Failed, Test, Trials, block_on_cores,
    cql_proxy::{self, EXECUTE, Fate, KIND, contains},
    eventually, tests,
};
use tokio::{runtime::Handle, task::block_in_place};

use crate::keyspace::{self, connect};

const SOON: Duration = Duration::from_secs(30);

/// The requests that take a round of Paxos.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Round {
    SerialRead,
    Write,
}

pub(crate) fn trials() -> Trials {
    tests![|test, server| block_on_cores(async { test(&keyspace::shared(server).await?).await })?;
        each_decision_takes_exactly_one_round,
        a_row_that_expires_before_the_write_is_read_again,
        a_stalled_write_grants_nothing_and_is_not_repeated,
    ]
    .on(Backend::Scylla, Test::setup())
    .deadline(Duration::from_secs(120))
    .into()
}

/// Without any round, a denial or a peek could miss an unfinished write.
async fn each_decision_takes_exactly_one_round(url: &str) -> Result<(), Failed> {
    let rounds = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&rounds);
    let store = intercepted(url, move |round| {
        seen.lock().push(round);
        Fate::Pass
    })
    .await?;
    let limit = Limit::token_bucket("1/day burst 2".parse()?)?.named("api");

    for (request, taken, round) in [
        (Request::Peek(1), 0, Round::SerialRead),
        (Request::Take(1), 1, Round::Write),
        (Request::Peek(1), 0, Round::SerialRead),
        (Request::Take(1), 1, Round::Write),
        (Request::Take(1), 0, Round::SerialRead),
        (Request::Take(1), 0, Round::SerialRead),
    ] {
        assert_eq!(store.decide(b"rounds", &limit, request, None).await?.taken, taken);
        assert_eq!(mem::take(&mut *rounds.lock()), [round], "{request:?}");
    }

    Ok(())
}

async fn a_row_that_expires_before_the_write_is_read_again(url: &str) -> Result<(), Failed> {
    let limit = Limit::token_bucket("1/day burst 5".parse()?)?.named("");
    let other = CqlStore::create(connect(url).await?, "limits").await?;
    assert_eq!(other.decide(b"e", &limit, Request::Take(3), None).await?.taken, 3);

    let (direct, has_expired) = (url.to_owned(), AtomicBool::new(false));
    let store = intercepted(url, move |round| {
        if round == Round::Write && !has_expired.swap(true, SeqCst) {
            block_in_place(|| expire(&direct, b"e")).expect("the row expires");
        }
        Fate::Pass
    })
    .await?;

    // The row that was read has only two tokens.
    assert_eq!(
        store
            .decide(b"e", &limit, Request::TakeUpTo(4), None)
            .await?
            .taken,
        4
    );
    assert_eq!(
        other
            .decide(b"e", &limit, Request::TakeUpTo(4), None)
            .await?
            .taken,
        1
    );
    Ok(())
}

async fn a_stalled_write_grants_nothing_and_is_not_repeated(url: &str) -> Result<(), Failed> {
    let stalls_once = Arc::new(AtomicBool::new(true));
    let stalls = Arc::clone(&stalls_once);
    let store = intercepted(url, move |_| {
        if stalls.swap(false, SeqCst) {
            Fate::TimeOut
        } else {
            Fate::Pass
        }
    })
    .await?;
    let limit = Limit::token_bucket("1000/s".parse()?)?;

    let waiting = RateLimiter::new(store.clone(), limit.clone());
    let refusal = waiting.wait("wait", 1, SOON).await.err().ok_or("no error")?;
    let error = backends::Error::from(refusal);
    assert_eq!(
        (error.kind(), error.retry()),
        (ErrorKind::Timeout, backends::Retry::Ambiguous)
    );
    waiting.wait("wait", 1, SOON).await?;

    stalls_once.store(true, SeqCst);
    let leased = RateLimiter::new(Leased::builder().build(store.clone())?, limit.clone());
    let error = leased.allow::<bool>("leased").await.err().ok_or("no error")?;
    assert_eq!(error.kind(), ErrorKind::Timeout);
    assert!(leased.allow("leased").await?);

    stalls_once.store(true, SeqCst);
    let fallback = Fallback::builder(OnOutage::Deny).deadline(SOON).build(store)?;
    let fallback = RateLimiter::new(fallback, limit);
    assert!(!fallback.allow("fallback").await?);

    let is_allowed = || matches!(Handle::current().block_on(fallback.allow("fallback")), Ok(true));
    block_in_place(|| eventually(SOON, "the store decides again", is_allowed));
    Ok(())
}

/// Opens a store whose Paxos rounds pass through `judge`.
async fn intercepted(
    url: &str,
    judge: impl Fn(Round) -> Fate + Send + Sync + 'static,
) -> Result<CqlStore, Failed> {
    let session = connect(url).await?.session()?;
    let mut writes = Vec::new();
    for condition in ["state = null", "state = ? AND at = ?"] {
        let update =
            format!("UPDATE \"limits\" USING TTL ? SET state = ?, at = ? WHERE key = ? IF {condition}");
        writes.push(prepare(&session, "test", update).await?);
    }

    let judge = move |frame: &[u8]| match frame[KIND] {
        EXECUTE if writes.iter().any(|write| contains(frame, write.get_id())) => judge(Round::Write),
        EXECUTE if is_serial(frame) => judge(Round::SerialRead),
        _ => Fate::Pass,
    };

    let proxy = cql_proxy::before(url, Arc::new(judge)).await?;
    Ok(CqlStore::create(connect(&proxy).await?, "limits").await?)
}

/// The consistency follows the header and the statement's id. For ScyllaDB, a second id comes in between.
fn is_serial(execute: &[u8]) -> bool {
    let mut rest = &execute[9..];
    // An id has its length in front, and no consistency has that code.
    while let [0, 16, id_and_rest @ ..] = rest {
        rest = &id_and_rest[16..];
    }
    rest.starts_with(&(Consistency::Serial as u16).to_be_bytes())
}

/// Shortens the TTL of a row without changing its values, and blocks until the server has let it expire.
fn expire(url: &str, key: &[u8]) -> Result<(), Failed> {
    let runtime = Handle::current();
    let session = runtime.block_on(connect(url))?.session()?;
    let read = || {
        let select = session.query_unpaged("SELECT state, at FROM limits WHERE key = ?", (key,));
        rows::<(Vec<u8>, i64)>("test", runtime.block_on(select))
    };

    let (state, at) = read()?.remove(0);
    let update = "UPDATE limits USING TTL 1 SET state = ?, at = ? WHERE key = ? IF EXISTS";
    runtime.block_on(session.query_unpaged(update, (state, at, key)))?;
    eventually(SOON, "the row expires", || {
        read().is_ok_and(|rows| rows.is_empty())
    });
    Ok(())
}
