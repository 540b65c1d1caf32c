//! Tests of the pure rule that decides what a saga does next.
//!
//! A set of steps has bit `n` for step `n`: `0b110` is steps 1 and 2. The second argument of `next` is the
//! set of steps in progress. The *pivot* is the first step that cannot be undone.

use super::*;
use crate::plan::PlannedStep;

fn set(bits: u64) -> StepSet {
    StepSet::from_bits(bits)
}

/// Builds a plan from the kind of each step and the set of its predecessors. The kinds: `r` has a
/// compensation, `n` has none, `f` cannot be undone.
fn plan(steps: &[(char, u64)]) -> Plan {
    let planned = |(index, (kind, after)): (usize, &(char, u64))| PlannedStep {
        name: format!("s{index}").into(),
        predecessors: set(*after),
        has_undo: *kind == 'r',
        is_forward: *kind == 'f',
    };

    Plan::new(steps.iter().enumerate().map(planned).collect()).unwrap()
}

/// The state of a new saga after these changes.
fn state_after(plan: &Plan, changes: &[Change]) -> State {
    let mut state = State::new(plan);
    for change in changes {
        assert_eq!(state.apply(plan, *change), Ok(()), "{change:?} in {state:?}");
    }
    state
}

fn is_illegal(plan: &Plan, mut state: State, change: Change) -> bool {
    state.apply(plan, change) == Err(Illegal)
}

#[test]
fn a_refusal_undoes_the_earlier_steps_in_reverse_order() {
    let plan = plan(&[('r', 0), ('r', 0b1), ('r', 0b10)]);
    let mut state = State::new(&plan);
    for step in 0..2 {
        assert_eq!(state.next(&plan, set(0)), Next::Do(StepSet::only(step)));
        state.apply(&plan, Change::Done(step)).unwrap();
    }

    // A refused step had no effect, so step 2 itself is not undone.
    state.apply(&plan, Change::Refused(2)).unwrap();
    assert_eq!(state.next(&plan, set(0)), Next::Undo(set(0b10)));
    state.apply(&plan, Change::Undone(1)).unwrap();
    assert_eq!(state.next(&plan, set(0)), Next::Undo(set(0b1)));
    state.apply(&plan, Change::Undone(0)).unwrap();
    assert_eq!(state.next(&plan, set(0)), Next::Undone);

    // A step with an unknown outcome is undone itself.
    let unknown = state_after(&plan, &[Change::Done(0), Change::Unknown(1)]);
    assert_eq!(
        unknown.next(&plan, set(0)),
        Next::Undo(set(0b10)),
        "it may have had an effect"
    );
}

#[test]
fn steps_parallel_to_a_failed_one_are_awaited_and_undone() {
    // Step 0, then 1 and 2 in parallel, then 3.
    let plan = plan(&[('r', 0), ('r', 0b1), ('r', 0b1), ('r', 0b110)]);
    let state = state_after(&plan, &[Change::Done(0)]);
    assert_eq!(state.next(&plan, set(0)), Next::Do(set(0b110)));

    // Step 1 is refused while step 2 is in progress. Nothing is undone until step 2 has ended.
    let mut state = state_after(&plan, &[Change::Done(0), Change::Refused(1)]);
    assert_eq!(state.next(&plan, set(0b100)), Next::Wait);
    state.apply(&plan, Change::Done(2)).unwrap();
    assert_eq!(state.next(&plan, set(0)), Next::Undo(set(0b100)));
    // While the compensation of step 2 is in progress, that of step 0 has to wait.
    assert_eq!(state.next(&plan, set(0b100)), Next::Wait, "0 comes after it");
}

#[test]
fn undo_order_holds_across_a_step_without_a_compensation() {
    // Step 1 has nothing to undo. Step 0 must still wait until step 2 is undone.
    let plan = plan(&[('r', 0), ('n', 0b1), ('r', 0b10), ('n', 0b100)]);
    let state = state_after(
        &plan,
        &[
            Change::Done(0),
            Change::Done(1),
            Change::Done(2),
            Change::Refused(3),
        ],
    );

    assert_eq!(state.next(&plan, set(0)), Next::Undo(set(0b100)));
}

