//! Reserved tokens are returned unless they are used.

use std::assert_matches;

use backends::{Error, HandlerError, RetryClass};
use std::{io, time::Duration};

use clock::ManualClock;
use rate_limiter::{Algorithm, ErrorKind, Limit, Memory, RateLimiter, Refusal, Store, backend::Request};

fn limiter(algorithm: Algorithm) -> RateLimiter<Memory<String, Limit, ManualClock>> {
    let store = Memory::builder().clock(ManualClock::new()).build().unwrap();
    RateLimiter::new(store, Limit::new(algorithm, "1000/h".parse().unwrap()).unwrap())
}

fn left(limiter: &RateLimiter<Memory<String, Limit, ManualClock>>) -> u32 {
    limiter
        .store()
        .try_decide("k", limiter.limit(), Request::TakeUpTo(u32::MAX))
        .unwrap()
        .taken
}

#[test]
fn ten_thousand_random_cancels_leave_the_balance_exact() {
    for algorithm in Algorithm::ALL {
        let limiter = limiter(algorithm);
        let mut random = 1_u64;
        let mut used = 0;

        let mut held = Vec::new();
        for _ in 0..10_000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let cost = 1 + (random >> 33) as u32 % 100;
            match limiter.try_reserve("k", cost) {
                Ok(reservation) => held.push(reservation),
                Err(Refusal::Denied(_)) => {}
                Err(other) => panic!("{other}"),
            }

            if held.len() > 5 {
                let reservation = held.swap_remove((random >> 50) as usize % held.len());
                // One reservation in 1,000 uses a token.
                if (random >> 20).is_multiple_of(1_000) && used < 900 {
                    used += 1;
                    reservation.commit_part(1);
                }
            }
        }

        drop(held);
        assert_eq!(left(&limiter), 1_000 - used, "{algorithm}");
    }
}

#[test]
fn what_is_committed_stays_taken() {
    let limiter = limiter(Algorithm::TokenBucket);
    let reservation = limiter.try_reserve("k", 300).unwrap();
    assert_eq!(reservation.cost(), 300);
    reservation.commit();
    limiter.try_reserve("k", 200).unwrap().commit_part(200);
    drop(limiter.try_reserve("k", 500).unwrap());
    assert_eq!(left(&limiter), 500);
}

/// For a reservation of 300: the tokens that are spent twice, the total that is committed, and the charge.
const SPENDING: [(u32, Option<u32>, u32); 8] = [
    (0, None, 0),
    (50, None, 100),
    (50, Some(0), 100),
    (50, Some(120), 120),
    (0, Some(700), 700),
    (0, Some(5_000), 1_000),
    (200, None, 400),
    (u32::MAX, None, 1_000),
];

#[test]
fn spent_tokens_are_not_refunded() {
    for (spent, committed, charged) in SPENDING {
        let limiter = limiter(Algorithm::FixedWindow);
        let mut reservation = limiter.try_reserve("k", 300).unwrap();
        reservation.spend(spent);
        reservation.spend(spent);
        assert_eq!(reservation.cost(), 300);

        match committed {
            Some(used) => reservation.commit_part(used),
            None => drop(reservation),
        }
        assert_eq!(left(&limiter), 1_000 - charged);
    }
}

#[cfg(feature = "tokio")]
#[tokio::test]
async fn spent_tokens_are_not_refunded_to_a_store() {
    for (spent, committed, charged) in SPENDING {
        let limiter = RateLimiter::keyed_with_clock("1000/month", ManualClock::new());
        let limiter = limiter.unwrap().into_shared();
        let mut reservation = limiter.reserve("k", 300).await.unwrap();
        reservation.spend(spent);
        reservation.spend(spent);
        assert_eq!(reservation.cost(), 300);

        match committed {
            Some(used) => reservation.commit_part(used).await.unwrap(),
            None => drop(reservation),
        }

        // A drop refunds in a task.
        tokio::task::yield_now().await;
        assert_eq!(
            limiter.remaining("k").await.unwrap().tokens,
            u64::from(1_000 - charged)
        );
    }
}

