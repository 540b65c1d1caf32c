//! The `health` of each pattern on a cluster that replies, but refuses the pattern's work.
//!
//! Each pattern has a connection of its own, so that it cannot learn of a refusal from another pattern.

use std::{cell::Cell, rc::Rc, time::Duration};

use backends::{Backend, Result};
use futures_util::future::LocalBoxFuture;
use testkit::{Failed, RedisCluster, Test, Trials, tests, unique};

use crate::{
    examples::{Account, LONG, Outcome},
    rights::NAME,
};

#[cfg(feature = "scylla")]
mod cql;

/// Each pattern whose `health` covers its writes, and the backends on which it does.
const PATTERNS: [(&str, &[&str], Open); 7] = [
    ("rate limiter", &["redis", "scylla"], |backend| {
        Box::pin(limiter(backend))
    }),
    ("saga log", &["redis", "scylla"], |backend| {
        Box::pin(sagas(backend))
    }),
    ("event store", &["redis", "scylla"], |backend| {
        Box::pin(events(backend))
    }),
    ("circuit breaker", &["redis"], |backend| {
        Box::pin(breaker(backend))
    }),
    ("stream", &["redis"], |backend| Box::pin(stream(backend))),
    ("inbox", &["redis"], |backend| Box::pin(inbox(backend))),
    ("short URLs", &["scylla"], |backend| Box::pin(links(backend))),
];

type Open = fn(&Backend) -> LocalBoxFuture<'_, Result<Probe>>;

/// Makes one write, and then calls `health`. Returns whether the write succeeded, and the result of `health`.
type Probe = Box<dyn Fn() -> LocalBoxFuture<'static, (bool, Result<()>)>>;

pub(crate) fn trials() -> Trials {
    let suite = tests![
        |test, program| testkit::block_on(test(program))?;
        health_fails_while_a_cluster_is_full,
    ]
    .on_own_redis(Test::setup);

    #[cfg(feature = "scylla")]
    let suite = suite.and(cql::suite());
    suite.deadline(Duration::from_secs(1_100)).into()
}

async fn health_fails_while_a_cluster_is_full(program: &str) -> Outcome {
    let cluster = RedisCluster::builder(program).replicas(0).start()?;
    let patterns = Patterns::open("redis", &format!("{}?timeout=60s", cluster.url())).await?;

    for (max_memory, is_serving) in [("0", true), ("1", false), ("0", true)] {
        for node in cluster.nodes() {
            node.command(&["CONFIG", "SET", "maxmemory", max_memory])?;
        }
        patterns.check(is_serving).await?;
    }
    Ok(())
}

struct Patterns(Vec<(&'static str, Probe)>);

impl Patterns {
    async fn open(kind: &str, url: &str) -> Result<Self, Failed> {
        let mut probes = Vec::new();
        for (name, kinds, open) in PATTERNS {
            if kinds.contains(&kind) {
                probes.push((name, open(&Backend::open(url).await?).await?));
            }
        }
        Ok(Self(probes))
    }

    /// Checks that the writes and the `health` of all patterns succeed if `is_serving`, and fail otherwise.
    async fn check(&self, is_serving: bool) -> Outcome {
        let mut wrong = Vec::new();
        for (name, probe) in &self.0 {
            let (has_written, health) = probe().await;
            if has_written != is_serving || health.is_ok() != is_serving {
                wrong.push(format!("{name}: has written: {has_written}, health: {health:?}"));
            }
        }

        if wrong.is_empty() {
            Ok(())
        } else {
            Err(wrong.join("\n").into())
        }
    }
}

fn probe(run: impl AsyncFn() -> (bool, Result<()>) + 'static) -> Probe {
    let run = Rc::new(run);
    Box::new(move || {
        let run = Rc::clone(&run);
        Box::pin(async move { run().await })
    })
}

async fn limiter(backend: &Backend) -> Result<Probe> {
    let limiter = rate_limiter::RateLimiter::open(backend, NAME, "1/day").await?;
    Ok(probe(async move || {
        let decided = limiter.allow::<bool>(&unique("user")).await;
        (decided.is_ok(), limiter.health().await)
    }))
}

async fn sagas(backend: &Backend) -> Result<Probe> {
    use saga::{SagaLog, backend::Lease};

    let log = saga::open(backend, NAME).await?;
    let lease = Lease {
        owner: "me".into(),
        until: 5,
    };
    Ok(probe(async move || {
        let begun = SagaLog::begin(&log, &unique("order").into(), &lease, b"first", 1).await;
        (begun.is_ok(), SagaLog::health(&log).await)
    }))
}

async fn events(backend: &Backend) -> Result<Probe> {
    let store = cqrs::open(backend, NAME).await?;
    let accounts = cqrs::Aggregates::<Account, _>::new(&store);
    Ok(probe(async move || {
        let executed = accounts.execute(&unique("account"), 500).await;
        (executed.is_ok(), cqrs::Feed::health(&store).await)
    }))
}

async fn breaker(backend: &Backend) -> Result<Probe> {
    use circuit_breaker::{
        FleetRules,
        backend::{Store, SyncRequest},
    };

    let store = circuit_breaker::open(backend, NAME).await?;
    let rules = FleetRules::new(1, LONG);
    Ok(probe(async move || {
        let circuit = unique("circuit");
        let ask = |request| Store::sync(&store, &circuit, &rules, 1, request);
        let epoch = ask(SyncRequest::Read).await.map_or(0, |shared| shared.epoch);
        let voted = ask(SyncRequest::Open { epoch }).await;
        (voted.is_ok(), Store::health(&store).await)
    }))
}

async fn stream(backend: &Backend) -> Result<Probe> {
    use streams::{Record, Stream as _};

    let orders = streams::open(backend, NAME).await?;
    Ok(probe(async move || {
        let appended = orders.append_one(Record::new("paid")).await;
        (appended.is_ok(), orders.health().await)
    }))
}

async fn inbox(backend: &Backend) -> Result<Probe> {
    use streams::inbox::{Id, Inbox, SharedInboxStore};

    let inbox = Inbox::new(SharedInboxStore::open(backend, NAME, LONG).await?);
    let next = Cell::new(1);
    Ok(probe(async move || {
        let id = Id {
            publisher: 7,
            sequence: next.replace(next.get() + 1),
        };
        let handled = inbox.once(id, async { Ok(()) }).await;
        (handled.is_ok(), inbox.health().await)
    }))
}

async fn links(backend: &Backend) -> Result<Probe> {
    use url_shortener::{CreateRequest, Shortener};

    let shortener = Shortener::builder(url_shortener::open(backend, NAME).await?).build();
    Ok(probe(async move || {
        let request = CreateRequest {
            owner: "ann",
            url: &format!("https://example.com/{}", unique("page")),
            ..CreateRequest::default()
        };
        (shortener.create(request).await.is_ok(), shortener.health().await)
    }))
}
