//! Tests of the pure rule that decides what a saga does next.
//!
//! A set of steps has bit `n` for step `n`: `0b110` is steps 1 and 2. The second argument of `next` is the
//! set of steps in progress. The *pivot* is the first step that cannot be undone.

use super::*;
use crate::plan::PlannedStep;

/// Builds a plan from the kind of each step and the set of its predecessors. The kinds: `r` has a
/// compensation, `n` has none, `f` cannot be undone.
fn plan(steps: &[(char, StepSet)]) -> Plan {
    let planned = |(index, (kind, after)): (usize, &(char, StepSet))| PlannedStep {
        name: format!("s{index}").into(),
        after: *after,
        has_undo: *kind == 'r',
        is_forward: *kind == 'f',
    };

    Plan::new(steps.iter().enumerate().map(planned).collect()).unwrap()
}

/// The state of a new saga after these changes.
fn after(plan: &Plan, changes: &[Change]) -> State {
    let mut state = State::new(plan);
    for change in changes {
        assert_eq!(state.apply(plan, *change), Ok(()), "{change:?} in {state:?}");
    }
    state
}

fn refuses(plan: &Plan, mut state: State, change: Change) -> bool {
    state.apply(plan, change) == Err(Illegal)
}

#[test]
fn the_third_fails_and_the_second_is_undone_before_the_first() {
    let plan = plan(&[('r', 0), ('r', 0b1), ('r', 0b10)]);
    let mut state = State::new(&plan);
    for step in 0..2 {
        assert_eq!(state.next(&plan, 0), Next::Do(one(step)));
        state.apply(&plan, Change::Done(step)).unwrap();
    }

    state.apply(&plan, Change::Refused(2)).unwrap();
    assert_eq!(state.next(&plan, 0), Next::Undo(0b10));
    state.apply(&plan, Change::Undone(1)).unwrap();
    assert_eq!(state.next(&plan, 0), Next::Undo(0b1));
    state.apply(&plan, Change::Undone(0)).unwrap();
    assert_eq!(state.next(&plan, 0), Next::Undone);

    let unknown = after(&plan, &[Change::Done(0), Change::Unknown(1)]);
    assert_eq!(
        unknown.next(&plan, 0),
        Next::Undo(0b10),
        "it may have had an effect"
    );
}

#[test]
fn those_beside_a_failed_step_are_waited_for_and_undone_too() {
    // Step 0, then 1 and 2 in parallel, then 3.
    let plan = plan(&[('r', 0), ('r', 0b1), ('r', 0b1), ('r', 0b110)]);
    let state = after(&plan, &[Change::Done(0)]);
    assert_eq!(state.next(&plan, 0), Next::Do(0b110));

    let mut state = after(&plan, &[Change::Done(0), Change::Refused(1)]);
    assert_eq!(state.next(&plan, 0b100), Next::Wait);
    state.apply(&plan, Change::Done(2)).unwrap();
    assert_eq!(state.next(&plan, 0), Next::Undo(0b100));
    assert_eq!(state.next(&plan, 0b100), Next::Wait, "0 comes after it");
}

#[test]
fn a_step_without_a_compensation_does_not_let_the_order_slip() {
    let plan = plan(&[('r', 0), ('n', 0b1), ('r', 0b10), ('n', 0b100)]);
    let state = after(
        &plan,
        &[
            Change::Done(0),
            Change::Done(1),
            Change::Done(2),
            Change::Refused(3),
        ],
    );

    assert_eq!(state.next(&plan, 0), Next::Undo(0b100));
}

#[test]
fn there_is_no_way_back_behind_the_pivot() {
    let plan = plan(&[('r', 0), ('f', 0b1), ('f', 0b10)]);
    let at_pivot = after(&plan, &[Change::Done(0)]);
    assert!(at_pivot.can_turn_back(&plan, 0b1) && !at_pivot.can_turn_back(&plan, 0b11));
    assert!(refuses(&plan, at_pivot, Change::Unknown(1)));
    assert_eq!(
        after(&plan, &[Change::Done(0), Change::Refused(1)]).next(&plan, 0),
        Next::Undo(0b1)
    );

    let behind = after(&plan, &[Change::Done(0), Change::Done(1)]);
    for change in [Change::Refused(2), Change::Unknown(2), Change::Turned(0b111)] {
        assert!(refuses(&plan, behind, change), "{change:?}");
    }

    let parked = after(&plan, &[Change::Done(0), Change::Done(1), Change::Stuck(2)]);
    assert_eq!(parked.next(&plan, 0), Next::Parked);

    let settled = after(
        &plan,
        &[
            Change::Done(0),
            Change::Done(1),
            Change::Stuck(2),
            Change::Settled(2),
        ],
    );

    assert_eq!(settled.next(&plan, 0), Next::Completed);
}

#[test]
fn a_refusal_is_believed_only_of_the_first_call() {
    assert_eq!(
        [false, true].map(|it| Kind::Step.refusal(it)),
        [Refusal::Refused, Refusal::Unknown]
    );
    assert_eq!(
        [false, true].map(|it| Kind::Pivot.refusal(it)),
        [Refusal::Refused, Refusal::Failure]
    );

    // After a crash, every step that was started may have been called.
    let plan = plan(&[('r', 0), ('r', 0b1), ('r', 0b1), ('r', 0b110)]);
    let state = after(&plan, &[Change::Done(0), Change::Done(1)]);
    assert_eq!(state.in_doubt(), 0b100);
}

#[test]
fn a_cancel_undoes_what_was_called_and_nothing_else() {
    let plan = plan(&[('r', 0), ('r', 0b1)]);
    let state = after(&plan, &[Change::Done(0), Change::Turned(0b1)]);
    assert_eq!(state.next(&plan, 0), Next::Undo(0b1));
    let state = after(&plan, &[Change::Done(0), Change::Turned(0b11)]);
    assert_eq!(state.next(&plan, 0), Next::Undo(0b10));
    assert_eq!(after(&plan, &[Change::Turned(0)]).next(&plan, 0), Next::Undone);
}

#[test]
fn plans_that_make_no_sense_are_refused_and_others_come_back() {
    let wrong = |steps: &[(&str, StepSet, bool)]| {
        let planned = |(name, after, is_forward): &(&str, StepSet, bool)| PlannedStep {
            name: (*name).into(),
            after: *after,
            has_undo: !is_forward,
            is_forward: *is_forward,
        };

        Plan::new(steps.iter().map(planned).collect()).unwrap_err()
    };

    assert!(wrong(&[]).contains("0 steps"));
    assert!(wrong(&[("a", 0, false); 65]).contains("65 steps"));
    assert!(wrong(&[("a", 0, false), ("a", 1, false)]).contains("two steps are named a"));
    assert!(wrong(&[("a/b", 0, false)]).contains("not a valid name"));
    assert!(wrong(&[("a", 2, false), ("b", 0, false)]).contains("before a step that it waits for"));
    assert!(wrong(&[("a", 0, true), ("b", 1, false)]).contains("b can be undone, but comes after the pivot"));

    let plan = plan(&[('r', 0), ('n', 0b1), ('f', 0b10)]);
    assert_eq!(Plan::read(&plan.bytes), Some(plan.clone()));

    for end in 0..plan.bytes.len() {
        assert_eq!(Plan::read(&plan.bytes[..end]), None);
    }
}
