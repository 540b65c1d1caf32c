//! A thread reads the clock, is suspended, and then meets changes of other threads. It must not be denied
//! because of that, nor treat the difference as a clock that was set back.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use clock::{Clock, ManualClock, Time};
use rate_limiter::{Algorithm, Direct, Limit, Memory, OnFull, backend::Request};

/// A clock whose next reading is from an earlier time.
#[derive(Debug, Default)]
struct Late {
    clock: ManualClock,
    behind: AtomicU64,
    readings: AtomicU64,
}

impl Clock for Late {
    fn now(&self) -> Time {
        self.readings.fetch_add(1, Ordering::Relaxed);
        Time::from_nanos(self.clock.now().as_nanos() - self.behind.swap(0, Ordering::Relaxed))
    }
}

impl Late {
    fn new() -> Arc<Self> {
        let late = Self::default();
        late.clock.set(Time::ZERO + Duration::from_secs(1_000_000));
        Arc::new(late)
    }

    fn hold_up(&self, behind: Duration) {
        self.behind
            .store(u64::try_from(behind.as_nanos()).unwrap(), Ordering::Relaxed);
    }

    /// Returns how often `ask` reads the clock, and its result.
    fn readings<T>(&self, ask: impl FnOnce() -> T) -> (u64, T) {
        let before = self.readings.load(Ordering::Relaxed);
        let response = ask();
        (self.readings.load(Ordering::Relaxed) - before, response)
    }
}

type Keyed = Memory<u64, Limit, Arc<Late>>;
type Way = Box<dyn Fn(u32) -> bool>;

fn keyed(clock: &Arc<Late>) -> Keyed {
    Memory::builder()
        .clock(Arc::clone(clock))
        .max_keys(1_000)
        .build()
        .unwrap()
}

fn limit(algorithm: Algorithm, quota: &str) -> Limit {
    Limit::new(algorithm, quota.parse().unwrap()).unwrap()
}

/// The limits whose state is kept in one word without a lock, each with its burst and the time for its
/// refill. All others read the clock under a lock; see the crate `loom_tests`.
fn limits() -> Vec<(Limit, u32, Duration)> {
    let packed = Algorithm::ALL
        .into_iter()
        .filter(|algorithm| *algorithm != Algorithm::SlidingWindowLog);
    let mut limits = packed
        .map(|algorithm| (limit(algorithm, "4/s"), 4, Duration::from_secs(1)))
        .collect::<Vec<_>>();

    // Several tokens per microsecond.
    limits.push((
        limit(Algorithm::TokenBucket, "3000/ms"),
        3_000,
        Duration::from_millis(1),
    ));

    limits
}

/// Every way to request tokens.
fn ways(limit: &Limit, clock: &Arc<Late>) -> Vec<(&'static str, Way)> {
    let all_taken = |ask: fn(u32) -> Request| -> Way {
        let store = keyed(clock);
        let limit = limit.clone();
        let clock = Arc::clone(clock);

        Box::new(move |cost| {
            let response = store.try_decide(&1, &limit, ask(cost)).unwrap();
            assert_eq!(
                response.at,
                clock.clock.now().as_micros(),
                "the time that was used"
            );
            response.taken == cost
        })
    };

    let acquired = keyed(clock);
    let allowed = keyed(clock);
    let acquired_limit = limit.clone();
    let allowed_limit = limit.clone();
    let direct = || Direct::with_clock(limit.clone(), Arc::clone(clock));
    let acquired_direct = direct();
    let allowed_direct = direct();

    // Without keys, these limits use a lock.
    let is_locked =
        |algorithm: Algorithm| algorithm == Algorithm::LeakyBucketQueue || algorithm.is_windowed();

    let is_locked = limit.parts().any(|part| is_locked(part.algorithm()));
    let mut ways: Vec<(&'static str, Way)> = vec![
        ("ask", all_taken(Request::Take)),
        ("ask up to", all_taken(Request::TakeUpTo)),
        (
            "acquire",
            Box::new(move |cost| {
                acquired
                    .try_acquire(&1, &acquired_limit, cost)
                    .unwrap()
                    .is_allowed()
            }),
        ),
        (
            "allow",
            Box::new(move |cost| match cost {
                1 => allowed.try_allow(&1, &allowed_limit).unwrap(),
                cost => allowed
                    .try_acquire(&1, &allowed_limit, cost)
                    .unwrap()
                    .is_allowed(),
            }),
        ),
    ];

    if !is_locked {
        ways.push((
            "direct acquire",
            Box::new(move |cost| acquired_direct.try_acquire(cost).unwrap().is_allowed()),
        ));

        ways.push((
            "direct allow",
            Box::new(move |cost| match cost {
                1 => allowed_direct.try_allow(),
                cost => allowed_direct.try_acquire(cost).unwrap().is_allowed(),
            }),
        ));
    }

    ways
}

