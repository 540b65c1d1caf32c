//! Compares a circuit with a model that stores every call and searches all of them each time, on random
//! histories.
//!
//! `BREAKER_HISTORIES=1000000 cargo test --release -p circuit_breaker --test it model` runs a million.

use std::{env, thread, time::Duration};

use circuit_breaker::{CircuitBreaker, Mode, Outcome, OwnedPermit, State};
use clock::{Clock, ManualClock};
use testkit::SplitMix64;

const STEPS: u64 = 60;

/// The settings of a history. Times are in microseconds, and 0 disables a rule.
#[derive(Clone, Debug)]
struct Plan {
    consecutive: u32,
    failure_percent: u32,
    slow_percent: u32,
    slow_after: u64,
    /// A number of calls, or microseconds.
    window: u64,
    is_time: bool,
    min_calls: u64,
    open: u64,
    max_open: u64,
    probes: u32,
    lease: u64,
}

impl Plan {
    fn random(random: &mut SplitMix64) -> Self {
        let is_time = random.below(2) == 0;
        let window = if is_time {
            10 * (1 + random.below(40)) + 10
        } else {
            1 + random.below(12)
        };

        let open = 1 + random.below(100);
        Self {
            consecutive: random.of(&[0, 1, 2, 3, 5]),
            failure_percent: random.of(&[0, 1, 30, 50, 80, 100]),
            slow_percent: random.of(&[0, 0, 20, 50, 100]),
            slow_after: random.below(30),
            window,
            is_time,
            min_calls: 1 + random.below(if is_time { 8 } else { window }),
            open,
            max_open: open * (1 + random.below(6)),
            probes: 1 + random.below(3) as u32,
            lease: 1 + random.below(100),
        }
    }

    fn build(&self, clock: ManualClock) -> CircuitBreaker<ManualClock> {
        let micros = Duration::from_micros;
        let mut builder = CircuitBreaker::builder()
            .min_calls(self.min_calls)
            .open_for(micros(self.open))
            .open_at_most(micros(self.max_open))
            .probes(self.probes)
            .probe_lease(micros(self.lease));

        builder = if self.is_time {
            builder.over_time(micros(self.window))
        } else {
            builder.over_calls(self.window)
        };

        if self.consecutive > 0 {
            builder = builder.consecutive_failures(self.consecutive);
        }

        if self.failure_percent > 0 {
            builder = builder.failure_percent(self.failure_percent);
        }

        if self.slow_percent > 0 {
            builder = builder.slow_calls(micros(self.slow_after), self.slow_percent);
        }
        builder.build_with(clock).unwrap()
    }
}

#[derive(Clone, Copy, Debug)]
struct Call {
    at: u64,
    failed: bool,
    slow: bool,
}

/// A model of the documented behaviour.
#[derive(Debug)]
struct Model {
    plan: Plan,
    mode: Mode,
    state: State,
    /// Number of changes.
    round: u32,
    until: u64,
    closed_at: u64,
    /// The last open interval, if there was no lasting recovery since.
    interval: Option<u64>,
    under_way: u32,
    passed: u32,
    /// The calls since it closed.
    calls: Vec<Call>,
}

/// A call that the model has admitted.
#[derive(Clone, Copy, Debug)]
struct Leave {
    round: u32,
    began: u64,
    is_probe: bool,
    is_counted: bool,
}

impl Model {
    fn change(&mut self, state: State) {
        self.state = state;
        self.round += 1;
        self.calls.clear();
    }

    fn open(&mut self, now: u64) {
        let has_recovered =
            self.state == State::Closed && self.interval.is_some_and(|last| now - self.closed_at >= last);

        let interval = match self.interval {
            Some(last) if !has_recovered => (last * 2).min(self.plan.max_open),
            _ => self.plan.open,
        };

        self.interval = Some(interval);
        self.until = now + interval;
        self.change(State::Open);
    }

    /// Admits a call, or returns how long to wait.
    fn begin(&mut self, now: u64) -> Result<Leave, u64> {
        let leave = |round, is_probe, is_counted| {
            Ok(Leave {
                round,
                began: now,
                is_probe,
                is_counted,
            })
        };

        match self.mode {
            Mode::ForcedOpen => return Err(self.plan.open),
            Mode::Disabled => return leave(self.round, false, false),
            Mode::MetricsOnly => return leave(self.round, false, true),
            _ => {}
        }

        if self.state == State::Closed {
            return leave(self.round, false, true);
        }

        let is_full = self.state == State::Open || self.under_way + self.passed == self.plan.probes;
        if is_full && now < self.until {
            return Err(self.until - now);
        }

        if is_full {
            if self.state == State::Open {
                self.passed = 0;
            }
            self.under_way = 0;
            self.change(State::HalfOpen);
        }

        self.under_way += 1;
        self.until = now + self.plan.lease;
        leave(self.round, true, true)
    }

    fn end(&mut self, leave: Leave, outcome: Outcome, now: u64) {
        if !leave.is_counted || leave.round != self.round {
            return;
        }

        let slow = self.plan.slow_percent > 0 && now - leave.began > self.plan.slow_after;
        let failed = outcome == Outcome::Failure;

        if leave.is_probe {
            self.under_way -= 1;

            if outcome == Outcome::Ignored {
            } else if failed || slow {
                self.open(now);
            } else {
                self.passed += 1;
                if self.passed == self.plan.probes {
                    self.closed_at = now;
                    self.change(State::Closed);
                }
            }
        } else if outcome != Outcome::Ignored {
            self.calls.push(Call {
                at: now,
                failed,
                slow,
            });

            if (failed || slow) && self.is_too_much(failed, now) && self.mode == Mode::Automatic {
                self.open(now);
            }
        }
    }

