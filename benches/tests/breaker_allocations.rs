//! Checks that neither a call through a circuit nor a rejection allocates memory.

#![expect(clippy::unwrap_used, reason = "a test panics when something is wrong")]

use std::{hint::black_box, time::Duration};

use allocation_counter::measure;
use circuit_breaker::{CircuitBreaker, Outcome};

#[test]
fn nothing_is_allocated() {
    let second = Duration::from_secs(1);
    for rule in [
        CircuitBreaker::builder(),
        CircuitBreaker::builder().failure_percent(50).over_time(second),
        CircuitBreaker::builder().slow_calls(second, 50),
    ] {
        let breaker = rule.consecutive_failures(5).build().unwrap();
        let call = |outcome| {
            let info = measure(|| {
                for _ in 0..10_000 {
                    let _ = black_box(breaker.try_acquire().map(|permit| permit.record(outcome)));
                }
            });
            info.count_total
        };
        assert_eq!(call(Outcome::Success), 0);
        assert!(call(Outcome::Failure) > 0, "failures are remembered");
        assert_eq!(call(Outcome::Success), 0, "while it is open");
    }
}
