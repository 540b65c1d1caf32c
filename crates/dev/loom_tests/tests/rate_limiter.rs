//! Runs every interleaving of threads that share a limiter, whose state is one atomic word, or a keyed store,
//! which is a table of such words: `RUSTFLAGS="--cfg patterns_loom" cargo test --release -p loom_tests --test
//! rate_limiter`.
#![cfg(patterns_loom)]

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use clock::{Clock, ManualClock, Time};
use loom::thread;
use rate_limiter::{Algorithm, Decision, Direct, Limit, Memory, backend::Request};

/// Requests `cost` tokens once in each of three threads, and returns the number of allowed requests.
fn allowed<C: Clock>(limiter: Direct<C>, cost: u32) -> usize {
    let limiter = Arc::new(limiter);
    let ask = |limiter: Arc<Direct<C>>| move || limiter.try_acquire(cost).unwrap();
    let others = [
        thread::spawn(ask(Arc::clone(&limiter))),
        thread::spawn(ask(Arc::clone(&limiter))),
    ];
    let own = ask(limiter)();

    let others = others.map(|other| other.join().unwrap());
    others
        .into_iter()
        .chain([own])
        .filter(Decision::is_allowed)
        .count()
}

fn token_bucket(quota: &str) -> Limit {
    Limit::token_bucket(quota.parse().unwrap()).unwrap()
}

#[test]
fn concurrent_requests_take_all_tokens_and_no_more() {
    loom::model(|| {
        assert_eq!(
            allowed(Direct::with_clock(token_bucket("2/h"), ManualClock::new()), 1),
            2
        );
    });

    loom::model(|| {
        assert_eq!(
            allowed(Direct::with_clock(token_bucket("5/h"), ManualClock::new()), 2),
            2
        );
    });
}

/// A clock that advances by one tick with each reading.
#[derive(Debug)]
struct Ticking {
    ticks: AtomicU64,
    /// The length of a tick in nanoseconds.
    tick: u64,
}

impl Clock for Ticking {
    fn now(&self) -> Time {
        // Lets Loom switch threads here, so that it also tries every order of the readings.
        thread::yield_now();
        Time::from_nanos(self.tick * self.ticks.fetch_add(1, Ordering::Relaxed))
    }
}

/// A clock that advances by 1 ms with each reading.
fn ticking() -> Ticking {
    Ticking {
        ticks: AtomicU64::new(0),
        tick: 1_000_000,
    }
}

#[test]
fn threads_that_overtake_each_other_are_admitted_neither_too_often_nor_too_rarely() {
    loom::model(|| {
        // One token is added between two readings, so all three requests may be allowed in any order.
        let count = allowed(Direct::with_clock(token_bucket("1000/s burst 1"), ticking()), 1);
        assert!((1..=3).contains(&count), "{count}");
    });

    loom::model(|| {
        // Half a token is added between two readings, so three readings allow at most 1 + 2 / 2 requests. A
        // thread that was overtaken reads the clock again, which advances it further.
        let clock = Arc::new(ticking());
        let limiter = Direct::with_clock(token_bucket("500/s burst 1"), Arc::clone(&clock));
        let count = allowed(limiter, 1) as u64;
        let elapsed_ms = clock.ticks.load(Ordering::Relaxed) - 1;
        assert!(
            (1..=1 + elapsed_ms / 2).contains(&count),
            "{count} in {elapsed_ms} ms"
        );
    });
}

/// A clock that advances by 6 ms with each reading: three times as long as the limits below take to refill.
fn leaping() -> Ticking {
    Ticking {
        ticks: AtomicU64::new(0),
        tick: 6_000_000,
    }
}

/// A limit whose state is an atomic word, and one whose state is protected by a lock.
fn word_and_lock() -> [fn() -> Limit; 2] {
    [
        || token_bucket("1000/s burst 2"),
        || Limit::new(Algorithm::FixedWindow, "2/2ms".parse().unwrap()).unwrap(),
    ]
}

#[test]
fn no_request_is_denied_because_another_overtook_it() {
    for limit in word_and_lock() {
        loom::model(move || assert_eq!(allowed(Direct::with_clock(limit(), leaping()), 2), 3));

        model(move || {
            let store = Arc::new(Memory::builder().clock(leaping()).max_keys(1).build().unwrap());
            let take = move |store: &Memory<u64, Limit, Ticking>| {
                let decision = store.try_acquire(&1, &limit(), 2).unwrap();
                decision.is_allowed() && store.try_allow(&1, &limit()).unwrap()
            };
            assert_eq!(join(&store, take, take), (true, true));
        });
    }
}

#[test]
fn a_state_from_the_future_is_corrected_once() {
    loom::model(|| {
        let clock = ManualClock::new();
        clock.set(Time::from_nanos(86_400_000_000_000));
        let limiter = Direct::with_clock(token_bucket("2/s"), clock.clone());
        assert!(limiter.try_acquire(2).unwrap().is_allowed());
        clock.set(Time::ZERO);
        assert_eq!(allowed(limiter, 1), 0, "the bucket is empty now");
    });
}

type Keyed = Memory<u64, Limit, ManualClock>;

/// Runs every interleaving with up to three preemptions. That is more than any deliberately added bug needed
/// to be found.
fn model(test: impl Fn() + Sync + Send + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(3);
    builder.check(test);
}

