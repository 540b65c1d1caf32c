//! The results of the rules in Rust, and the expected stored values.

#![expect(clippy::unwrap_used, reason = "a test fails by a panic")]

use std::{collections::VecDeque, time::Duration};

use rate_limiter::{
    __private::{
        CounterState, FixedWindow, LeakyBucketQueue, LogState, SlidingWindowCounter, SlidingWindowLog,
        TokenBucket, WindowState, script::Operation,
    },
    Algorithm, Decision, Limit, Part,
    backend::{BucketState, LimitState, Request, Response, Rule},
};

/// The value of a key.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Stored {
    One(State),
    All(Vec<Option<State>>),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum State {
    Bucket(BucketState),
    Window(WindowState),
    Counter { end: u64, before: u32, taken: u32 },
    Log(Log),
}

/// The state of a log in two forms: that of the rule, and entry by entry like in a script.
#[derive(Clone, Debug, Default)]
pub(crate) struct Log {
    rule: LogState,
    pub(crate) entries: VecDeque<(u64, u32)>,
}

impl PartialEq for Log {
    fn eq(&self, other: &Self) -> bool {
        self.entries == other.entries
    }
}

impl Log {
    pub(crate) fn read(entries: VecDeque<(u64, u32)>) -> State {
        State::Log(Self {
            rule: LogState::default(),
            entries,
        })
    }

    /// Checks that both forms are equal.
    fn check(&self) {
        let merged = |entries: &mut dyn Iterator<Item = (u64, u32)>| {
            let mut merged: Vec<(u64, u64)> = Vec::new();
            for (at, cost) in entries {
                match merged.last_mut().filter(|last| last.0 == at) {
                    Some(last) => last.1 += u64::from(cost),
                    None => merged.push((at, u64::from(cost))),
                }
            }

            merged
        };

        assert_eq!(
            merged(&mut self.entries.iter().copied()),
            merged(&mut self.rule.entries())
        );
    }
}

/// The rule of a part, and its previous state.
enum Own {
    Bucket(TokenBucket, BucketState),
    Queue(LeakyBucketQueue, BucketState),
    Window(FixedWindow, WindowState),
    Counter(SlidingWindowCounter, CounterState),
    Log(SlidingWindowLog, Log, u64),
}

macro_rules! with_rule {
    ($own:expr, |$rule:ident, $state:ident| $call:expr) => {
        match $own {
            Own::Bucket($rule, $state) => $call,
            Own::Queue($rule, $state) => $call,
            Own::Window($rule, $state) => $call,
            Own::Counter($rule, $state) => $call,
            Own::Log($rule, log, _) => {
                let $state = &mut log.rule;
                $call
            }
        }
    };
}

/// Number of expired entries that a denial skips without deleting them.
const PASSED: usize = 64;

impl Own {
    /// Uses the state of `stored` if it is of the same kind, and returns whether it is.
    fn new(part: &Part, stored: Option<&State>) -> (Self, bool) {
        let quota = part.quota();
        let period = quota.period().as_micros() as u64;

        let own = match (part.algorithm(), stored) {
            (Algorithm::LeakyBucketQueue, Some(State::Bucket(state))) => {
                Self::Queue(LeakyBucketQueue::new(quota).unwrap(), *state)
            }
            (Algorithm::FixedWindow, Some(State::Window(state))) => {
                Self::Window(FixedWindow::new(quota).unwrap(), *state)
            }
            (Algorithm::SlidingWindowCounter, Some(&State::Counter { end, before, taken })) => {
                let state = CounterState {
                    end,
                    before,
                    taken,
                    period_log2: 0,
                };
                Self::Counter(SlidingWindowCounter::new(quota).unwrap(), state)
            }
            (Algorithm::SlidingWindowLog, Some(State::Log(log))) => {
                Self::Log(SlidingWindowLog::new(quota).unwrap(), log.clone(), period)
            }
            (
                Algorithm::TokenBucket | Algorithm::Gcra | Algorithm::LeakyBucket,
                Some(State::Bucket(state)),
            ) => Self::Bucket(TokenBucket::new(quota).unwrap(), *state),
            (algorithm, stored) => {
                let fresh = match algorithm {
                    Algorithm::FixedWindow => State::Window(WindowState::default()),
                    Algorithm::SlidingWindowCounter => State::Counter {
                        end: 0,
                        before: 0,
                        taken: 0,
                    },
                    Algorithm::SlidingWindowLog => State::Log(Log::default()),
                    _ => State::Bucket(BucketState::default()),
                };

                assert!(stored.is_none_or(|stored| {
                    std::mem::discriminant(stored) != std::mem::discriminant(&fresh)
                }));
                return (Self::new(part, Some(&fresh)).0, false);
            }
        };

        (own, true)
    }

