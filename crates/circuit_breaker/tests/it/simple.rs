//! The basic behaviour of a circuit breaker.

use std::{assert_matches, time::Duration};

use circuit_breaker::{CallError, Cause, CircuitBreaker, Outcome, State};

use crate::{SECOND, build, end};

#[test]
fn opens_after_failures_in_a_row_and_closes_after_a_probe() {
    let (breaker, clock) = build(
        CircuitBreaker::builder()
            .consecutive_failures(5)
            .open_for(30 * SECOND),
    );

    let refused = || Err::<u32, _>("refused");
    for _ in 0..4 {
        assert_eq!(breaker.call(refused), Err(CallError::Failed("refused")));
    }

    assert_eq!(
        breaker.call(|| Ok::<_, &str>(1)),
        Ok(1),
        "a success begins the row anew"
    );

    for _ in 0..5 {
        assert_eq!(breaker.state(), State::Closed);
        assert_eq!(breaker.call(refused), Err(CallError::Failed("refused")));
    }

    assert_eq!(breaker.state(), State::Open);

    clock.advance(10 * SECOND);
    let error = breaker
        .call(|| -> Result<(), ()> { panic!("an open circuit makes no call") })
        .unwrap_err();
    assert_eq!(error.rejection().unwrap().retry_after, 20 * SECOND);

    clock.advance(20 * SECOND);
    let probe = breaker.try_acquire().unwrap();
    assert!(probe.is_probe() && breaker.state() == State::HalfOpen);

    assert_eq!(
        breaker.try_acquire().unwrap_err().state,
        State::HalfOpen,
        "one probe at a time"
    );

    probe.success();
    assert_eq!(breaker.state(), State::Closed);
    assert_eq!(end(&breaker, 100, Outcome::Success), 100);

    let causes: Vec<_> = breaker.events(0).iter().map(|event| event.cause).collect();
    assert_eq!(
        causes,
        [
            Cause::ConsecutiveFailures(5),
            Cause::IntervalOver,
            Cause::ProbesPassed
        ]
    );

    let stats = breaker.stats();
    assert_eq!(
        (stats.successes, stats.failures, stats.rejected, stats.opened),
        (102, 9, 2, 1)
    );
}

#[test]
fn a_probe_that_fails_opens_it_again() {
    let (breaker, clock) = build(CircuitBreaker::builder().consecutive_failures(1).open_for(SECOND));
    end(&breaker, 1, Outcome::Failure);

    for _ in 0..3 {
        assert_eq!(end(&breaker, 10, Outcome::Success), 0);
        clock.advance(SECOND);
        assert_eq!(end(&breaker, 10, Outcome::Failure), 1);
    }

    clock.advance(SECOND);
    assert_eq!(end(&breaker, 10, Outcome::Success), 10);
}

#[test]
fn a_call_after_the_reported_wait_gets_through() {
    let (breaker, clock) = build(CircuitBreaker::builder().consecutive_failures(1).probes(2));
    end(&breaker, 1, Outcome::Failure);

    for _ in 0..20 {
        let Err(rejection) = breaker.try_acquire() else {
            panic!("an open circuit lets a call through")
        };

        clock.advance(rejection.retry_after);
        let _hangs = (breaker.try_acquire().unwrap(), breaker.try_acquire().unwrap());
        clock.advance(breaker.try_acquire().unwrap_err().retry_after);
        breaker.try_acquire().unwrap().failure();
    }
}

#[test]
fn extreme_settings_neither_panic_nor_mean_zero() {
    let breaker = CircuitBreaker::new(0, Duration::MAX);
    let _ = breaker.call(|| Err::<(), _>(()));
    let rejection = breaker.try_acquire().unwrap_err();
    assert!(
        rejection.retry_after > Duration::from_secs(1 << 30),
        "{rejection}"
    );

    let breaker = CircuitBreaker::new(u32::MAX, Duration::ZERO);
    for _ in 0..100 {
        assert_eq!(breaker.call(|| Err::<(), _>(1)), Err(CallError::Failed(1)));
    }

    let most = CircuitBreaker::builder()
        .slow_calls(Duration::MAX, 100)
        .over_time(Duration::MAX)
        .open_at_most(Duration::MAX)
        .jitter_percent(100)
        .probe_lease(Duration::MAX)
        .ramp_up(Duration::MAX)
        .consecutive_failures(1);

    let (breaker, clock) = build(most);
    for _ in 0..80 {
        end(&breaker, 1, Outcome::Failure);
        clock.advance(Duration::from_secs(1 << 33));
    }

    assert!(breaker.counts().calls <= 1);
}

