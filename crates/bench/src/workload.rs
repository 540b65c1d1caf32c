//! What a load test implements, and what it tells the runner about each operation.

use std::{error, future::Future, hash::Hash, time::Duration};

use clock::Time;
use serde::{Deserialize, Serialize};

use crate::{Check, Completion, Durability, Label, Measurement, Rng, Unit};

/// The error with which a workload ends the run. It is printed with its causes, and the exit code is 1.
pub type BoxError = Box<dyn error::Error + Send + Sync>;

/// A workload that the runner drives: it calls [`op`](Workload::op) from several workers, and times each
/// call.
///
/// A run prepares the [`worker`](Self::worker)s, and runs the warm-up and its [`drain`](Self::drain) if it
/// has one. It then calls [`begin_measurement`](Self::begin_measurement), runs the measured operations, and
/// ends with [`drain`](Self::drain), [`completed`](Self::completed) and [`verify`](Self::verify).
///
/// # Your own figures
///
/// | to | use |
/// |---|---|
/// | count requests rather than batches, everywhere but in `--rate` | [`unit`](Self::unit) |
/// | give scripts numbers and results with stable ids | [`measures`](Self::measures), [`checks`](Self::checks), [`Label`] |
/// | print one screen that leads with your own results | `Highlight`, `Report::short_text`, `Output::write` |
/// | time something that outlasts an operation, such as a delivery | `Transit`, `Stage`, `Report::stages`, and [`due`](Self::due) in an open loop |
///
/// # Memory
///
/// The runner stores nothing per operation, so its memory is constant: 7.1 MiB after 100M operations
/// (`scripts/figures.d/bars runner`). Latencies go into HDR histograms with three significant digits.
pub trait Workload: Send + Sync + 'static {
    /// The private state of a worker, such as a connection or a buffer.
    type Worker: Send;
    /// The input of an operation. It depends only on the seed and the index of the operation, so the
    /// operations are the same for any number of workers.
    type Input: Hash + Send + Sync;
    /// The raw result of an operation.
    type Output: Send;

    /// The possible outcomes, at most 256. An [`Outcome`] refers to a class by its index in this list.
    fn classes(&self) -> &'static [Class];

    /// What the user counts, and how many of them an operation has.
    fn unit(&self) -> Unit {
        Unit::OPERATIONS
    }

    /// The completed units that one operation stands for, on average. A report multiplies `--rate` by this.
    fn units_per_operation(&self) -> f64 {
        self.unit().batch() as f64
    }

    /// The faults that the user has asked for, if they make operations fail. Without any, a run fails if more
    /// than 1 % of its operations do.
    fn injected_faults(&self) -> Option<String> {
        None
    }

    /// The texts that the progress and the report show in place of the names of classes.
    fn class_labels(&self) -> Vec<Label> {
        Vec::new()
    }

    /// Prepares worker `id`.
    fn worker(&self, id: usize) -> impl Future<Output = Result<Self::Worker, BoxError>> + Send;

    /// Creates the input of operation `index`; not timed in a closed loop.
    fn input(&self, index: u64, rng: &mut Rng) -> Self::Input;

    /// In an open loop, receives the due time of the worker's next operation, for measurements that extend
    /// beyond the end of the operation.
    fn due(&self, _worker: &mut Self::Worker, _due: Time) {}

    /// Executes the operation. Only this call is timed.
    ///
    /// It is dropped before it completes if the run is interrupted.
    fn op(&self, worker: &mut Self::Worker, input: &Self::Input)
    -> impl Future<Output = Self::Output> + Send;

    /// Checks the result of an operation, records what [`verify`](Workload::verify) needs, and returns the
    /// outcome; not timed.
    fn settle(&self, worker: &mut Self::Worker, input: Self::Input, output: Self::Output) -> Outcome;

    /// Marks the end of the warm-up: whatever feeds a figure is reset here. Called once, also in a run
    /// without a warm-up, while no operation is in flight.
    fn begin_measurement(&self) {}

    /// Waits until the work that operations have queued has taken effect. It must end by itself if that work
    /// makes no progress.
    ///
    /// It is dropped before it completes if the run has been interrupted for two seconds.
    fn drain(&self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// The work that has taken effect since [`begin_measurement`](Self::begin_measurement). Its time includes
    /// the last [`drain`](Self::drain).
    ///
    /// With `None`, each operation that did not fail has completed its [`unit`](Self::unit) when it ended.
    fn completed(&self) -> Option<Completion> {
        None
    }

    /// Checks the invariants after the last operation. If one is violated, the report gives no verdict on
    /// performance.
    fn verify(&self, _run: &RunFacts) -> Vec<Invariant> {
        Vec::new()
    }

    /// Like [`verify`](Workload::verify), for invariants that have a stable id. The report has those of both.
    fn checks(&self, _run: &RunFacts) -> Vec<Check> {
        Vec::new()
    }

    /// The numbers by which the choices of the pattern are compared, such as a hit rate. Called after
    /// [`verify`](Workload::verify).
    fn measures(&self) -> Vec<Measurement> {
        Vec::new()
    }

    /// What the writes survive; `None` if nothing is stored. Called after [`verify`](Workload::verify).
    fn durability(&self) -> Option<Durability> {
        None
    }
}

