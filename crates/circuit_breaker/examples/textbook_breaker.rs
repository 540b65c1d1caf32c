//! A circuit breaker that opens after a number of failures in a row. Times are in seconds.
//!
//! Run it with `cargo run -p circuit_breaker --example textbook_breaker`.
#![expect(clippy::print_stdout, reason = "an example")]

#[derive(Clone, Copy, Debug)]
pub(crate) enum State {
    Closed { failures: u32 },
    Open { until: u64 },
    HalfOpen,
}

pub(crate) struct Breaker {
    pub(crate) max_failures: u32,
    pub(crate) open_for: u64,
    pub(crate) state: State,
    /// Counts how often the circuit has opened, become half-open or closed.
    pub(crate) epoch: u64,
}

impl Breaker {
    /// Returns the current epoch if a call may be made. Pass it to `record` with the result of the call.
    pub(crate) fn allow(&mut self, now: u64) -> Option<u64> {
        match self.state {
            State::Closed { .. } => Some(self.epoch),
            State::Open { until } if now >= until => {
                // This call is the probe. Others fail until its result is known.
                self.enter(State::HalfOpen);
                Some(self.epoch)
            }
            State::Open { .. } | State::HalfOpen => None,
        }
    }

    pub(crate) fn record(&mut self, epoch: u64, is_success: bool, now: u64) {
        // A call that began before the circuit last changed says nothing about the service now.
        if epoch != self.epoch {
            return;
        }

        match &mut self.state {
            State::Closed { failures } if is_success => *failures = 0,
            State::Closed { failures } if *failures + 1 < self.max_failures => *failures += 1,
            State::HalfOpen if is_success => self.enter(State::Closed { failures: 0 }),
            _ => self.enter(State::Open {
                until: now + self.open_for,
            }),
        }
    }

    fn enter(&mut self, state: State) {
        self.state = state;
        self.epoch += 1;
    }
}

fn main() {
    let mut breaker = Breaker {
        max_failures: 2,
        open_for: 30,
        state: State::Closed { failures: 0 },
        epoch: 0,
    };

    // The service is down for the first minute.
    for now in (0..100).step_by(10) {
        if let Some(epoch) = breaker.allow(now) {
            breaker.record(epoch, now >= 60, now);
            println!("at {now} s, called; then {:?}", breaker.state);
        } else {
            println!("at {now} s, rejected");
        }
    }
}