#[test]
fn the_shortest_window_of_time_is_ten_microseconds() {
    for window in [Duration::from_nanos(1), Duration::from_micros(10)] {
        let builder = CircuitBreaker::builder().failure_percent(100).min_calls(2);
        let (breaker, clock) = build(builder.over_time(window));

        end(&breaker, 1, Outcome::Failure);
        clock.advance(Duration::from_micros(10));
        end(&breaker, 1, Outcome::Failure);
        assert_eq!(breaker.state(), State::Closed, "the first has left the window");

        clock.advance(Duration::from_micros(9));
        end(&breaker, 1, Outcome::Failure);
        assert_eq!(breaker.state(), State::Open);
    }
}

#[test]
fn what_makes_no_sense_is_refused_with_a_reason() {
    let new = CircuitBreaker::builder;
    for (builder, why) in [
        (new().consecutive_failures(0), "at least 1"),
        (new().failure_percent(0), "1 to 100"),
        (new().failure_percent(101), "1 to 100"),
        (new().slow_calls(SECOND, 0), "1 to 100"),
        (new().over_calls(0), "from 1 to"),
        (new().over_calls(1_000_001), "window of time"),
        (new().over_calls(u64::MAX), "window of time"),
        (new().over_time(Duration::ZERO), "duration of a window"),
        (new().over_calls(10).min_calls(11), "fewer calls"),
        (new().min_calls(0), "at least 1"),
        (new().probes(0), "at least 1"),
        (new().open_for(Duration::ZERO), "zero"),
        (new().probe_lease(Duration::ZERO), "zero"),
        (new().open_at_most(SECOND), "shorter than the first"),
        (new().jitter_percent(101), "100 percent"),
    ] {
        let error = builder.build().unwrap_err().to_string();
        assert!(error.contains(why) && !error.contains('\n'), "{error}: {why}");
    }
}

#[tokio::test]
async fn an_asynchronous_call_is_not_begun_while_it_is_open() {
    let breaker = CircuitBreaker::new(1, 30 * SECOND);
    let failed = breaker.call_async(async || Err::<(), _>("reset")).await;
    assert_eq!(failed, Err(CallError::Failed("reset")));

    let rejected = breaker
        .call_async(|| -> std::future::Ready<Result<(), ()>> { panic!("begun") })
        .await;
    assert_matches!(rejected, Err(CallError::Open(_)));

    // In a separate task, as in services.
    let shared = breaker.clone();
    let task = tokio::spawn(async move { shared.call_async(async || Ok::<_, ()>(1)).await.is_err() });
    assert!(task.await.unwrap());
}

#[test]
fn callers_say_what_counts() {
    let (breaker, _) = build(CircuitBreaker::builder().consecutive_failures(2));
    // A mistake of the caller says nothing about the service.
    let classify = |result: &Result<(), u16>| match result {
        Err(400..500) => Outcome::Ignored,
        other => Outcome::of(other),
    };

    for status in [503, 404, 404, 404] {
        assert_eq!(
            breaker.call_with(classify, || Err(status)),
            Err(CallError::Failed(status))
        );
    }

    assert_eq!(breaker.state(), State::Closed);
    let _ = breaker.call_with(classify, || Err(500));

    assert_eq!(
        breaker.state(),
        State::Open,
        "what says nothing does not end a row"
    );

    assert_eq!(breaker.stats().ignored, 3);
}

#[cfg(feature = "tokio")]
#[tokio::test(start_paused = true)]
async fn a_circuit_on_the_clock_of_tokio_follows_paused_time() {
    let builder = CircuitBreaker::builder().consecutive_failures(1);
    let breaker = builder.build_with(circuit_breaker::TokioClock::new()).unwrap();
    breaker.call(|| Err::<(), _>("down")).unwrap_err();

    let interval = breaker.try_acquire().unwrap_err().retry_after;
    tokio::time::advance(interval / 2).await;
    assert!(breaker.try_acquire().is_err());

    tokio::time::advance(interval).await;
    assert_eq!(breaker.call(|| Ok::<_, ()>(42)), Ok(42));
}