/// A class of outcomes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Class {
    /// The name that the pattern gives the class, such as `allowed`, `hit` or `timeout`.
    pub name: &'static str,
    /// How the class is rated.
    pub kind: ClassKind,
}

/// A list of these is `'static` in a constant: `const { &[Class::success("hit"), Class::rejected("miss")] }`.
impl Class {
    /// Creates a class of the kind [`Success`](ClassKind::Success).
    #[must_use]
    pub const fn success(name: &'static str) -> Self {
        Self {
            name,
            kind: ClassKind::Success,
        }
    }

    /// Creates a class of the kind [`Rejected`](ClassKind::Rejected).
    #[must_use]
    pub const fn rejected(name: &'static str) -> Self {
        Self {
            name,
            kind: ClassKind::Rejected,
        }
    }

    /// Creates a class of the kind [`Error`](ClassKind::Error).
    #[must_use]
    pub const fn error(name: &'static str) -> Self {
        Self {
            name,
            kind: ClassKind::Error,
        }
    }
}

/// How a class of outcomes is rated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClassKind {
    /// The operation did what was requested.
    Success,
    /// A correct refusal, such as a denial or a miss. It is not an error.
    Rejected,
    /// A failure; it counts towards the error rate.
    Error,
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The class with this index in [`Workload::classes`].
    Class(u8),
    /// A class of outcomes, with a message. The report shows the first three messages of a class.
    Error(u8, Box<str>),
}

impl Outcome {
    #[inline]
    pub(crate) const fn class(&self) -> u8 {
        match self {
            Self::Class(class) | Self::Error(class, _) => *class,
        }
    }
}

/// The facts about a run that [`Workload::verify`] receives.
#[derive(Clone, Copy, Debug)]
pub struct RunFacts {
    /// The number of operations completed, including the warm-up.
    pub operations: u64,
    /// The time from before the first operation, including the warm-up, until after the last.
    pub elapsed: Duration,
    /// Whether the run was interrupted. Some operations may then have taken effect without being settled.
    pub interrupted: bool,
}

/// A condition that must hold after a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invariant {
    /// The condition as a statement: `no key admitted more than its quota`.
    pub name: String,
    /// Whether the condition holds.
    pub held: bool,
    /// The figures that support the result.
    pub detail: String,
}

impl Invariant {
    /// Creates the result of a check.
    #[must_use]
    pub fn new(name: &str, held: bool, detail: String) -> Self {
        Self {
            name: name.to_owned(),
            held,
            detail,
        }
    }
}
