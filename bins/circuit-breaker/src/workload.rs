//! A call: first reports the outcomes of calls that have ended meanwhile, then asks the circuit.

use std::{cmp::Ordering, collections::BinaryHeap, mem, sync::Arc};

use bench::{BoxError, Class, ClassKind, Invariant, Measurement, Rng, RunFacts, Unit, Workload};
use circuit_breaker::{CircuitBreaker, Outcome, Permit};
use clock::Clock;

use crate::{
    call_stats::{CallOutcome, CallStats},
    script,
    timeline::Timeline,
};

/// Simulates calls that take as long as the script says, without waiting for them.
pub(crate) struct CallWorkload {
    breaker: &'static CircuitBreaker<Timeline>,
    timeline: Timeline,
    account: Arc<CallStats>,
}

/// The outcomes in the report, in the order of [`CallOutcome`].
const CLASSES: [Class; 5] = [
    Class {
        name: "answered",
        kind: ClassKind::Success,
    },
    Class {
        name: "late",
        kind: ClassKind::Success,
    },
    Class {
        name: "failed",
        kind: ClassKind::Error,
    },
    Class {
        name: "saved",
        kind: ClassKind::Rejected,
    },
    Class {
        name: "in vain",
        kind: ClassKind::Rejected,
    },
];

/// A caller.
#[derive(Debug)]
pub(crate) struct Caller {
    id: usize,
    in_flight: BinaryHeap<RunningCall>,
    /// Calls whose outcome is about to be reported.
    ended: Vec<RunningCall>,
    /// Number of reported calls since they were last added to the account.
    reported: usize,
    /// The epoch of the last call that went through.
    epoch: Option<u64>,
    account: Arc<CallStats>,
}

#[derive(Debug)]
struct RunningCall {
    ends: u64,
    outcome: Outcome,
    permit: Permit<'static, Timeline>,
}

#[derive(Debug, Hash)]
pub(crate) struct Call {
    index: u64,
    luck: u64,
}

/// When a call was made, if it was.
#[derive(Debug)]
pub(crate) struct CallRecord {
    at: u64,
    went_through: bool,
}

impl CallWorkload {
    pub(crate) const fn new(
        breaker: &'static CircuitBreaker<Timeline>,
        timeline: Timeline,
        account: Arc<CallStats>,
    ) -> Self {
        Self {
            breaker,
            timeline,
            account,
        }
    }
}

impl Workload for CallWorkload {
    type Worker = Caller;
    type Input = Call;
    type Output = CallRecord;

    fn classes(&self) -> &'static [Class] {
        &CLASSES
    }

    fn unit(&self) -> Unit {
        Unit::new("calls")
    }

    async fn worker(&self, id: usize) -> Result<Caller, BoxError> {
        let in_flight = BinaryHeap::new();
        let ended = Vec::new();
        let account = Arc::clone(&self.account);

        Ok(Caller {
            id,
            in_flight,
            ended,
            reported: 0,
            epoch: None,
            account,
        })
    }

    fn input(&self, index: u64, rng: &mut Rng) -> Call {
        Call {
            index,
            luck: rng.next_u64(),
        }
    }

    async fn op(&self, caller: &mut Caller, call: &Call) -> CallRecord {
        self.timeline.pass(call.index);
        let at = self.timeline.now().as_micros();
        while caller.in_flight.peek().is_some_and(|call| call.ends <= at) {
            caller.ended.extend(caller.in_flight.pop());
        }

        caller.reported += caller.ended.len();
        // The rest of the time is that of the circuit.
        let began = self.account.circuit.begin();

        for RunningCall { outcome, permit, .. } in caller.ended.drain(..) {
            if permit.is_probe() {
                self.account.probes.leave(permit.epoch());
            }
            permit.record(outcome);
        }

        let answer = self.breaker.try_acquire();
        self.account.circuit.end(began);

        let Ok(permit) = answer else {
            return CallRecord {
                at,
                went_through: false,
            };
        };

        if permit.is_probe() {
            self.account.probes.enter(permit.epoch());
        }

        if caller.epoch.replace(permit.epoch()) != Some(permit.epoch()) {
            self.account.went_through(permit.epoch(), self.breaker);
        }

        let fate = script::fate(at, call.luck);
        let outcome = if fate.fails {
            Outcome::Failure
        } else {
            Outcome::Success
        };

        caller.in_flight.push(RunningCall {
            ends: at + fate.takes,
            outcome,
            permit,
        });

        CallRecord {
            at,
            went_through: true,
        }
    }

    fn settle(&self, caller: &mut Caller, call: Call, made: CallRecord) -> bench::Outcome {
        let fate = script::fate(made.at, call.luck);
        let seen = CallOutcome::new(fate, made.went_through);
        self.account.count(caller.id, made.at, seen, fate);
        self.account
            .note_reported(caller.id, mem::take(&mut caller.reported));
        bench::Outcome::Class(seen as u8)
    }

    fn verify(&self, run: &RunFacts) -> Vec<Invariant> {
        self.account.check(self.breaker, run)
    }

    fn measures(&self) -> Vec<Measurement> {
        crate::facts::measures(&self.account)
    }
}

/// Calls in progress are dropped, which the circuit counts.
impl Drop for Caller {
    fn drop(&mut self) {
        self.account
            .note_reported(self.id, self.reported + self.in_flight.len());
    }
}

/// The call that ends first is the greatest.
impl Ord for RunningCall {
    fn cmp(&self, other: &Self) -> Ordering {
        other.ends.cmp(&self.ends)
    }
}

impl PartialOrd for RunningCall {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for RunningCall {
    fn eq(&self, other: &Self) -> bool {
        self.ends == other.ends
    }
}

impl Eq for RunningCall {}