#[test]
fn what_others_did_meanwhile_neither_denies_nor_grants() {
    for (limit, burst, span) in limits() {
        for behind in [span * 3 / 2, 3 * span, 1_000 * span] {
            let clock = Late::new();
            for (name, take) in ways(&limit, &clock) {
                let case = format!("{name}, {behind:?} behind, {limit:?}");
                assert!(take(1), "{case}");
                clock.hold_up(behind);
                assert!(take(1), "{case}: only one was taken");
                clock.hold_up(Duration::ZERO);
                assert!(take(burst - 2) && !take(1), "{case}: two were taken");
                clock.hold_up(behind);
                assert!(!take(1), "{case}: all were taken");
                clock.hold_up(Duration::ZERO);
                assert!(!take(1), "{case}: still");
            }
        }
    }
}

#[test]
fn a_peek_and_a_refund_read_the_clock_again_too() {
    for (limit, burst, span) in limits() {
        for behind in [span * 3 / 2, 3 * span, 1_000 * span] {
            let clock = Late::new();
            let store = keyed(&clock);
            assert!(store.try_acquire(&1, &limit, burst - 1).unwrap().is_allowed());

            let now = clock.clock.now().as_micros();
            clock.hold_up(behind);
            let response = store.try_decide(&1, &limit, Request::Peek(1)).unwrap();
            assert!(
                response.decision.is_allowed() && response.at == now,
                "{limit:?}, {behind:?} behind"
            );
            assert!(store.try_allow::<bool>(&1, &limit).unwrap());
            clock.hold_up(behind);
            store.try_refund(&1, &limit, 1, now).unwrap();
            clock.hold_up(Duration::ZERO);

            let granted = (0..3).filter(|_| store.try_allow(&1, &limit).unwrap()).count();
            assert_eq!(granted, 1, "{limit:?}, {behind:?} behind");
        }
    }
}

#[test]
fn what_new_keys_share_is_not_ahead_of_them() {
    for algorithm in Algorithm::ALL {
        let limit = limit(algorithm, "4/ms");
        let clock = Late::new();
        let builder = Memory::builder()
            .clock(Arc::clone(&clock))
            .max_keys(1)
            .on_full(OnFull::SharedBucket);
        let store: Keyed = builder.build().unwrap();

        assert!(store.try_acquire(&1, &limit, 4).unwrap().is_allowed());
        assert!(store.try_allow::<bool>(&2, &limit).unwrap());
        clock.hold_up(Duration::from_micros(1_500));
        assert!(store.try_allow::<bool>(&3, &limit).unwrap(), "{algorithm}");
        clock.hold_up(Duration::ZERO);
        assert!(
            store.try_acquire(&4, &limit, 2).unwrap().is_allowed(),
            "{algorithm}"
        );
        assert!(!store.try_allow::<bool>(&5, &limit).unwrap(), "{algorithm}");
    }
}

#[test]
fn the_clock_is_read_once_unless_the_state_is_ahead() {
    for (limit, burst, span) in limits() {
        let clock = Late::new();
        for (name, take) in ways(&limit, &clock) {
            let case = format!("{name}, {limit:?}");
            for (cost, allowed) in [(burst - 1, true), (1, true), (1, false), (1, false)] {
                assert_eq!(clock.readings(|| take(cost)), (1, allowed), "{case}");
            }

            clock.hold_up(3 * span);
            assert_eq!(clock.readings(|| take(1)), (2, false), "{case}");

            // The clock was really set back.
            let now = clock.clock.now();
            clock.clock.set(Time::from_nanos(
                now.as_nanos() - u64::try_from(span.as_nanos()).unwrap() / 2,
            ));
            assert!((1..=2).contains(&clock.readings(|| take(1)).0), "{case}");
            clock.clock.set(now);
        }
    }
}

