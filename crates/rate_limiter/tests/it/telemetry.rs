//! The metrics that are exported.

use std::collections::BTreeMap;

use rate_limiter::{Limit, Memory, RateLimiter};
use testkit::{DebugValue, Recorder, block_on};

/// The increase of each counter since the last call, by name and labels.
fn counts(recorder: &Recorder) -> BTreeMap<String, DebugValue> {
    (recorder.take().0.into_iter())
        .map(|series| {
            let labels: Vec<_> = series
                .labels()
                .map(|(name, value)| format!("{name}={value}"))
                .collect();
            (format!("{} {}", series.name(), labels.join(" ")), series.value)
        })
        .collect()
}

#[test]
fn decisions_are_counted_by_outcome() {
    let limiter = RateLimiter::new(
        Memory::<Vec<u8>>::default(),
        Limit::token_bucket("1/h burst 2".parse().unwrap()).unwrap(),
    );

    let recorder = Recorder::start();
    block_on(async {
        for _ in 0..5 {
            limiter.allow::<bool>("k").await.unwrap();
        }
        let _ = limiter.acquire("k", 3).await.unwrap();
        limiter.acquire("k", 0).await.unwrap_err();
    });

    let of = |outcome| format!("patterns.rate_limiter.decisions backend=memory op=acquire outcome={outcome}");
    let expected = [("allowed", 2), ("denied", 3), ("invalid", 1), ("never_fits", 1)];

    assert_eq!(
        counts(&recorder),
        expected
            .map(|(outcome, count)| (of(outcome), DebugValue::Counter(count)))
            .into()
    );
}

#[cfg(feature = "tracing")]
#[test]
fn a_decision_in_memory_has_a_span_if_one_is_wanted() {
    let limiter = RateLimiter::keyed("1/h").unwrap().into_shared();

    let log = testkit::Log::of("rate_limiter");
    assert!(block_on(limiter.allow::<bool>("k")).unwrap());
    assert!(block_on(limiter.check("k")).is_err());

    let spans = log.spans();
    assert_eq!(spans.len(), 2, "{spans:?}");
    assert!(
        spans
            .iter()
            .all(|span| span.contains("patterns.rate_limiter.acquire"))
    );
}

#[test]
fn each_check_is_counted_once() {
    let limiter = RateLimiter::keyed("1/h burst 2").unwrap().into_shared();

    let recorder = Recorder::start();
    let results = [(); 5].map(|()| block_on(limiter.check("k")).is_ok());
    assert_eq!(results, [true, true, false, false, false]);

    let counts = counts(&recorder);
    for (outcome, count) in [("allowed", 2), ("denied", 3)] {
        let series = format!("patterns.rate_limiter.decisions backend=memory op=acquire outcome={outcome}");
        assert_eq!(counts[&series], DebugValue::Counter(count));
    }
}

#[test]
fn decisions_in_memory_are_counted_with_the_name_of_their_limit() {
    let limit = || Limit::token_bucket("1/h burst 2".parse().unwrap()).unwrap();

    let mut limiter = RateLimiter::<Memory<String>>::in_memory(limit().named("logins"));
    let recorder = Recorder::start();
    for _ in 0..3 {
        limiter.try_allow::<bool>("k").unwrap();
    }

    let _ = limiter.try_acquire("k", 3).unwrap();
    // A new quota keeps the name.
    limiter.set_limit(limit());
    limiter.try_allow::<bool>("k").unwrap();

    let of = |outcome| {
        format!("patterns.rate_limiter.decisions backend=memory op=acquire outcome={outcome} name=logins")
    };

    let expected = [("allowed", 2), ("denied", 2), ("never_fits", 1)];
    assert_eq!(
        counts(&recorder),
        expected
            .map(|(outcome, count)| (of(outcome), DebugValue::Counter(count)))
            .into()
    );
}

#[cfg(feature = "tower")]
#[test]
fn a_layer_logs_and_counts_what_it_decides_without_its_store() {
    use rate_limiter::tower::RateLimitLayer;
    use tower_layer::Layer as _;

    use crate::tower::{Mock, call, request, store_errors::failing, user};

    let limiter = failing(rate_limiter::ErrorKind::Unavailable);
    let layer = RateLimitLayer::builder(limiter.into_shared(), user)
        .build()
        .unwrap();
    let mut service = layer.layer(Mock::default());

    let recorder = Recorder::start();
    let log = testkit::Log::start();
    for status in [201, 201, 429] {
        assert_eq!(call(&mut service, request("ann")).status(), status);
    }

    let local = "patterns.rate_limiter.decided_here backend=failing op=acquire policy=local";
    assert_eq!(counts(&recorder).get(local), Some(&DebugValue::Counter(3)));

    let log = log.text();
    assert_eq!(log.matches("requests are decided locally").count(), 1, "{log}");

    assert!(
        log.contains("WARN") && log.contains("a secret host has failed"),
        "{log}"
    );
}

#[cfg(feature = "fallback")]
mod without_the_store {
    use std::sync::atomic::{AtomicBool, Ordering};

    use rate_limiter::{
        Error, ErrorKind, Store,
        backend::{Capability, Remaining, Request, Response},
        fallback::{Fallback, OnOutage},
    };

