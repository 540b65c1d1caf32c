//! Prints when each algorithm lets the requests of the same burst go ahead, as CSV. `scripts/figures.d/plots` draws it.
//!
//! Run it with `cargo run -p rate_limiter --example burst`.
#![expect(clippy::print_stdout, reason = "an example")]

use std::{error::Error, time::Duration};

use rate_limiter::{Clock, Decision, KeyedLimiter, ManualClock};

const ALGORITHMS: [&str; 5] = [
    "token-bucket",
    "leaky-bucket-queue",
    "fixed-window",
    "sliding-window-counter",
    "sliding-window-log",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("series,seconds");
    for algorithm in ALGORITHMS {
        let clock = ManualClock::new();
        let limiter: KeyedLimiter<String, _> =
            KeyedLimiter::keyed_with_clock(&format!("10/s {algorithm}"), clock.clone())?;

        // 40 requests a second, which begin shortly before the end of a window.
        clock.advance(Duration::from_millis(750));
        for _ in 0..90 {
            let now = Duration::from_nanos(clock.now().as_nanos());
            if algorithm == ALGORITHMS[0] {
                println!("requests,{}", now.as_secs_f64());
            }

            if let Decision::Allowed { delay, .. } = limiter.try_acquire("ann", 1)? {
                println!("{algorithm},{}", (now + delay).as_secs_f64());
            }
            clock.advance(Duration::from_millis(25));
        }
    }

    Ok(())
}