/// A clock that suspends its next reader, and runs `meanwhile`.
#[derive(Default)]
struct Suspending {
    clock: ManualClock,
    /// Whether the pause comes before the reading, instead of after it.
    pauses_first: bool,
    meanwhile: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

backends::impl_debug!(Suspending { clock });

impl Clock for Suspending {
    fn now(&self) -> Time {
        let reading = self.clock.now();
        let meanwhile = self.meanwhile.lock().unwrap().take();
        if let Some(meanwhile) = meanwhile {
            meanwhile();
        }
        if self.pauses_first {
            self.clock.now()
        } else {
            reading
        }
    }
}

/// A bucket of ten tokens fills in a second. One request is suspended for up to a little longer than that, and
/// another is granted meanwhile. The first one has to succeed, unless the other has emptied the bucket.
fn assert_a_suspended_request_gets_what_is_left<L: Send + Sync + 'static>(
    open: impl Fn(&Arc<Suspending>) -> L,
    take: fn(&L) -> bool,
) {
    for pause in (100..1_200).step_by(25).map(Duration::from_millis) {
        for taken_meanwhile in [1, 9, 10] {
            let clock = Arc::new(Suspending::default());
            let limiter = Arc::new(open(&clock));
            assert!(take(&limiter));

            let (time, other) = (clock.clock.clone(), Arc::clone(&limiter));
            *clock.meanwhile.lock().unwrap() = Some(Box::new(move || {
                time.advance(pause);
                assert!((0..taken_meanwhile).all(|_| take(&other)));
            }));

            let granted = (0..20).take_while(|_| take(&limiter)).count();
            assert_eq!(granted, 10 - taken_meanwhile, "suspended for {pause:?}");
        }
    }
}

fn ten_per_second() -> Limit {
    limit(Algorithm::TokenBucket, "10/s")
}

#[test]
fn a_suspended_request_for_a_key_gets_what_is_left() {
    let open = |clock: &Arc<Suspending>| -> Memory<u64, Limit, _> {
        let builder = Memory::builder().clock(Arc::clone(clock));
        builder.max_keys(1).build().unwrap()
    };

    assert_a_suspended_request_gets_what_is_left(open, |store| {
        store.try_allow(&1, &ten_per_second()).unwrap()
    });
    assert_a_suspended_request_gets_what_is_left(open, |store| {
        store.try_acquire(&1, &ten_per_second(), 1).unwrap().is_allowed()
    });
}

#[test]
fn a_suspended_request_without_a_key_gets_what_is_left() {
    let open = |clock: &Arc<Suspending>| Direct::with_clock(ten_per_second(), Arc::clone(clock));

    assert_a_suspended_request_gets_what_is_left(open, Direct::try_allow);
    assert_a_suspended_request_gets_what_is_left(open, |direct| direct.try_acquire(1).unwrap().is_allowed());
}

/// A peek is suspended for a second, in which another thread takes each token as soon as it is refilled.
#[test]
fn a_suspended_peek_counts_no_tokens_that_others_have_taken() {
    let clock = Arc::new(Suspending {
        pauses_first: true,
        ..Suspending::default()
    });
    let drain_meanwhile = |take: Box<dyn Fn() -> bool + Send>| {
        while take() {}
        let time = clock.clock.clone();
        *clock.meanwhile.lock().unwrap() = Some(Box::new(move || {
            for _ in 0..10 {
                time.advance(Duration::from_millis(100));
                assert!(take());
            }
        }));
    };

    let direct = Arc::new(Direct::with_clock(ten_per_second(), Arc::clone(&clock)));
    let other = Arc::clone(&direct);
    drain_meanwhile(Box::new(move || other.try_allow()));
    let without_key = direct.peek(2).unwrap();

    let builder = Memory::builder().clock(Arc::clone(&clock)).max_keys(1);
    let store: Arc<Memory<u64, Limit, _>> = Arc::new(builder.build().unwrap());
    let other = Arc::clone(&store);
    drain_meanwhile(Box::new(move || other.try_allow(&1, &ten_per_second()).unwrap()));
    let with_key = store.try_decide(&1, &ten_per_second(), Request::Peek(2)).unwrap();

    assert_eq!(
        (without_key.is_allowed(), with_key.decision.is_allowed()),
        (false, false)
    );
}