    fn is_too_much(&self, failed: bool, now: u64) -> bool {
        let plan = &self.plan;
        let in_a_row = self.calls.iter().rev().take_while(|call| call.failed).count() as u32;
        let rules = [plan.consecutive, plan.failure_percent, plan.slow_percent];

        // Without a rule, the default is 5 failures in a row.
        let consecutive = if rules == [0; 3] { 5 } else { plan.consecutive };
        let (calls, failures, slow) = self.counts(now);
        let is_over = |count, percent: u32| percent > 0 && count * 100 >= calls * u64::from(percent);
        failed && consecutive > 0 && in_a_row >= consecutive
            || calls >= plan.min_calls
                && (is_over(failures, plan.failure_percent) || is_over(slow, plan.slow_percent))
    }

    fn counts(&self, now: u64) -> (u64, u64, u64) {
        let bucket = self.plan.window.div_ceil(10);
        let is_inside = |(index, call): &(usize, &Call)| {
            if self.plan.is_time {
                call.at / bucket + 10 > now / bucket
            } else {
                (self.calls.len() - index) as u64 <= self.plan.window
            }
        };

        let inside: Vec<_> = self
            .calls
            .iter()
            .enumerate()
            .filter(is_inside)
            .map(|(_, call)| call)
            .collect();

        let count = |is: fn(&Call) -> bool| inside.iter().filter(|call| is(call)).count() as u64;
        (
            count(|_| true),
            count(|call| call.failed),
            count(|call| call.slow),
        )
    }

    fn set(&mut self, mode: Option<Mode>, now: u64) {
        if mode == Some(self.mode) {
            return;
        }

        self.mode = mode.unwrap_or(self.mode);
        self.interval = None;
        self.closed_at = now;
        self.change(State::Closed);
    }

    fn state(&self, now: u64) -> State {
        match self.mode {
            Mode::Automatic if self.state == State::Open && now >= self.until => State::HalfOpen,
            Mode::Automatic => self.state,
            Mode::ForcedOpen => State::Open,
            _ => State::Closed,
        }
    }
}

/// Runs one history, and returns the first difference.
fn history(seed: u64) -> Result<(), String> {
    let random = &mut SplitMix64(seed);
    let plan = Plan::random(random);
    let clock = ManualClock::new();
    let breaker = plan.build(clock.clone());

    let mut model = Model {
        plan,
        mode: Mode::Automatic,
        state: State::Closed,
        round: 0,
        until: 0,
        closed_at: 0,
        interval: None,
        under_way: 0,
        passed: 0,
        calls: Vec::new(),
    };

    let mut under_way: Vec<(OwnedPermit<ManualClock>, Leave)> = Vec::new();
    // The dependencies fail with different frequencies.
    let health = random.below(100);

    for step in 0..STEPS {
        let now = clock.now().as_micros();
        let action = random.below(100);
        match action {
            0..=39 => match (breaker.try_acquire_owned(), model.begin(now)) {
                (Ok(permit), Ok(leave)) if permit.is_probe() == leave.is_probe => {
                    under_way.push((permit, leave));
                }
                (Err(rejection), Err(remaining))
                    if rejection.retry_after == Duration::from_micros(remaining) => {}
                (got, expected) => {
                    return Err(format!(
                        "step {step} at {now}: {got:?}, expected {expected:?}: {model:#?}"
                    ));
                }
            },
            40..=79 if !under_way.is_empty() => {
                let (permit, leave) = under_way.swap_remove(random.below(under_way.len() as u64) as usize);
                let outcome = match random.below(100) {
                    0..=4 => Outcome::Ignored,
                    luck if luck < health => Outcome::Success,
                    _ => Outcome::Failure,
                };

                if outcome == Outcome::Failure && action == 79 {
                    drop(permit);
                } else {
                    permit.record(outcome);
                }

                model.end(leave, outcome, now);
            }
            98 => {
                let modes = [
                    Mode::Automatic,
                    Mode::Automatic,
                    Mode::ForcedOpen,
                    Mode::Disabled,
                    Mode::MetricsOnly,
                ];

                let mode = random.of(&modes);
                breaker.set_mode(mode);
                model.set(Some(mode), now);
            }
            99 => {
                breaker.reset();
                model.set(None, now);
            }
            _ => clock.advance(Duration::from_micros(random.of(&[0, 1, 7, 20, 45, 100]))),
        }

        let now = clock.now().as_micros();
        let counts = breaker.counts();
        let got = (breaker.state(), (counts.calls, counts.failures, counts.slow));

        let expected = (model.state(now), model.counts(now));
        if got != expected {
            return Err(format!(
                "step {step} at {now}, action {action}: {got:?}, expected {expected:?}: {model:#?}"
            ));
        }
    }

    Ok(())
}

#[test]
fn random_histories_agree_with_the_model() {
    let histories = env::var("BREAKER_HISTORIES").map_or(4_000, |count| count.parse().unwrap());
    let threads = thread::available_parallelism().map_or(1, usize::from) as u64;

    thread::scope(|scope| {
        for thread in 0..threads {
            scope.spawn(move || {
                for seed in (thread..histories).step_by(threads as usize) {
                    if let Err(difference) = history(seed) {
                        panic!("history {seed}: {difference}");
                    }
                }
            });
        }
    });
}