    fn state(&self) -> State {
        match self {
            Self::Bucket(_, state) | Self::Queue(_, state) => State::Bucket(*state),
            Self::Window(_, state) => State::Window(*state),
            Self::Counter(_, state) => State::Counter {
                end: state.end,
                before: state.before,
                taken: state.taken,
            },
            Self::Log(_, log, _) => {
                log.check();
                State::Log(log.clone())
            }
        }
    }

    fn available(&mut self, now: u64) -> u64 {
        with_rule!(self, |rule, state| rule.available(state, now))
    }

    fn peek(&mut self, now: u64, cost: u32) -> Decision {
        with_rule!(self, |rule, state| rule.peek(state, now, cost))
    }

    fn take(&mut self, now: u64, cost: u32) {
        self.repair(now);
        let decision = with_rule!(self, |rule, state| rule.take(state, now, cost));
        assert!(decision.is_allowed());

        if let Self::Log(_, log, period) = self {
            log.entries.retain(|(at, _)| at + *period > now);
            let at = log.entries.back().map_or(now, |last| last.0.max(now));

            let mut left = cost;
            while left > 0 {
                let part = left.min(1 << 16);
                log.entries.push_back((at, part));
                left -= part;
            }
        }
    }

    /// Applies the changes of a denial, and returns whether there are any. A state from before the clock was
    /// set back is corrected, and a long log deletes entries that it would otherwise skip again.
    fn deny(&mut self, now: u64, cost: u32) -> bool {
        let old = match self {
            Self::Log(_, log, period) => {
                let set_back = log.entries.back().is_some_and(|last| last.0 > now + *period);
                let old = log
                    .entries
                    .iter()
                    .take_while(|(at, _)| at + *period <= now)
                    .count();
                if set_back { 0 } else { old }
            }
            _ => 0,
        };

        self.repair(now);

        if old >= PASSED {
            let _ = with_rule!(self, |rule, state| rule.take(state, now, cost));
            let Self::Log(_, log, _) = self else {
                unreachable!()
            };
            log.entries.drain(..old);
        }

        old >= PASSED
    }

    fn repair(&mut self, now: u64) {
        with_rule!(self, |rule, state| rule.repair(state, now));
        if let Self::Log(_, log, period) = self
            && log.entries.back().is_some_and(|last| last.0 > now + *period)
        {
            log.entries.iter_mut().for_each(|(at, _)| *at = now.min(*at));
        }
    }

    /// Applies a refund, and returns whether the state still has to be stored.
    fn refund(&mut self, now: u64, taken_at: u64, cost: u32) -> bool {
        with_rule!(self, |rule, state| rule.refund(state, now, taken_at, cost));

        match self {
            Self::Bucket(_, state) | Self::Queue(_, state) => state.whole_at > now,
            Self::Window(..) | Self::Counter(..) => true,
            Self::Log(_, log, period) => {
                let mut due = if taken_at + *period > now { cost } else { 0 };
                for (at, held) in &mut log.entries {
                    let given = if *at < taken_at { 0 } else { due.min(*held) };
                    due -= given;
                    *held -= given;
                }

                let changed = due < cost && taken_at + *period > now;
                log.entries.retain(|(_, held)| *held > 0);
                !changed || log.entries.back().is_some_and(|last| last.0 + *period > now)
            }
        }
    }

    /// How long an allowed take keeps the state, in microseconds.
    fn fresh_in(&self, now: u64) -> u64 {
        match self {
            Self::Bucket(_, state) | Self::Queue(_, state) => state.whole_at - now,
            Self::Window(_, state) => state.end - now,
            Self::Counter(rule, state) => {
                let Decision::Allowed { reset_after, .. } = rule.peek(
                    &CounterState {
                        taken: 0,
                        before: 0,
                        ..*state
                    },
                    now,
                    1,
                ) else {
                    panic!("a window of nothing has room")
                };

                reset_after.as_micros() as u64
            }
            Self::Log(_, log, period) => log.entries.back().map_or(0, |last| last.0 + *period - now),
        }
    }
}