#[test]
fn there_is_no_way_back_behind_the_pivot() {
    let plan = plan(&[('r', 0), ('f', 0b1), ('f', 0b10)]);
    // Step 1 is the pivot. The saga can turn back only as long as that was not called.
    let at_pivot = state_after(&plan, &[Change::Done(0)]);
    assert!(at_pivot.can_turn_back(&plan, set(0b1)) && !at_pivot.can_turn_back(&plan, set(0b11)));
    // The pivot cannot be given up with an unknown outcome. If it refuses, it had no effect, and step 0 is
    // undone.
    assert!(is_illegal(&plan, at_pivot, Change::Unknown(1)));
    assert_eq!(
        state_after(&plan, &[Change::Done(0), Change::Refused(1)]).next(&plan, set(0)),
        Next::Undo(set(0b1))
    );

    // Once the pivot is done, each change that would begin to undo the saga is illegal.
    let behind = state_after(&plan, &[Change::Done(0), Change::Done(1)]);
    for change in [Change::Refused(2), Change::Unknown(2), Change::Turned(set(0b111))] {
        assert!(is_illegal(&plan, behind, change), "{change:?}");
    }

    // A step that fails for good then parks the saga, until an operator settles it by hand.
    let parked = state_after(&plan, &[Change::Done(0), Change::Done(1), Change::Stuck(2)]);
    assert_eq!(parked.next(&plan, set(0)), Next::Parked);

    let settled = state_after(
        &plan,
        &[
            Change::Done(0),
            Change::Done(1),
            Change::Stuck(2),
            Change::Settled(2),
        ],
    );

    assert_eq!(settled.next(&plan, set(0)), Next::Completed);
}

#[test]
fn a_refusal_is_believed_only_of_the_first_call() {
    assert_eq!(
        // If a call is repeated, an earlier one may have had an effect, so a refusal does not prove there was
        // none.
        [false, true].map(|is_repeated| Kind::Step.refusal(is_repeated)),
        [Refusal::Refused, Refusal::Unknown]
    );
    assert_eq!(
        [false, true].map(|is_repeated| Kind::Pivot.refusal(is_repeated)),
        [Refusal::Refused, Refusal::Failure]
    );

    // After a crash, every step that was started may have been called.
    let plan = plan(&[('r', 0), ('r', 0b1), ('r', 0b1), ('r', 0b110)]);
    // Step 2 was started together with step 1, and has no result.
    let state = state_after(&plan, &[Change::Done(0), Change::Done(1)]);
    assert_eq!(state.in_doubt(), set(0b100));
}

#[test]
fn a_cancel_undoes_what_was_called_and_nothing_else() {
    let plan = plan(&[('r', 0), ('r', 0b1)]);
    // `Turned` has the steps that were called. Step 1 is started in both cases, but called only in the
    // second.
    let state = state_after(&plan, &[Change::Done(0), Change::Turned(set(0b1))]);
    assert_eq!(state.next(&plan, set(0)), Next::Undo(set(0b1)));
    let state = state_after(&plan, &[Change::Done(0), Change::Turned(set(0b11))]);
    assert_eq!(state.next(&plan, set(0)), Next::Undo(set(0b10)));
    assert_eq!(
        state_after(&plan, &[Change::Turned(set(0))]).next(&plan, set(0)),
        Next::Undone
    );
}

#[test]
fn invalid_plans_are_rejected_and_valid_ones_round_trip() {
    // A step is its name, the set of its predecessors, and whether it cannot be undone.
    let error_of = |steps: &[(&str, u64, bool)]| {
        let planned = |(name, after, is_forward): &(&str, u64, bool)| PlannedStep {
            name: (*name).into(),
            predecessors: set(*after),
            has_undo: !is_forward,
            is_forward: *is_forward,
        };

        Plan::new(steps.iter().map(planned).collect()).unwrap_err()
    };

    assert!(error_of(&[]).contains("0 steps"));
    assert!(error_of(&[("a", 0, false); 65]).contains("65 steps"));
    assert!(error_of(&[("a", 0, false), ("a", 1, false)]).contains("two steps are named a"));
    assert!(error_of(&[("a/b", 0, false)]).contains("not a valid name"));
    assert!(error_of(&[("a", 2, false), ("b", 0, false)]).contains("before a step that it waits for"));
    assert!(
        error_of(&[("a", 0, true), ("b", 1, false)]).contains("b can be undone, but comes after the pivot")
    );

    let plan = plan(&[('r', 0), ('n', 0b1), ('f', 0b10)]);
    assert_eq!(Plan::read(&plan.bytes), Some(plan.clone()));

    // A truncated plan cannot be read.
    for end in 0..plan.bytes.len() {
        assert_eq!(Plan::read(&plan.bytes[..end]), None);
    }
}
