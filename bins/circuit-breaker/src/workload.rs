//! The workload: each operation first reports the calls that have ended meanwhile, and then asks the circuit
//! for a new one.
//!
//! Time is simulated. The *script* (`script.rs`) gives the duration and the result of each call. An admitted
//! call stays in the heap of its caller until the simulated time reaches its end.
//!
//! An *epoch* of the circuit lasts from one change of its state to the next. A *probe* is a call that tests
//! whether an outage is over.

use std::{collections::BinaryHeap, mem, sync::Arc};

use bench::{BoxError, Check, Class, Label, Measurement, Rng, RunFacts, Unit, Workload};
use circuit_breaker::{CircuitBreaker, Outcome};
use clock::Clock;

use crate::{
    check::{CallOutcome, CallStats},
    running_call::RunningCall,
    script,
    timeline::{Timeline, as_of, is_warmup},
};

/// Simulates calls that take as long as the script says, without waiting for them.
pub(crate) struct CallWorkload {
    breaker: &'static CircuitBreaker<Timeline>,
    timeline: Timeline,
    call_stats: Arc<CallStats>,
}

/// The outcomes in the report, in the order of [`CallOutcome`]. A rejected call is "saved" if it would have
/// failed or been late, and otherwise rejected "in vain".
const CLASSES: [Class; 5] = [
    Class::success("answered"),
    Class::success("late"),
    Class::error("failed"),
    Class::rejected("saved"),
    Class::rejected("in vain"),
];

/// One of the concurrent callers.
#[derive(Debug)]
pub(crate) struct Caller {
    id: usize,
    in_flight: BinaryHeap<RunningCall>,
    /// Calls whose outcome is about to be reported.
    ended: Vec<RunningCall>,
    /// Number of reported calls since they were last added to the statistics.
    reported: usize,
    /// The epoch of the last call that went through.
    epoch: Option<u64>,
    call_stats: Arc<CallStats>,
}

/// The input of an operation: its number in the run, and the random number that decides its response.
#[derive(Debug, Hash)]
pub(crate) struct Call {
    index: u64,
    random: u64,
}

/// When a call was attempted, in microseconds of the script, and whether the circuit admitted it.
#[derive(Debug)]
pub(crate) struct CallRecord {
    at: u64,
    was_admitted: bool,
}