/// A key.
#[derive(Default)]
pub(crate) struct Key {
    pub(crate) stored: Option<Stored>,
    /// How long it was last kept, if known, in microseconds.
    fresh_in: Option<u64>,
    /// The state of the limit as a whole, as long as nothing was deleted that it contains.
    limit: Option<LimitState>,
}

/// The expected reply of a call, and how long the key is kept.
pub(crate) struct Expected {
    pub(crate) response: Option<Response>,
    pub(crate) fresh_in: Option<u64>,
}

impl Key {
    pub(crate) fn new() -> Self {
        Self {
            limit: Some(LimitState::default()),
            ..Self::default()
        }
    }

    pub(crate) fn call(&mut self, limit: &Limit, request: Operation, now: u64) -> Expected {
        let count = limit.parts().len();
        let before: Vec<Option<State>> = match &self.stored {
            Some(Stored::One(state)) if count == 1 => vec![Some(state.clone())],
            Some(Stored::All(states)) if count == states.len() => states.clone(),
            _ => vec![None; count],
        };

        let (mut own, known): (Vec<_>, Vec<_>) = limit
            .parts()
            .zip(&before)
            .map(|(part, state)| Own::new(part, state.as_ref()))
            .unzip();

        let ask = match request {
            Operation::Ask(ask) => ask,
            Operation::Refund { cost, taken_at } => {
                if known.contains(&true) {
                    if known.contains(&false) {
                        // The limit resets states of other algorithms.
                        self.limit = None;
                    } else if let Some(state) = &mut self.limit {
                        limit.refund(state, now, taken_at, cost);
                    }

                    let mut after = before;
                    for ((own, known), after) in own.iter_mut().zip(known).zip(&mut after) {
                        if known {
                            *after = own.refund(now, taken_at, cost).then(|| own.state());
                            if after.is_none() {
                                // After the clock is set back, the limit would still contain it.
                                self.limit = None;
                            }
                        }
                    }

                    self.store(after);
                    if count == 1 || self.stored.is_none() {
                        self.fresh_in = None;
                    }
                }

                return Expected {
                    response: None,
                    fresh_in: self.fresh_in,
                };
            }
        };

        if let Request::Charge(most) = ask
            && let Some(expected) = self.charge(limit, &mut own, most, now)
        {
            return expected;
        }

        let cost = match ask {
            Request::Take(cost) | Request::Peek(cost) => cost,
            Request::TakeUpTo(most) | Request::Charge(most) => {
                let available = own.iter_mut().map(|own| own.available(now)).min().unwrap_or(0);
                if let Some(state) = &self.limit {
                    assert_eq!(limit.available(state, now), available);
                }
                u32::try_from(available).unwrap_or(u32::MAX).clamp(1, most)
            }
        };

        let decisions: Vec<_> = own.iter_mut().map(|own| own.peek(now, cost)).collect();
        let decision = decisions.iter().copied().reduce(strictest).unwrap();
        self.compare(limit, ask, now, cost, decision);

        let mut taken = 0;
        match (ask, decision) {
            (Request::Peek(_), _) | (_, Decision::NeverFits { .. }) => {}
            (_, Decision::Allowed { .. }) => {
                own.iter_mut().for_each(|own| own.take(now, cost));
                taken = cost;
                self.fresh_in = own.iter().map(|own| own.fresh_in(now)).max();
                self.store(own.iter().map(|own| Some(own.state())).collect());
            }
            (_, Decision::Denied { .. }) if known.contains(&true) => {
                let mut after = before.clone();
                let mut forgot = false;
                for (((own, known), after), decision) in
                    own.iter_mut().zip(known).zip(&mut after).zip(decisions)
                {
                    if known {
                        if decision.is_allowed() {
                            own.repair(now);
                        } else if own.deny(now, cost) {
                            self.limit = None;
                            forgot = true;
                        }

                        *after = Some(own.state());
                    }
                }

                if count == 1 && after != before && !forgot {
                    self.fresh_in = Some(own[0].fresh_in(now));
                }
                self.store(after);
            }
            (_, Decision::Denied { .. }) => {}
        }

        Expected {
            response: Some(Response {
                decision: told(decision),
                taken,
                at: now,
            }),
            fresh_in: self.fresh_in,
        }
    }

