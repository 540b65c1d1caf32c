//! Generates histories of steady traffic that meets one lasting disruption.
//!
//! Such a history is a series of *ticks*. Each submits some items, waits, and observes the service. The disruption
//! begins after a few ticks. The last `CALM_TICKS` have none, so that the service has to recover while traffic
//! goes on.
//!
//! The disruptions are one failing key, 1,200 failing keys, a handler that always fails, an outage, a full
//! server, a restore and a deployment.

use std::time::Duration;

use super::history::{Call, Fault, History, Item, Operation, Outcome, Profile, Time, Work};
use crate::SplitMix64;

/// The text that an adapter gives to the error of a failed call.
pub const HANDLER_FAILURE: &str = "the target is down";

const CALM_TICKS: u64 = 20;
/// The keys from 1 to this number never fail on their own.
const HEALTHY_KEYS: u64 = 64;
/// How many items of one such key fail once, among the latest [`RECENT_ITEMS`]. A key's items wait for each other, so
/// the pauses before more retries would add up to more than the time that a service has to catch up.
const MAX_FAILURES_PER_KEY: usize = 3;
/// More items than pile up during a disruption.
const RECENT_ITEMS: usize = 500;
/// The key of [`Disruption::FailingKey`].
const FAILING_KEY: u64 = 0;
/// The keys of [`Disruption::FailingKeys`]. They are more than a fixed table or a batch is likely to hold.
const FAILING_KEYS: std::ops::Range<u64> = 1_000..2_200;
/// For how many ticks an old release meets items that only the new one knows.
const RELEASE_TICKS: u64 = 2;
/// The keys of [`Disruption::Backlog`].
const BACKLOG_KEYS: std::ops::Range<u64> = 3_000..3_800;

/// Something that lasts until an operator steps in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disruption {
    /// Every call for one key fails. Few items have that key.
    FailingKey,
    /// Every call for 1,200 keys fails. Each has one item.
    FailingKeys,
    /// Every call fails.
    FailingHandler,
    /// The server is down.
    Outage,
    /// The server replies, but refuses [writes](super::Process::write) that need room.
    FullServer,
    /// The server goes back to a backup, while the service runs and has work in progress. The service has to
    /// go on with new items, or report the loss. In the end, the operator restarts it.
    Restore,
    /// Calls fail until a [new release](super::Process::is_new_release) takes over, with another definition of
    /// the work. The old one is killed in the middle of its work.
    Release,
    /// Every call asks to be repeated 10 s later. That is no failure.
    Postponement,
    /// 800 items arrive at once, and each of their calls takes a quarter of a tick. None fails.
    Backlog,
}

/// The shape of a history of steady traffic.
#[derive(Clone, Copy, Debug)]
pub struct Steady {
    /// What goes wrong.
    pub disruption: Disruption,
    /// The time between two submissions.
    pub tick: Duration,
    /// The number of submissions; at least 40.
    pub ticks: u64,
    /// The number of items in each.
    pub items_per_tick: u64,
}

/// Declares a test for each [`Disruption`] that every service can meet, or for those listed after a colon. Each
/// calls `$run`: a `fn(Disruption) -> Result<(), Failed>`.
#[macro_export]
macro_rules! steady_tests {
    ($run:ident) => {
        mod $run {
            $crate::steady_tests! {
                $run:
                with_a_failing_key FailingKey,
                with_many_failing_keys FailingKeys,
                with_a_failing_handler FailingHandler,
                through_an_outage Outage,
                on_a_full_server FullServer,
                after_a_restore Restore,
                after_a_release Release
            }
        }
    };
    ($run:ident: $($test:ident $disruption:ident),+) => {
        $(
            #[test]
            fn $test() -> Result<(), $crate::Failed> {
                super::$run($crate::operations::Disruption::$disruption)
            }
        )+
    };
}

impl Disruption {
    /// Whether the disruption concerns only some keys, so that all others have to go on.
    pub(super) fn is_of_keys(self) -> bool {
        matches!(self, Self::FailingKey | Self::FailingKeys)
    }

    /// Whether it is a disruption of the server, which a health check may report while work moves.
    pub(super) fn is_of_server(self) -> bool {
        matches!(self, Self::Outage | Self::FullServer | Self::Restore)
    }

    /// Whether it makes the calls of an item with this key fail.
    pub(super) fn fails(self, key: Option<u64>) -> bool {
        match self {
            Self::FailingKey => key == Some(FAILING_KEY),
            Self::FailingKeys => key.is_some_and(|key| FAILING_KEYS.contains(&key)),
            Self::FailingHandler | Self::Release => true,
            Self::Outage | Self::FullServer | Self::Restore | Self::Postponement | Self::Backlog => false,
        }
    }

    /// The words by which a failed health check names it.
    pub(super) fn cause(self) -> &'static str {
        match self {
            Self::Outage => super::RequestError::Unavailable.as_str(),
            Self::FullServer => super::RequestError::Full.as_str(),
            Self::Restore => "lost",
            _ => HANDLER_FAILURE,
        }
    }
}

impl Steady {
    /// Sixty ticks of eight items.
    #[must_use]
    pub fn new(disruption: Disruption, tick: Duration) -> Self {
        Self {
            disruption,
            tick,
            ticks: 60,
            items_per_tick: 8,
        }
    }

    /// Thirty days with four items an hour, and a key that fails for all but the last day.
    #[must_use]
    pub fn month() -> Self {
        Self {
            ticks: 30 * 24,
            items_per_tick: 4,
            ..Self::new(Disruption::FailingKey, Duration::from_hours(1))
        }
    }

