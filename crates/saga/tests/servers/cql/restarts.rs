//! Processes that end at any point, and others that finish their sagas.

use std::sync::Arc;

use saga::{
    CqlLog, Engine, ListFilter, Operator, Phase, Result, SagaId, SagaLog,
    backend::{Append, Lease},
};
use testkit::{Failed, SplitMix64, unique};
use tokio::task::JoinSet;

use super::proxy::{LAST_BUT_ONE, Proxy, TWICE, UNDECIDED};
use crate::{
    keyspace::{self, connect},
    left,
    world::{Fate, InMemory, Mortal, SHAPES, Trip, World, check, saga, steps, trips},
};

/// Later than any lease ends.
const FAR: u64 = 1 << 53;

async fn ids(log: &CqlLog, which: ListFilter) -> Result<Vec<SagaId>> {
    Ok(log
        .list(which, None, 100)
        .await?
        .into_iter()
        .map(|head| head.saga)
        .collect())
}

/// Runs one in four of all trips with engines, and compares the effects at the participants with the
/// outcomes.
pub(crate) async fn taken_over(url: String) -> std::result::Result<(), Failed> {
    let url = keyspace::shared(&url).await?;
    let name = unique("saga");
    let first = CqlLog::open(connect(&url).await?, &name).await?;
    let other = CqlLog::open(connect(&url).await?, &name).await?;
    let mut random = SplitMix64(1);

    let mut ends = 0;
    for shape in 0..SHAPES {
        for (n, trip) in trips(shape).into_iter().enumerate() {
            if random.below(4) == 0 {
                let end = random.below(4 * steps(shape) as u64 + 4);
                ends += u32::from(ends_at(&first, &other, (shape, n), trip, end).await?);
            }
        }
    }

    assert!(ends > 20, "only {ends} processes ended");
    Ok(())
}

/// Runs a process that ends after `end` points, and one that takes over. Returns whether the first one ended
/// before its saga.
async fn ends_at(
    dying: &CqlLog,
    other: &CqlLog,
    (shape, n): (usize, usize),
    trip: Trip,
    end: u64,
) -> std::result::Result<bool, Failed> {
    let id = SagaId::from(format!("{shape}-{n}"));
    let participants = Arc::<InMemory>::default();
    let about = format!("shape {shape}, {trip:?}, ended after {end}");

    let process = |log: &CqlLog, end, is_repaired| {
        let fate = Fate::after(end, false);
        let participants = Arc::clone(&participants);
        let log = log.clone();

        let world = World {
            participants,
            fate: Arc::clone(&fate),
            log: Arc::new(log.clone()),
            is_repaired,
        };
        Engine::builder(saga(shape), world, Mortal(log, Arc::clone(&fate)))
            .manual_recovery()
            .build()
            .map(|engine| (engine, fate))
    };

    let (engine, fate) = process(dying, Some(end), false)?;
    let ended = engine.execute(&id, trip).await;
    assert!(fate.is_over() || ended.is_ok(), "{about}: {ended:?}");

    let operator = Operator::new(other.clone());
    _ = process(other, None, false)?.0.take_over().await?;

    if other
        .load(&id)
        .await?
        .is_some_and(|stored| stored.head.phase == Phase::Parked)
    {
        operator.retry(&id).await?;
        _ = process(other, None, true)?.0.take_over().await?;
    }

    // The process may have ended before the saga began.
    let outcome = operator
        .show(&id)
        .await?
        .map_or("undone", |history| history.outcome());
    check(id.as_str(), outcome, shape, &participants.effects.lock(), &about);
    Ok(fate.is_over())
}

pub(crate) async fn recovered(url: String) -> std::result::Result<(), Failed> {
    const COUNT: u64 = 200;

    let url = keyspace::shared(&url).await?;
    let log = CqlLog::open(connect(&url).await?, &unique("saga")).await?;
    left::leave_and_recover(log.clone(), COUNT).await;

    let parked = log.list(ListFilter::Parked, None, usize::MAX).await?.len();
    assert_eq!(log.forget(FAR, usize::MAX).await? + parked, COUNT as usize);
    assert_eq!(log.list(ListFilter::All, None, usize::MAX).await?.len(), parked);
    log.remove().await?;
    assert_eq!(log.list(ListFilter::All, None, usize::MAX).await?, []);
    Ok(())
}

/// A claim is applied, and yet the client learns that it was refused.
pub(crate) async fn claimed_twice(url: String) -> std::result::Result<(), Failed> {
    let url = keyspace::shared(&url).await?;
    let proxy = Proxy::start(&url).await?;
    claim_wins(&proxy.url(&url), TWICE).await
}

/// A claim is applied, and then fails with an error after which the driver repeats other statements.
pub(crate) async fn undecided(url: String) -> std::result::Result<(), Failed> {
    let url = keyspace::shared(&url).await?;
    let proxy = Proxy::start(&url).await?;
    claim_wins(&proxy.url(&url), UNDECIDED).await?;
    assert_eq!(proxy.undecided(), 1, "the transaction was repeated");
    Ok(())
}

/// A node may still apply a claim that has timed out, so the error of a later read must not say that nothing
/// has happened.
pub(crate) async fn cut_off_while_undecided(url: String) -> std::result::Result<(), Failed> {
    let url = keyspace::shared(&url).await?;
    let proxy = Proxy::start(&url).await?;
    let log = CqlLog::open(connect(&proxy.url(&url)).await?, &unique("saga")).await?;
    let id = SagaId::from("a");
    let lease = |owner: &str| Lease {
        owner: owner.into(),
        until: 100,
    };

    assert!(log.begin(&id, &lease("first"), b"begun", 1).await?);
    let seen = log.load(&id).await?.ok_or("the saga is missing")?.head;

    let error = log.claim(&seen, &lease(LAST_BUT_ONE)).await.unwrap_err();
    assert_eq!(error.retry(), saga::Retry::Ambiguous, "{error}");
    Ok(())
}

