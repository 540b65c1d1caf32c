//! The two sliding windows of one key. The log remembers each request, and is exact. The counter estimates
//! the same number from two fixed windows. Times are in seconds.
//!
//! Run it with `cargo run -p rate_limiter --example textbook_sliding_window`.
#![expect(clippy::print_stdout, reason = "an example")]

use std::collections::VecDeque;

/// `times` has the allowed requests of the last period, oldest first.
pub(crate) fn allow_by_log(times: &mut VecDeque<f64>, limit: u32, period: f64, now: f64) -> bool {
    times.retain(|time| *time > now - period);

    if times.len() == limit as usize {
        return false;
    }
    times.push_back(now);
    true
}

/// The allowed requests of the last two fixed windows.
#[derive(Default)]
pub(crate) struct Counts {
    window: u64,
    current: u32,
    previous: u32,
}

pub(crate) fn allow_by_counter(counts: &mut Counts, limit: u32, period: f64, now: f64) -> bool {
    let window = (now / period) as u64;
    if window != counts.window {
        let previous = if window == counts.window + 1 {
            counts.current
        } else {
            0
        };
        *counts = Counts {
            window,
            current: 0,
            previous,
        };
    }

    // The last period still covers part of the previous window. Assume that its requests were evenly spread.
    let covered = 1.0 - (now / period).fract();
    let from_previous = f64::from(counts.previous) * covered;

    if from_previous + f64::from(counts.current + 1) > f64::from(limit) {
        return false;
    }
    counts.current += 1;
    true
}

fn main() {
    let mut times = VecDeque::new();
    let mut counts = Counts::default();
    for now in [59.0, 59.0, 60.0, 90.0, 119.0] {
        let by_log = allow_by_log(&mut times, 2, 60.0, now);
        let by_counter = allow_by_counter(&mut counts, 2, 60.0, now);
        println!("at {now} s, allowed by the log: {by_log}; by the counter: {by_counter}");
    }
}