    /// Adds the operations and items of a seed to an empty history.
    pub(super) fn generate(self, seed: u64, profile: &Profile, history: &mut History) {
        let mut generator = Generator {
            random: SplitMix64(seed),
            steady: self,
            profile,
            history,
        };

        let begin = 5 + generator.random.below(5);
        let end = match self.disruption {
            Disruption::Release => begin + RELEASE_TICKS,
            _ => self.ticks - CALM_TICKS,
        };
        // No process starts without its server. Other disruptions meet a crash in every second history.
        let may_crash =
            seed % 2 == 1 && !matches!(self.disruption, Disruption::Outage | Disruption::FullServer);
        let crash = may_crash.then(|| begin + generator.random.below(end - begin));

        generator.push(Operation::Start);
        for tick in 0..self.ticks {
            if tick == begin - 3 && self.disruption == Disruption::Restore {
                generator.add_backlog();
                generator.push(Operation::BackUp);
            }
            if tick == begin {
                generator.begin_disruption();
            }
            if tick == end {
                generator.end_disruption();
            }
            if Some(tick) == crash {
                generator.push(Operation::Kill(0));
                generator.push(Operation::Start);
            }

            generator.add_traffic(tick >= begin && (tick - begin).is_multiple_of(10));
            generator.push(Operation::Wait(self.tick));

            // In real time, an observation waits until the service has settled.
            if profile.time == Time::Paused || tick + 1 == end || tick + 1 == self.ticks {
                generator.push(Operation::Observe);
            }
        }
    }
}

struct Generator<'a> {
    random: SplitMix64,
    steady: Steady,
    profile: &'a Profile,
    history: &'a mut History,
}

impl Generator<'_> {
    fn begin_disruption(&mut self) {
        let disruption = self.steady.disruption;
        match disruption {
            Disruption::Outage | Disruption::FullServer => self.add_work_in_progress(),
            Disruption::Restore => self.add_backlog(),
            _ => {}
        }

        self.push(Operation::Begin(disruption));
        match disruption {
            Disruption::Outage => self.push(Operation::Inject(Fault::Restart)),
            Disruption::FailingKeys => self.add_append(FAILING_KEYS.map(|key| (key, Vec::new())).collect()),
            Disruption::Backlog => {
                let call = Call {
                    work: Work::Sleep(self.steady.tick / 4),
                    ..Call::DONE
                };
                self.add_append(BACKLOG_KEYS.map(|key| (key, vec![call; 2])).collect());
            }
            _ => {}
        }
    }

    fn end_disruption(&mut self) {
        let disruption = self.steady.disruption;
        match disruption {
            Disruption::Outage => self.push(Operation::Heal(Fault::Restart)),
            Disruption::Release => self.add_work_in_progress(),
            _ => {}
        }

        let needs_restart = matches!(disruption, Disruption::Restore | Disruption::Release);
        if needs_restart {
            self.push(Operation::Kill(0));
        }
        self.push(Operation::End(disruption));
        if needs_restart {
            self.push(Operation::Start);
        }
    }

    /// Submits items whose first calls are slow and fail, and waits until some of these calls have begun.
    fn add_work_in_progress(&mut self) {
        let work = Work::Sleep(self.profile.max_latency);
        let outcome = if self.profile.refusals {
            Outcome::Refused
        } else {
            Outcome::Failed
        };

        self.add_append((1..=4).map(|key| (key, vec![Call { work, outcome }])).collect());
        self.push(Operation::Wait(self.profile.max_latency / 4));
    }

    /// Submits two items for each of some keys. The second still waits for the first at the next operation.
    fn add_backlog(&mut self) {
        let failure = |work| Call {
            work,
            outcome: Outcome::Failed,
        };
        let script = vec![
            failure(Work::None),
            failure(Work::Sleep(self.profile.max_latency)),
        ];

        let items = (1..=4).flat_map(|key| [(key, script.clone()), (key, Vec::new())]);
        self.add_append(items.collect());
    }

    /// Submits the items of a tick. One in sixteen fails once.
    fn add_traffic(&mut self, has_failing_key: bool) {
        let mut items = Vec::new();
        if has_failing_key {
            items.push((FAILING_KEY, Vec::new()));
        }

        for _ in 0..self.steady.items_per_tick {
            let fails_once = self.profile.failures && self.random.below(16) == 0;
            let key = 1 + self.random.below(HEALTHY_KEYS);
            let outcome = if fails_once && self.recent_failures(key) < MAX_FAILURES_PER_KEY {
                Outcome::Failed
            } else {
                Outcome::Done
            };
            let call = Call {
                work: Work::None,
                outcome,
            };
            items.push((key, vec![call]));
        }

        self.add_append(items);
    }

    /// How many of the latest items of `key` fail at their first call.
    fn recent_failures(&self, key: u64) -> usize {
        let fails = |script: &[Call]| script.first().is_some_and(|call| call.outcome == Outcome::Failed);
        let items = self.history.items.iter().zip(&self.history.scripts);
        let recent = items.rev().take(RECENT_ITEMS);
        recent
            .filter(|(item, script)| item.key == Some(key) && fails(script))
            .count()
    }

    /// Submits an item for each key and script.
    fn add_append(&mut self, items: Vec<(u64, Vec<Call>)>) {
        let first = self.history.items.len();
        for (key, script) in items {
            let id = self.history.items.len();
            self.history.items.push(Item { id, key: Some(key) });
            self.history.scripts.push(script);
        }

        self.push(Operation::Append(first..self.history.items.len()));
    }

    fn push(&mut self, operation: Operation) {
        self.history.operations.push(operation);
    }
}
