//! Properties that hold for any input. Seeded tests check them, and so do the targets in `fuzz/`.

#![allow(
    clippy::missing_panics_doc,
    reason = "each function panics if its property is broken"
)]

#[cfg(feature = "kafka")]
pub use crate::kafka::fuzz::command;
use crate::{Cause, codec::Reader, plan::Plan, record::Event, rule::State, step_set::StepSet};

/// Reads `bytes` as the records of a saga, each after its length, and replays them up to the first invalid
/// one. Nothing may panic, and the state may only name steps of the plan.
pub fn log(bytes: &[u8]) {
    let mut records = Reader::new(bytes);
    let Some(Event::Begun { plan, .. }) = records.bytes().and_then(read_and_round_trip) else {
        return;
    };

    let Some(plan) = Plan::read(plan) else { return };
    assert_eq!(
        Plan::read(&plan.bytes).map(|again| again.bytes),
        Some(plan.bytes.clone())
    );

    let mut state = State::new(&plan);
    while let Some(event) = records.bytes().and_then(read_and_round_trip) {
        let Some(change) = event.change() else { return };
        if state.apply(&plan, change).is_err() {
            return;
        }

        // The results do not matter: these calls only must not panic.
        let _ = Cause::of(&event, &plan);
        let _ = state.next(&plan, StepSet::EMPTY);

        let named_steps = state.started | state.done | state.undone | state.stuck;
        assert!(named_steps.is_subset_of(plan.all()));
    }
}

/// Reads a record, and checks that it is written again without a change.
fn read_and_round_trip(record: &[u8]) -> Option<Event<'_>> {
    let (at, event) = Event::read(record).ok()?;

    // Writing cuts off a long reason, so only short records come back unchanged.
    if record.len() <= 1_000 {
        let mut written = Vec::new();
        event.write(at, &mut written);
        assert_eq!(Event::read(&written), Ok((at, event)));
    }

    Some(event)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{codec::put_bytes, plan::PlannedStep};

    /// Encodes a log of three steps: its first record, and then `events`.
    fn sample(events: &[Event<'_>]) -> Vec<u8> {
        // `after` is a bit set of predecessors: `b` and `c` both follow `a`.
        let steps = [("a", 0), ("b", 1), ("c", 1)].map(|(name, after)| PlannedStep {
            name: name.into(),
            predecessors: StepSet::from_bits(after),
            has_undo: true,
            is_forward: false,
        });

        let plan = Plan::new(steps.into()).unwrap();
        let begun = Event::Begun {
            run: 1,
            deadline: Some(9),
            plan: &plan.bytes,
            value: b"{}",
        };

        let mut bytes = Vec::new();
        let mut record = Vec::new();
        for event in [begun].iter().chain(events) {
            event.write(5, &mut record);
            put_bytes(&mut bytes, &record);
        }

        bytes
    }

    #[test]
    fn mutated_logs_replay_without_a_panic_or_unknown_steps() {
        let done = Event::Done {
            step: 0,
            value: Some(b"1"),
        };
        let stuck = Event::Stuck { step: 1, why: "down" };

        let samples = [
            sample(&[
                done,
                Event::Refused { step: 1, why: "no" },
                Event::Undone { step: 2, value: None },
            ]),
            sample(&[
                done,
                Event::Turned {
                    is_overdue: true,
                    called: StepSet::from_bits(0b11),
                },
                stuck,
                Event::Retried,
            ]),
            sample(&[
                done,
                Event::Unknown { step: 1, why: "" },
                stuck,
                Event::Settled { step: 1, why: "" },
            ]),
        ];

        testkit::check_mutations(&samples, log);
    }
}