    /// Lets each part pay what it has. Returns `None` if all are empty, which is a denial like any other.
    fn charge(&mut self, limit: &Limit, own: &mut [Own], most: u32, now: u64) -> Option<Expected> {
        let affordable = |own: &mut Own| {
            let cost = u32::try_from(own.available(now))
                .unwrap_or(u32::MAX)
                .clamp(1, most);
            (own.peek(now, cost), cost)
        };
        let (decisions, costs): (Vec<_>, Vec<_>) = own.iter_mut().map(affordable).unzip();
        decisions.iter().find(|decision| decision.is_allowed())?;

        let decision = decisions.iter().copied().reduce(strictest)?;
        let least = costs.iter().copied().min()?;
        if let Some(state) = &mut self.limit {
            assert_eq!(limit.charge(state, now, most), (decision, least));
        }

        self.fresh_in = None;
        for (index, (own, part)) in own.iter_mut().zip(limit.parts()).enumerate() {
            if decisions[index].is_allowed() {
                own.take(now, costs[index]);
            } else {
                own.deny(now, 1);
                // The limit deletes the expired entries of a log sooner than a script.
                self.limit = None;
            }

            let fresh_in = match own {
                // Without a take, its window may be the previous one.
                Own::Counter(_, state) => state.end + part.quota().period().as_micros() as u64 - now,
                _ => own.fresh_in(now),
            };
            self.fresh_in = self.fresh_in.max(Some(fresh_in));
        }
        self.store(own.iter().map(|own| Some(own.state())).collect());

        Some(Expected {
            response: Some(Response {
                decision: told(decision),
                taken: if decision.is_allowed() { least } else { 0 },
                at: now,
            }),
            fresh_in: self.fresh_in,
        })
    }

    /// Checks that the limit as a whole gives the same result as its parts.
    fn compare(&mut self, limit: &Limit, ask: Request, now: u64, cost: u32, decision: Decision) {
        let Some(state) = &mut self.limit else { return };
        assert_eq!(limit.peek(state, now, cost), decision);

        if let Request::Peek(_) = ask {
            return;
        }

        let before = state.clone();
        assert_eq!(limit.take(state, now, cost), decision);

        if !decision.is_allowed() {
            *state = before;
            if let Decision::Denied { .. } = decision {
                limit.repair(state, now);
            }
        }
    }

    fn store(&mut self, mut states: Vec<Option<State>>) {
        self.stored = match states.len() {
            1 => states.remove(0).map(Stored::One),
            _ if states.iter().all(Option::is_none) => None,
            _ => Some(Stored::All(states)),
        };
    }
}

/// Limits waiting times like a script: to 2^53 microseconds.
fn told(decision: Decision) -> Decision {
    let cut = |wait: Duration| wait.min(Duration::from_micros(1 << 53));
    match decision {
        Decision::Denied { retry_after } => Decision::Denied {
            retry_after: cut(retry_after),
        },
        Decision::Allowed {
            delay,
            remaining,
            reset_after,
        } => Decision::Allowed {
            delay: cut(delay),
            remaining,
            reset_after: cut(reset_after),
        },
        never @ Decision::NeverFits { .. } => never,
    }
}

fn strictest(a: Decision, b: Decision) -> Decision {
    use Decision::{Allowed, Denied, NeverFits};

    match (a, b) {
        (NeverFits { burst: a }, NeverFits { burst: b }) => NeverFits { burst: a.min(b) },
        (NeverFits { .. }, _) => a,
        (_, NeverFits { .. }) => b,
        (Denied { retry_after: a }, Denied { retry_after: b }) => Denied {
            retry_after: a.max(b),
        },
        (Denied { .. }, _) => a,
        (_, Denied { .. }) => b,
        (
            Allowed {
                delay,
                remaining,
                reset_after,
            },
            Allowed {
                delay: delay_b,
                remaining: remaining_b,
                reset_after: reset_b,
            },
        ) => Allowed {
            delay: delay.max(delay_b),
            remaining: remaining.min(remaining_b),
            reset_after: reset_after.max(reset_b),
        },
    }
}
