//! How to run a workload: what paces its operations, how long it runs, and with how many workers.

use std::{
    env,
    io::{self, IsTerminal},
    time::Duration,
};

use clock::{ManualClock, PreciseClock};

use crate::Plan;

/// How to run a workload. [`RunArgs`](crate::RunArgs) creates it from the flags of a binary.
#[derive(Clone, Debug)]
pub struct Config {
    /// What paces the operations.
    pub pacing: Pacing,
    /// When to stop.
    pub amount: Amount,
    /// How much to run before the measurement.
    pub warmup: Option<Amount>,
    /// Workers, each with one operation in flight.
    pub concurrency: usize,
    /// Determines all inputs and all arrivals.
    pub seed: u64,
    /// Time only one operation in N, for operations cheaper than reading the clock.
    pub sample_every: u64,
    /// Compute a digest of all inputs, to prove that two runs had the same ones.
    pub digest: bool,
    /// What to show during the run.
    pub progress: Progress,
    /// The clock that times the operations.
    pub clock: PreciseClock,
}

impl Config {
    /// Adapts the configuration to operations that consist of `batch` requests each; the total number of
    /// requests stays the same.
    #[must_use]
    pub fn in_batches(&self, batch: usize) -> Self {
        let divided = |amount| match amount {
            Amount::Requests(requests) => Amount::Requests(requests.div_ceil(batch as u64)),
            Amount::Duration(_) => amount,
        };

        Self {
            amount: divided(self.amount),
            warmup: self.warmup.map(divided),
            ..self.clone()
        }
    }

    /// Adapts the configuration to measure one part of a system alone, for comparison with the whole: a
    /// closed loop of this amount, after 50 ms of warm-up, without progress output.
    #[must_use]
    pub fn alone(&self, amount: Amount) -> Self {
        let warmup = Some(Amount::Duration(Duration::from_millis(50)));
        Self {
            pacing: Pacing::Closed,
            amount,
            warmup,
            progress: Progress::Quiet,
            ..self.clone()
        }
    }
}

/// What paces the operations.
#[derive(Clone, Debug)]
pub enum Pacing {
    /// A closed loop: a worker starts its next operation when the last has ended.
    Closed,
    /// An open loop: operations start when the plan says so, or as soon after as a worker is free.
    ///
    /// Above 2,000 operations per second, an operation may start up to 0.1 ms late, which adds to its
    /// latency.
    Open {
        /// When operations are due.
        plan: Plan,
        /// What happens to operations that cannot start when they are due.
        late: Late,
    },
    /// Runs one operation after the other, on a clock that the runner moves to the due time of each. The
    /// outcome depends only on the seed.
    Virtual {
        /// When operations are due.
        plan: Plan,
        /// The clock that the workload reads.
        clock: ManualClock,
    },
}

/// What happens to operations that cannot start when they are due.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Late {
    /// They wait. Their response time counts from the time when they were due.
    #[default]
    Queue,
    /// They are dropped after a millisecond, and counted.
    Drop,
}

/// How much to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Amount {
    /// This many operations.
    Requests(u64),
    /// This long.
    Duration(Duration),
}

/// What to show on standard error during a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// A block that is redrawn in place.
    Terminal,
    /// One line each second.
    Lines,
    /// Nothing.
    Quiet,
}

impl Progress {
    /// The style that suits standard error: [`Terminal`](Self::Terminal) if it is a terminal that can move
    /// its cursor, and otherwise [`Lines`](Self::Lines).
    #[must_use]
    pub fn for_stderr() -> Self {
        let is_dumb = env::var_os("TERM").is_some_and(|name| name == "dumb");
        if io::stderr().is_terminal() && !is_dumb {
            Self::Terminal
        } else {
            Self::Lines
        }
    }
}