async fn claim_wins(url: &str, owner: &str) -> std::result::Result<(), Failed> {
    let log = CqlLog::open(connect(url).await?, &unique("saga")).await?;
    let id = SagaId::from("a");

    let first = Lease {
        owner: "first".into(),
        until: 100,
    };
    assert!(log.begin(&id, &first, b"begun", 1).await?);
    let seen = log.load(&id).await?.ok_or("the saga is missing")?.head;

    let second = Lease {
        owner: owner.into(),
        until: 200,
    };
    let claimed = log.claim(&seen, &second).await?.ok_or("nobody has won")?;
    assert_eq!((claimed.head.epoch, &claimed.head.lease), (2, &second));
    assert_eq!(log.load(&id).await?, Some(claimed));

    // Another call does not win, even with the same lease.
    assert_eq!(log.claim(&seen, &second).await?, None);
    Ok(())
}

/// Ends a process after each of its requests. If the saga exists then, the next process finds it; otherwise,
/// it finds none.
pub(crate) async fn died(url: String) -> std::result::Result<(), Failed> {
    let url = keyspace::shared(&url).await?;
    let cql = connect(&url).await?;

    for requests in 0.. {
        let id = SagaId::from("a");
        let about = format!("died after {requests} requests");
        let name = unique("saga");
        let log = CqlLog::open(cql.clone(), &name).await?;
        let proxy = Proxy::start(&url).await?;
        let doomed = CqlLog::open(connect(&proxy.url(&url)).await?, &name).await?;
        // The statements of connecting do not count.
        proxy.cut_off_after(requests);
        let lived = live(doomed, &id).await;

        if !proxy.is_over() {
            lived?;
            assert!(requests > 10, "{requests} are no life");
            break;
        }

        let head = log.load(&id).await?.map(|stored| stored.head);
        let listed = if head.is_some() { vec![id.clone()] } else { vec![] };
        assert_eq!(ids(&log, ListFilter::All).await?, listed, "{about}");

        let due = log.list(ListFilter::Due(FAR), None, 10).await?;
        let runs = head.into_iter().filter(|head| head.phase == Phase::Running);
        assert_eq!(due, runs.collect::<Vec<_>>(), "{about}");

        for head in due {
            let claimed = log
                .claim(
                    &head,
                    &Lease {
                        owner: "next".into(),
                        until: 9,
                    },
                )
                .await?
                .unwrap()
                .head;

            let epoch = claimed.epoch;
            let index = claimed.length;

            log.append(
                &id,
                Append {
                    epoch,
                    index,
                    phase: Phase::Ended,
                    ..SECOND
                },
            )
            .await?;
        }

        assert_eq!(log.forget(FAR, 10).await?, listed.len(), "{about}");

        assert_eq!(
            (log.load(&id).await?, ids(&log, ListFilter::All).await?),
            (None, vec![]),
            "{about}"
        );
    }

    Ok(())
}

const SECOND: Append<'_> = Append {
    epoch: 1,
    index: 1,
    record: Some(b"second"),
    phase: Phase::Running,
    until: None,
    at: 2,
};

/// Everything that happens to a saga.
async fn live(log: CqlLog, id: &SagaId) -> Result<()> {
    log.begin(
        id,
        &Lease {
            owner: "first".into(),
            until: 5,
        },
        b"first",
        1,
    )
    .await?;

    log.append(id, SECOND).await?;

    log.append(
        id,
        Append {
            index: 2,
            phase: Phase::Ended,
            ..SECOND
        },
    )
    .await?;

    log.list(ListFilter::Due(FAR), None, 10).await?;
    log.forget(FAR, 10).await?;
    log.close().await
}

/// Concurrent workers reuse and forget the same ids. At the end, lists contain exactly the sagas that exist.
pub(crate) async fn reused(url: String) -> std::result::Result<(), Failed> {
    let url = keyspace::shared(&url).await?;
    let name = unique("saga");
    let log = CqlLog::open(connect(&url).await?, &name).await?;

    let mut workers = JoinSet::new();
    for worker in 0..8 {
        let log = log.clone();
        let mut random = SplitMix64(worker);
        workers.spawn(async move {
            for n in 0..20 {
                let id = SagaId::from(random.below(3));
                let record = format!("{worker}-{n}");
                let lease = Lease {
                    owner: "me".into(),
                    until: 5,
                };

                // Some concurrent transactions time out: each was applied or not.
                if log.begin(&id, &lease, record.as_bytes(), 1).await.unwrap_or(true) {
                    let _ = log
                        .append(
                            &id,
                            Append {
                                index: 1,
                                phase: Phase::Ended,
                                ..SECOND
                            },
                        )
                        .await;
                }

                let _ = log.forget(FAR, 10).await;
            }
        });
    }

    workers.join_all().await;

    for which in [ListFilter::All, ListFilter::Due(FAR)] {
        let mut there = Vec::new();
        for id in (0..3_u64).map(SagaId::from) {
            let stored = log.load(&id).await?;
            let runs = |phase| which == ListFilter::All || phase == Phase::Running;
            there.extend(stored.filter(|stored| runs(stored.head.phase)).map(|_| id));
        }

        assert_eq!(ids(&log, which).await?, there, "{which:?}");
    }

    Ok(())
}
