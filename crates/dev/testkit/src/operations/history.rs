//! Generates histories from seeds.
//!
//! A *history* is the plan of one test run. Its operations submit items, start, stop and kill processes of
//! the service, wait, and begin and end faults of the server. The service passes each item to a handler. An
//! item's *script* says what each of these calls does: some failures, and then a success.

use std::{ops::Range, time::Duration};

use super::steady::{Disruption, Steady};
use crate::SplitMix64;

/// The number of operations that are drawn for a history.
const OPERATIONS: u64 = 24;
/// The number of keys. Few keys make items wait for each other.
const KEYS: u64 = 5;
/// The number of items in a backlog whose handlers only compute.
const BACKLOG: usize = 100;
/// The duration of [`Work::Long`].
pub(super) const LONG_CALL: Duration = Duration::from_mins(1);

/// The clock on which histories run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Time {
    /// The paused clock of a single-threaded runtime, for storage in memory. Waiting costs nothing.
    Paused,
    /// The clock of the machine, for disks, servers and threads.
    Real,
}

/// A fault of the server that stores the items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The server executes requests, and its replies are lost.
    LostReplies,
    /// The server crashes, and starts again on its data.
    Restart,
    /// The server crashes, and a standby takes its place.
    Failover,
}

/// What a history may contain.
#[derive(Clone, Debug)]
pub struct Profile {
    /// The clock.
    pub time: Time,
    /// The maximum number of processes at a time.
    pub max_processes: usize,
    /// Whether items are submitted through a process, so that one has to run.
    pub appends_need_process: bool,
    /// The maximum duration of a slow call; zero for none.
    pub max_latency: Duration,
    /// Whether calls may return [`Outcome::Failed`].
    pub failures: bool,
    /// Whether calls may return [`Outcome::Refused`] and [`Outcome::Deferred`].
    pub refusals: bool,
    /// Whether calls may hang until they are dropped.
    pub hangs: bool,
    /// Whether calls may take a minute. The service has to allow them that time, except in an orderly stop,
    /// which may drop them.
    pub long_calls: bool,
    /// How long a computing call blocks its thread; zero for none.
    pub compute_time: Duration,
    /// The faults of the server. On the paused clock, every third history has them. In real time all have,
    /// since they need a private server.
    pub faults: Vec<Fault>,
    /// Steady traffic through one process, instead of random operations.
    pub steady: Option<Steady>,
}

/// A unit of work: a record, a message, an event, a saga.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Item {
    /// Its number, from 0 in the order of submission.
    pub id: usize,
    /// Items of one key are ordered.
    pub key: Option<u64>,
}

/// The result of a call of the handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The item is handled.
    Done,
    /// The attempt has failed.
    Failed,
    /// The item has failed for good.
    Refused,
    /// The item is to be delivered again after this time, without using an attempt.
    Deferred(Duration),
}

/// The operations on a service, and the behaviour of its handler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    seed: u64,
    pub(super) time: Time,
    pub(super) operations: Vec<Operation>,
    pub(super) items: Vec<Item>,
    /// For each item, what its calls do. Further calls succeed at once.
    pub(super) scripts: Vec<Vec<Call>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    /// Submits the items with these ids.
    Append(Range<usize>),
    Start,
    /// Stops the process at this index among those that run.
    Stop(usize),
    Kill(usize),
    Wait(Duration),
    Inject(Fault),
    Heal(Fault),
    Begin(Disruption),
    End(Disruption),
    BackUp,
    /// Checks progress, bounds and health.
    Observe,
}

/// One call of the handler: how it spends its time, and what it then returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Call {
    pub(super) work: Work,
    pub(super) outcome: Outcome,
}

/// How a call spends its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    None,
    Sleep(Duration),
    /// Takes this long without yielding to the runtime.
    Compute(Duration),
    /// Takes longer than an orderly stop waits.
    Long,
    Hang,
}

impl Profile {
    /// Up to three processes with slow and failing calls, on a server without faults.
    #[must_use]
    pub fn new(time: Time) -> Self {
        Self {
            time,
            max_processes: 3,
            appends_need_process: false,
            max_latency: time.typical_pause() / 2,
            failures: true,
            refusals: false,
            hangs: false,
            long_calls: false,
            compute_time: Duration::ZERO,
            faults: Vec::new(),
            steady: None,
        }
    }
}