#[test]
fn a_refusal_says_why() {
    let limiter = limiter(Algorithm::TokenBucket);
    assert_matches!(limiter.try_reserve("k", 1_001), Err(Refusal::NeverFits(1_000)));

    let _held = limiter.try_reserve("k", 1_000).unwrap();
    assert_matches!(limiter.try_reserve("k", 1), Err(Refusal::Denied(_)));

    let failed = limiter.try_reserve("k", 0).unwrap_err();
    assert_matches!(failed, Refusal::Failed(error) if error.kind() == ErrorKind::Invalid);
}

#[test]
fn each_quota_pays_what_it_has_above_the_reservation() {
    let limiter = RateLimiter::keyed_with_clock("100/h and 1000/month", ManualClock::new()).unwrap();
    limiter.try_reserve("k", 10).unwrap().commit_part(250);
    assert_eq!(limiter.try_remaining("k").unwrap().by_part, [0, 750]);
}

#[test]
fn a_refusal_keeps_its_class_in_a_handler() {
    let limiter = RateLimiter::keyed_with_clock("1/min", ManualClock::new()).unwrap();
    limiter.try_reserve("k", 1).unwrap().commit();
    let delay = Duration::from_secs(60);

    let denial = limiter.try_reserve("k", 1).unwrap_err();
    assert_matches!(denial, Refusal::Denied(denied) if denied.retry_after() == delay);
    assert_eq!(Error::from(denial.clone()).retry_after(), Some(delay));
    let outage = Error::new(ErrorKind::Unavailable, "redis", "acquire", "it is down");

    for (refusal, class) in [
        (denial, RetryClass::Limited(delay)),
        (limiter.try_reserve("k", 2).unwrap_err(), RetryClass::Permanent),
        (limiter.try_reserve("k", 0).unwrap_err(), RetryClass::Refused),
        (Refusal::Failed(outage), RetryClass::Transient),
    ] {
        let converted = Error::from(refusal.clone());
        assert_eq!(
            (converted.class(), converted.retry()),
            (class, refusal.retry()),
            "{refusal}"
        );

        // `io::Error` skips the error that it wraps, as `#[error(transparent)]` does.
        for error in [
            HandlerError::from(refusal.clone()),
            io::Error::other(refusal.clone()).into(),
        ] {
            assert_eq!(error.to_string(), refusal.to_string());
            assert_eq!(error.class(), class, "{refusal}");
            assert_eq!(Error::from(error).class(), class, "{refusal}");
        }
    }
}

#[test]
fn a_closed_store_swallows_a_refund() {
    let store = Memory::<Vec<u8>>::default();
    let limiter = RateLimiter::new(store, Limit::token_bucket("1/s".parse().unwrap()).unwrap());
    let reservation = limiter.try_reserve(b"k".as_slice(), 1).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(Store::close(limiter.store())).unwrap();

    // The refund that a drop makes is an error by now, which the drop must not turn into a panic.
    let refund = limiter.store().try_refund(b"k".as_slice(), limiter.limit(), 1, 0);
    assert_eq!(refund.unwrap_err().kind(), ErrorKind::Closed);
    drop(reservation);

    let refused = limiter.try_reserve(b"k".as_slice(), 1).unwrap_err();
    assert_matches!(refused, Refusal::Failed(error) if error.kind() == ErrorKind::Closed);
}

#[test]
fn several_keys_are_reserved_or_none() {
    let limiter = limiter(Algorithm::TokenBucket);
    let held = limiter.try_reserve_each([("a", 600), ("k", 600)]).unwrap();
    let refused = limiter.try_reserve_each([("b", 1_000), ("a", 300), ("k", 500)]);
    assert_matches!(refused, Err(Refusal::Denied(_)));
    held.into_iter().for_each(rate_limiter::Reservation::commit);

    for (key, expected) in [("a", 400), ("b", 1_000), ("k", 400)] {
        let response = limiter
            .store()
            .try_decide(key, limiter.limit(), Request::TakeUpTo(u32::MAX))
            .unwrap();
        assert_eq!(response.taken, expected, "{key}");
    }
}