fn keyed(max_keys: usize) -> (Arc<Keyed>, ManualClock) {
    let clock = ManualClock::new();
    (
        Arc::new(
            Memory::builder()
                .clock(clock.clone())
                .max_keys(max_keys)
                .build()
                .unwrap(),
        ),
        clock,
    )
}

fn takes(store: &Keyed, key: u64, limit: &Limit) -> bool {
    store.try_acquire(&key, limit, 1).unwrap().is_allowed()
}

/// Runs `ours` and `theirs` in concurrent threads, and returns both results.
fn join<S: Send + Sync + 'static, A, B: 'static>(
    store: &Arc<S>,
    ours: impl FnOnce(&S) -> A,
    theirs: impl FnOnce(&S) -> B + 'static,
) -> (A, B) {
    let other = thread::spawn({
        let store = Arc::clone(store);
        move || theirs(&store)
    });
    (ours(store), other.join().unwrap())
}

#[test]
fn the_last_token_of_a_known_key_is_taken_once() {
    model(|| {
        let (store, _clock) = keyed(1);
        assert!(takes(&store, 1, &token_bucket("2/h")));

        let (a, b) = join(
            &store,
            |store| takes(store, 1, &token_bucket("2/h")),
            |store| takes(store, 1, &token_bucket("2/h")),
        );
        assert!(a != b, "one token was left: {a} {b}");
    });
}

#[test]
fn the_only_token_of_a_new_key_is_taken_once() {
    model(|| {
        let (store, _clock) = keyed(2);
        let (a, b) = join(
            &store,
            |store| takes(store, 1, &token_bucket("1/h")),
            |store| takes(store, 1, &token_bucket("1/h")),
        );
        assert!(a != b, "there was one token: {a} {b}");
    });
}

/// Some of these keys hash to the slot of key 1, others to another slot.
const OTHERS: std::ops::RangeInclusive<u64> = 2..=17;

#[test]
fn two_keys_never_get_the_same_slot() {
    for other in OTHERS {
        model(move || {
            let (store, clock) = keyed(1);
            let limit = token_bucket("1/h");
            assert!(takes(&store, 1, &limit));

            // The quota of key 1 is full again, so its entry may be kept or replaced.
            clock.advance(std::time::Duration::from_hours(1));
            let take = |key| move |store: &Keyed| takes(store, key, &token_bucket("1/h"));
            let (a, b) = join(&store, take(1), take(other));
            assert!(a != b, "there is one place: {a} {b}");
            assert!(
                !takes(&store, 1, &limit) && !takes(&store, other, &limit),
                "both quotas are used up"
            );
        });
    }
}

#[test]
fn a_key_never_takes_tokens_of_the_next_key_in_its_slot() {
    for other in OTHERS {
        model(move || {
            let (store, clock) = keyed(1);
            assert!(takes(&store, 1, &token_bucket("1/h")));
            clock.advance(std::time::Duration::from_hours(1));

            let (a, ()) = join(
                &store,
                |store| takes(store, 1, &token_bucket("1/h")),
                move |store| {
                    // After the refund, the slot has exactly the state that key 1 left (the ABA problem).
                    if takes(store, other, &token_bucket("1/h")) {
                        store
                            .try_refund(&other, &token_bucket("1/h"), 1, 3_600_000_000)
                            .unwrap();
                    }
                },
            );

            let peek = |key| {
                store
                    .try_decide(&key, &token_bucket("1/h"), Request::Peek(1))
                    .unwrap()
                    .decision
            };

            assert!(peek(other).is_allowed(), "it was given back");
            assert!(a != peek(1).is_allowed(), "it was taken from another key");
        });
    }
}

#[test]
fn a_key_keeps_its_state_while_the_table_grows() {
    model(|| {
        let (store, _clock) = keyed(10);
        let limit = token_bucket("2/h");

        // The table grows with the next key.
        for key in 1..=5 {
            assert!(takes(&store, key, &limit));
        }

        let (a, b) = join(
            &store,
            |store| {
                [
                    takes(store, 1, &token_bucket("2/h")),
                    takes(store, 1, &token_bucket("2/h")),
                ]
            },
            |store| [takes(store, 6, &token_bucket("2/h")), true],
        );

        assert_eq!((a, b), ([true, false], [true, true]));
        assert!(!takes(&store, 1, &limit) && takes(&store, 5, &limit));
    });
}

#[test]
fn a_state_that_outgrows_its_word_is_not_lost() {
    model(|| {
        let (store, _clock) = keyed(2);
        assert!(takes(&store, 1, &token_bucket("10000/s burst 4")));

        // With 10,007 tokens per second, the fraction of a token does not fit in the word.
        let (a, b) = join(
            &store,
            |store| takes(store, 1, &token_bucket("10000/s burst 4")),
            |store| takes(store, 1, &token_bucket("10007/s burst 4")),
        );

        assert!(a && b);
        let more = (0..4)
            .filter(|_| takes(&store, 1, &token_bucket("10000/s burst 4")))
            .count();
        assert!(more <= 1, "three were taken, and {more} more");
    });
}

#[test]
fn a_refunded_token_is_taken_once() {
    model(|| {
        let (store, _clock) = keyed(1);
        let limit = token_bucket("1/h");
        assert!(takes(&store, 1, &limit));

        let (a, ()) = {
            let other = thread::spawn({
                let store = Arc::clone(&store);
                move || store.try_refund(&1, &token_bucket("1/h"), 1, 0).unwrap()
            });
            (takes(&store, 1, &limit), other.join().unwrap())
        };

        assert!(a != takes(&store, 1, &limit), "it is given to one");
    });
}