impl Time {
    /// The typical time between two operations.
    fn typical_pause(self) -> Duration {
        match self {
            Self::Paused => Duration::from_secs(1),
            Self::Real => Duration::from_millis(100),
        }
    }
}

impl History {
    /// The history of a seed. In every third history, processes only stop cleanly; the others also kill them.
    #[must_use]
    pub fn generate(seed: u64, profile: &Profile) -> Self {
        let mut history = Self {
            seed,
            time: profile.time,
            operations: Vec::new(),
            items: Vec::new(),
            scripts: Vec::new(),
        };

        if let Some(steady) = profile.steady {
            steady.generate(seed, profile, &mut history);
            return history;
        }

        let has_kills = seed % 3 != 1;
        let mut generator = Generator {
            random: SplitMix64(seed),
            profile,
            history,
            has_kills,
            running_processes: 0,
        };

        let has_faults = seed.is_multiple_of(3) || profile.time == Time::Real;
        let faults = if has_faults { &profile.faults[..] } else { &[] };
        // Each fault happens once, after a random step.
        let mut faults_by_step = Vec::new();
        for fault in faults {
            faults_by_step.push((generator.random.below(OPERATIONS), *fault));
        }

        generator.add_start();

        for step in 0..OPERATIONS {
            generator.add_operation();
            for &(fault_step, fault) in &faults_by_step {
                if fault_step == step {
                    generator.add_outage(fault);
                }
            }
        }

        // The history ends with a running process, which can handle the remaining items.
        if generator.running_processes == 0 {
            generator.add_start();
        }
        generator.history
    }

    /// Random numbers for the settings of the service, which depend only on the seed.
    #[must_use]
    pub fn random(&self) -> SplitMix64 {
        // The inverted seed gives other numbers than those that generated the history.
        SplitMix64(!self.seed)
    }

    /// The clock on which it runs.
    #[must_use]
    pub fn time(&self) -> Time {
        self.time
    }

    /// The seed that it was generated from.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// The disruption of a history of steady traffic.
    #[must_use]
    pub fn disruption(&self) -> Option<Disruption> {
        self.operations.iter().find_map(|operation| match operation {
            Operation::Begin(disruption) => Some(*disruption),
            _ => None,
        })
    }

    /// Whether it has [long calls](Profile::long_calls).
    #[must_use]
    pub fn has_long_calls(&self) -> bool {
        self.scripts.iter().flatten().any(|call| call.work == Work::Long)
    }

    /// Whether the server has faults.
    #[must_use]
    pub fn has_faults(&self) -> bool {
        self.operations
            .iter()
            .any(|operation| matches!(operation, Operation::Inject(_)))
    }
}

impl Call {
    pub(super) const DONE: Self = Self {
        work: Work::None,
        outcome: Outcome::Done,
    };
}

/// Adds random operations to a history.
struct Generator<'a> {
    random: SplitMix64,
    profile: &'a Profile,
    history: History,
    has_kills: bool,
    /// The number of processes that run after the operations so far.
    running_processes: usize,
}