impl CallWorkload {
    pub(crate) const fn new(
        breaker: &'static CircuitBreaker<Timeline>,
        timeline: Timeline,
        call_stats: Arc<CallStats>,
    ) -> Self {
        Self {
            breaker,
            timeline,
            call_stats,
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

    fn class_labels(&self) -> Vec<Label> {
        vec![
            Label::new("rejected_bad_call", "saved").shown_as("bad call rejected"),
            Label::new("rejected_good_call", "in vain").shown_as("good call rejected"),
        ]
    }

    fn unit(&self) -> Unit {
        Unit::new("calls")
    }

    fn injected_faults(&self) -> Option<String> {
        Some("the outages of the simulated service".to_owned())
    }

    async fn worker(&self, id: usize) -> Result<Caller, BoxError> {
        let in_flight = BinaryHeap::new();
        let ended = Vec::new();
        let call_stats = Arc::clone(&self.call_stats);

        Ok(Caller {
            id,
            in_flight,
            ended,
            reported: 0,
            epoch: None,
            call_stats,
        })
    }

    fn input(&self, index: u64, rng: &mut Rng) -> Call {
        Call {
            index,
            random: rng.next_u64(),
        }
    }

    async fn op(&self, caller: &mut Caller, call: &Call) -> CallRecord {
        self.timeline.advance_to(call.index);
        let at = self.timeline.now().as_micros();
        // A caller that resumes after the script could open the circuit with old failures, and leave it no time
        // to close. The time is rounded down, so it may stop a millisecond short of the end.
        if at < script::SCRIPT_MICROS - 1_000 {
            caller.collect_ended_calls(at);
        }

        // Measure the time that the circuit takes to record these outcomes and to admit the new call.
        let began = self.call_stats.circuit_time.begin();
        caller.report_ended_calls();
        let admission = self.breaker.try_acquire();
        self.call_stats.circuit_time.end(began);

        let Ok(permit) = admission else {
            return CallRecord {
                at,
                was_admitted: false,
            };
        };

        let response = script::response_at(at, call.random);
        let outcome = if response.fails {
            Outcome::Failure
        } else {
            Outcome::Success
        };

        // Time stands still in a warm-up. Its calls end at once, or they would all end in the measurement.
        let duration = if is_warmup(call.index) {
            0
        } else {
            response.duration
        };
        let epoch = permit.epoch();
        caller.start(RunningCall {
            ends_at: at + duration,
            outcome,
            permit,
        });

        // For the final check that no call went through in an epoch in which the circuit was open.
        if caller.epoch != Some(epoch) {
            caller.epoch = Some(epoch);
            self.call_stats.record_epoch(epoch, self.breaker);
        }

        CallRecord {
            at,
            was_admitted: true,
        }
    }

    /// Runs after `op`, and is not timed: adds the call to the statistics, and returns its class.
    fn settle(&self, caller: &mut Caller, call: Call, record: CallRecord) -> bench::Outcome {
        // The same time and random number give the same response as in `op`. For a rejected call,
        // this is the response that it would have got.
        let response = script::response_at(record.at, call.random);
        let outcome = CallOutcome::new(response, record.was_admitted);
        self.call_stats
            .record_call(caller.id, record.at, outcome, response);
        self.call_stats
            .add_reported(caller.id, mem::take(&mut caller.reported));
        bench::Outcome::Class(outcome as u8)
    }

    fn begin_measurement(&self) {
        self.call_stats.begin_measurement();
    }

    fn checks(&self, run: &RunFacts) -> Vec<Check> {
        self.call_stats.check(self.breaker, run)
    }

    fn measures(&self) -> Vec<Measurement> {
        crate::report::measures(&self.call_stats)
    }
}

impl Caller {
    fn start(&mut self, call: RunningCall) {
        if call.permit.is_probe() {
            self.call_stats.probes.add(call);
        } else {
            self.in_flight.push(call);
        }
    }

    /// Moves the calls that have ended by `now` to `ended`: its own, and the probes of all callers.
    fn collect_ended_calls(&mut self, now: u64) {
        while self.in_flight.peek().is_some_and(|call| call.ends_at <= now) {
            self.ended.extend(self.in_flight.pop());
        }
        while let Some(probe) = self.call_stats.probes.take_ended(now) {
            self.ended.push(probe);
        }

        // They are counted here already, to keep that out of the time measured for the circuit.
        self.reported += self.ended.len();
    }

    /// Reports the outcomes of the calls in `ended` to the circuit.
    #[inline]
    fn report_ended_calls(&mut self) {
        for call in self.ended.drain(..) {
            // Other callers advance the time while this one waits for a CPU, which must not make the call slow.
            as_of(call.ends_at, || call.permit.record(call.outcome));
        }
    }
}

#[cfg(test)]
mod tests {
    use circuit_breaker::State;
    use clap::Parser;

    use super::*;
    use crate::{Args, timeline::FIRST_WARMUP_INDEX};

    fn workload(flags: &[&str]) -> CallWorkload {
        let args = Args::parse_from(["circuit-breaker"].iter().chain(flags));
        let timeline = Timeline::new(&args.run.config(None));
        let breaker = args.rules.build(timeline.clone()).unwrap();
        let call_stats = Arc::new(CallStats::new(1, &args.rules));
        CallWorkload::new(breaker, timeline, call_stats)
    }

    async fn caller_after(workload: &CallWorkload, indexes: impl IntoIterator<Item = u64>) -> Caller {
        let mut caller = workload.worker(0).await.unwrap();
        let mut rng = Rng::new(1, 0);
        for index in indexes {
            workload.op(&mut caller, &workload.input(index, &mut rng)).await;
        }

        caller
    }

    #[tokio::test]
    async fn the_calls_of_a_warm_up_do_not_pile_up_for_the_measurement() {
        let caller = caller_after(&workload(&[]), FIRST_WARMUP_INDEX..FIRST_WARMUP_INDEX + 100).await;

        assert_eq!(caller.in_flight.len(), 1);
    }

    #[tokio::test]
    async fn a_call_is_slow_by_its_duration_and_not_by_a_pause_of_its_caller() {
        // Each index is a second of the script. The service is slow from 12 s on.
        for (indexes, slow) in [([0, 10], 0), ([12, 20], 1)] {
            let workload = workload(&["--requests", "100"]);
            let _caller = caller_after(&workload, indexes).await;

            let stats = workload.breaker.stats();
            assert_eq!((stats.successes, stats.slow), (1, slow), "{indexes:?}");
        }
    }

    #[tokio::test]
    async fn a_probe_closes_the_circuit_while_its_caller_pauses() {
        // Each index is a second of the script. The service is slow until 24 s.
        let workload = workload(&["--requests", "100", "--min-calls", "1", "--probes", "1"]);
        let _paused = caller_after(&workload, [20, 21, 25]).await;
        assert_eq!(workload.breaker.state(), State::HalfOpen);

        let _other = caller_after(&workload, [26]).await;
        assert_eq!(workload.breaker.state(), State::Closed);
    }

    #[tokio::test]
    async fn calls_that_outlast_the_run_do_not_open_the_circuit() {
        // Each index is a second of the script. The service fails at 40 s.
        for (indexes, opened) in [([40, 98], 1), ([40, 99], 0)] {
            let workload = workload(&["--requests", "100", "--min-calls", "1", "--window", "1"]);
            drop(caller_after(&workload, indexes).await);

            assert_eq!(workload.breaker.stats().opened, opened, "{indexes:?}");
        }
    }
}