    use super::*;

    /// A store that can be made unavailable.
    #[derive(Debug, Default)]
    struct Fragile {
        memory: Memory<Vec<u8>>,
        is_down: AtomicBool,
    }

    impl Store for Fragile {
        fn capability(&self) -> Capability {
            Capability::new("fragile")
        }

        async fn decide(
            &self,
            key: &[u8],
            limit: &Limit,
            request: Request,
            parts: Option<&mut Vec<Remaining>>,
        ) -> Result<Response, Error> {
            if self.is_down.load(Ordering::Relaxed) {
                return Err(Error::new(
                    ErrorKind::Unavailable,
                    "fragile",
                    "acquire",
                    "it is down",
                ));
            }

            self.memory.decide(key, limit, request, parts).await
        }

        async fn refund(&self, key: &[u8], limit: &Limit, cost: u32, taken_at: u64) -> Result<(), Error> {
            self.memory.refund(key, limit, cost, taken_at).await
        }

        async fn reset_key(&self, key: &[u8], limit: &Limit) -> Result<(), Error> {
            self.memory.reset_key(key, limit).await
        }

        async fn health(&self) -> Result<(), Error> {
            Ok(())
        }

        async fn close(&self) -> Result<(), Error> {
            Ok(())
        }
    }

    #[cfg(feature = "tower")]
    #[test]
    fn failures_are_described_and_at_zero_before_the_first_request() {
        use rate_limiter::tower::RateLimitLayer;

        let recorder = Recorder::start();
        let store = Fallback::builder(OnOutage::Deny).build(Fragile::default());
        let limiter = RateLimiter::new(store.unwrap(), "1/h".parse().unwrap());
        RateLimitLayer::builder(limiter.into_shared(), crate::tower::user)
            .build()
            .unwrap();

        let snapshot = recorder.take();
        assert!(snapshot.is_described(), "{snapshot:?}");

        let counts = counts(&recorder);
        for counter in [
            "store_errors backend=fragile",
            "decided_here backend=fragile op=acquire policy=deny",
            "decided_here backend=fragile op=acquire policy=local",
            "decisions backend=fragile op=acquire outcome=unavailable",
        ] {
            let count = counts.get(&format!("patterns.rate_limiter.{counter}"));
            assert_eq!(count, Some(&DebugValue::Counter(0)), "{counter}");
        }
    }

    #[test]
    fn decisions_without_the_store_are_counted_by_policy() {
        for (policy, name, allowed) in [
            (OnOutage::Allow, "allow", 20),
            (OnOutage::Deny, "deny", 0),
            (OnOutage::Local { fraction: 0.5 }, "local", 3),
        ] {
            let store = Fallback::builder(policy).clock(clock::ManualClock::new());
            let store = store.build(Fragile::default()).unwrap();
            let limiter = RateLimiter::new(
                store,
                Limit::token_bucket("1/h burst 6".parse().unwrap()).unwrap(),
            );

            let recorder = Recorder::start();
            let ask = |times| {
                block_on(async {
                    for _ in 0..times {
                        limiter.allow::<bool>("k").await.unwrap();
                    }
                });
                counts(&recorder)
            };

            let here = format!("patterns.rate_limiter.decided_here backend=fragile op=acquire policy={name}");
            let errors = "patterns.rate_limiter.store_errors backend=fragile";

            assert_eq!(
                ask(2).keys().filter(|key| !key.contains(".decisions ")).count(),
                0,
                "{name}"
            );

            limiter.store().store().is_down.store(true, Ordering::Relaxed);
            let counts = ask(20);

            // The first request detects the failure. The clock does not advance, so there is no further
            // attempt.
            assert_eq!(
                counts.get(errors),
                Some(&DebugValue::Counter(1)),
                "{name}: {counts:?}"
            );

            assert_eq!(
                counts.get(&here),
                Some(&DebugValue::Counter(20)),
                "{name}: {counts:?}"
            );

            assert_eq!(limiter.store().stats().decided_here, 20);

            let of = |outcome| {
                let decisions = "patterns.rate_limiter.decisions backend=fragile op=acquire outcome=";
                match counts.get(&format!("{decisions}{outcome}")) {
                    Some(DebugValue::Counter(count)) => *count,
                    _ => 0,
                }
            };

            assert_eq!(
                (of("allowed"), of("denied")),
                (allowed, 20 - allowed),
                "{name}: {counts:?}"
            );
        }
    }
}

#[test]
fn only_requests_are_counted_and_no_peek_or_refund() {
    let limiter = RateLimiter::keyed("10/h").unwrap();

    let recorder = Recorder::start();
    block_on(async {
        let response = limiter.acquire_up_to("k", 5).await.unwrap();
        limiter.refund("k", 1, response.at).await.unwrap();
        let _ = limiter.peek("k", 1).await.unwrap();
        limiter.remaining("k").await.unwrap();
        limiter.try_remaining(&b"k"[..]).unwrap();
    });

    let allowed = "patterns.rate_limiter.decisions backend=memory op=acquire outcome=allowed";
    assert_eq!(counts(&recorder)[allowed], DebugValue::Counter(1));
}