impl Generator<'_> {
    /// Adds a random operation. The ranges are percentages.
    fn add_operation(&mut self) {
        match self.random.below(100) {
            0..30 => self.add_small_append(),
            30 => self.add_backlog(),
            31..46 => self.add_start(),
            46..54 => self.add_end(Operation::Stop),
            54..62 => {
                // A deployment.
                self.add_end(Operation::Stop);
                self.add_start();
            }
            62..72 if self.has_kills => self.add_end(Operation::Kill),
            _ => self.add_wait(),
        }
    }

    /// Adds a fault, one to four operations during it, and its end. Processes neither start nor stop cleanly
    /// without their server, so they only work and crash meanwhile.
    fn add_outage(&mut self, fault: Fault) {
        if self.running_processes == 0 {
            self.add_start();
        }

        self.add_small_append();

        // The fault begins right after an append, while those items may still be in progress.
        self.push(Operation::Inject(fault));

        // Of eight draws, three append, one kills, and the rest wait.
        for _ in 0..=self.random.below(4) {
            match self.random.below(8) {
                0..3 if self.running_processes > 0 => self.add_small_append(),
                3 if self.has_kills => self.add_end(Operation::Kill),
                _ => {
                    // Some outages outlast a lease, the time for which a silent process keeps its work.
                    let time = self.random_duration(self.profile.time.typical_pause() * 12);
                    self.push(Operation::Wait(time));
                }
            }
        }

        self.push(Operation::Heal(fault));
    }

    /// Starts a process, unless the maximum number is running.
    fn add_start(&mut self) {
        if self.running_processes < self.profile.max_processes {
            self.running_processes += 1;
            self.push(Operation::Start);
        }
    }

    /// Ends a random process, if one runs. `operation` is `Operation::Stop` or `Operation::Kill`.
    fn add_end(&mut self, operation: fn(usize) -> Operation) {
        if self.running_processes > 0 {
            let index = self.random.below(self.running_processes as u64) as usize;
            self.running_processes -= 1;
            self.push(operation(index));
        }
    }

    /// Short waits end in the middle of calls and requests, and long ones in the pauses between attempts.
    fn add_wait(&mut self) {
        let typical_pause = self.profile.time.typical_pause();
        let max = self
            .random
            .of(&[typical_pause / 100, typical_pause, typical_pause * 4]);
        let time = self.random_duration(max);
        self.push(Operation::Wait(time));
    }

    fn add_small_append(&mut self) {
        let count = 1 + self.random.below(8);
        let scripts = (0..count).map(|_| self.random_script()).collect();
        self.add_append(scripts);
    }

    /// Submits many items at once, whose calls succeed without ever waiting.
    fn add_backlog(&mut self) {
        let call = Call {
            work: self.computation(),
            outcome: Outcome::Done,
        };
        self.add_append(vec![vec![call]; BACKLOG]);
    }

    fn add_append(&mut self, scripts: Vec<Vec<Call>>) {
        if self.profile.appends_need_process && self.running_processes == 0 {
            self.add_start();
        }

        let first = self.history.items.len();
        let ids = first..first + scripts.len();
        for id in ids.clone() {
            // The extra value stands for an item without a key.
            let drawn = self.random.below(KEYS + 1);
            let key = (drawn < KEYS).then_some(drawn);
            self.history.items.push(Item { id, key });
        }

        self.history.scripts.extend(scripts);
        self.push(Operation::Append(ids));
    }

    /// The calls of one item: up to five that fail, and then one that succeeds. Six items in ten have no
    /// failure.
    fn random_script(&mut self) -> Vec<Call> {
        let failures = if self.profile.failures {
            self.random.of(&[0, 0, 0, 0, 0, 0, 1, 1, 2, 5])
        } else {
            0
        };

        let mut script: Vec<_> = (0..failures).map(|_| self.random_failure()).collect();

        if self.profile.long_calls && self.random.below(4) == 0 {
            // The work starts anew after each stop.
            let call = Call {
                work: Work::Long,
                ..Call::DONE
            };
            script.extend([call; OPERATIONS as usize]);
        }

        script.push(Call {
            work: self.random_work(),
            outcome: Outcome::Done,
        });
        script
    }

    /// A call that does not succeed. A kind of failure that the profile excludes becomes a plain `Failed`.
    fn random_failure(&mut self) -> Call {
        let outcome = match self.random.below(10) {
            0 if self.profile.hangs => {
                return Call {
                    work: Work::Hang,
                    outcome: Outcome::Failed,
                };
            }
            1 if self.profile.refusals => Outcome::Refused,
            2 | 3 if self.profile.refusals => {
                Outcome::Deferred(self.random_duration(self.profile.time.typical_pause() * 4))
            }
            _ => Outcome::Failed,
        };

        Call {
            work: self.random_work(),
            outcome,
        }
    }

    /// Of six calls, two sleep and one computes, as far as the profile allows. The others return at once.
    fn random_work(&mut self) -> Work {
        match self.random.below(6) {
            0 | 1 if !self.profile.max_latency.is_zero() => {
                Work::Sleep(self.random_duration(self.profile.max_latency))
            }
            2 => self.computation(),
            _ => Work::None,
        }
    }

    fn computation(&self) -> Work {
        let time = self.profile.compute_time;
        if time.is_zero() {
            Work::None
        } else {
            Work::Compute(time)
        }
    }

    /// Whole milliseconds up to `max`.
    fn random_duration(&mut self, max: Duration) -> Duration {
        Duration::from_millis(self.random.below(max.as_millis() as u64 + 1))
    }

    fn push(&mut self, operation: Operation) {
        self.history.operations.push(operation);
    }
}
