//! Decides what an engine does with a saga that another one left unfinished: a pure function of the saga, the
//! steps of this release, and the time.
//!
//! A saga follows the plan that it began with. An *obstacle* keeps this release from making one of its calls.
//! A saga that may meet an obstacle is left to other releases for a grace period. After that, it runs as far
//! as it can, and is parked at the obstacle, where a release without obstacles resumes it.

use backends::__private::excerpt;

use crate::{
    Head,
    crashes::{Crashes, is_waiting},
    plan::Plan,
    replay::StuckStep,
    rule::{Next, State},
    step_set::StepSet,
};

// The reasons for obstacles begin with these words. They are stored, and must not change.
const LACKS: &str = "this release lacks";
const CANNOT_READ: &str = "this release cannot read the stored value";

/// The steps of the running program.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Release<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) renames: &'a [Rename],
    /// How long a saga with an obstacle is left to other releases, in microseconds.
    pub(crate) grace: u64,
    /// When the engine was built, in microseconds since the Unix epoch.
    pub(crate) started: u64,
}

/// A step that had another name in an earlier release.
#[derive(Clone, Debug)]
pub(crate) struct Rename {
    pub(crate) old: String,
    pub(crate) new: String,
}

/// An unfinished saga whose owner is gone.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Orphan<'a> {
    pub(crate) head: &'a Head,
    pub(crate) plan: &'a Plan,
    pub(crate) state: State,
    /// Why this release cannot read the value, if it cannot.
    pub(crate) value_error: Option<&'a str>,
    pub(crate) crashes: Crashes,
}

/// How this release continues a saga.
#[derive(Clone, Debug)]
pub(crate) struct Takeover {
    /// For each step of the saga, the index of its code in this release.
    definitions: Box<[Option<usize>]>,
    /// The steps whose compensations this release has.
    undoable: StepSet,
    value_error: Option<String>,
    /// The step that keeps ending its process, and whether its compensation does that.
    crashing: Option<(usize, bool)>,
    /// Whether the steps must run one at a time. This release does not run the same steps in parallel, so it
    /// cannot merge their changes to the value.
    pub(crate) is_serial: bool,
}

/// Returns how `release` continues `saga`, or why it leaves the saga to another release for now.
pub(crate) fn decide(saga: &Orphan<'_>, release: &Release<'_>, now: u64) -> Result<Takeover, String> {
    let mut takeover = Takeover::new(saga, release);

    let is_grace_over = now >= grace_start(saga.head, release.started).saturating_add(release.grace);
    if !is_grace_over && let Some(obstacle) = takeover.first_obstacle(saga) {
        return Err(obstacle);
    }

    // No other release is waited for here, since it would end in the same way.
    if saga.crashes.is_loop()
        && let Next::Do(steps) | Next::Undo(steps) = saga.state.next(saga.plan, StepSet::EMPTY)
    {
        takeover.crashing = steps.first().map(|step| (step, saga.state.is_undoing));
    }
    Ok(takeover)
}

/// The start of a saga's grace period, for an engine that was built at the time `started`. After an outage,
/// all leases have ended long ago, and the right release may start a moment after this one. The first engine
/// stores the result as the end of the lease, and marks the saga as waiting.
pub(crate) fn grace_start(head: &Head, started: u64) -> u64 {
    if is_waiting(head) {
        head.lease.until
    } else {
        head.lease.until.max(started)
    }
}

/// Whether a saga is parked only because another release met obstacles, and `release` meets none.
pub(crate) fn can_resume(mut saga: Orphan<'_>, stuck: &[StuckStep], release: &Release<'_>) -> bool {
    let is_obstacle = |stuck: &StuckStep| stuck.why.starts_with(LACKS) || stuck.why.starts_with(CANNOT_READ);
    saga.state.stuck = StepSet::EMPTY;
    stuck.iter().all(is_obstacle) && Takeover::new(&saga, release).first_obstacle(&saga).is_none()
}

impl Takeover {
    fn new(saga: &Orphan<'_>, release: &Release<'_>) -> Self {
        let steps = saga.plan.steps().iter();
        let definitions: Box<[_]> = steps.map(|step| release.find(&step.name)).collect();

        let mut undoable = StepSet::EMPTY;
        for (step, definition) in definitions.iter().enumerate() {
            if definition.is_some_and(|index| release.plan.undoable.contains(index)) {
                undoable.insert(step);
            }
        }

        let is_serial = saga.plan.parallel_pairs().any(|(first, second)| {
            let pair = definitions[first].zip(definitions[second]);
            pair.is_some_and(|(first, second)| !release.plan.are_parallel(first, second))
        });

        Self {
            definitions,
            undoable,
            value_error: saga.value_error.map(str::to_owned),
            crashing: None,
            is_serial,
        }
    }

    /// The index of the code of `step` in this release.
    pub(crate) fn definition(&self, step: usize) -> Option<usize> {
        self.definitions.get(step).copied().flatten()
    }

    /// Why `step`, or its compensation, must not be called.
    pub(crate) fn obstacle(&self, plan: &Plan, step: usize, is_undo: bool) -> Option<String> {
        let name = plan.name(step);

        if self.definition(step).is_none() {
            Some(format!("{LACKS} a step named {name}"))
        } else if is_undo && !self.undoable.contains(step) {
            Some(format!("{LACKS} the compensation of {name}"))
        } else if let Some(error) = &self.value_error {
            Some(format!("{CANNOT_READ}: {error}"))
        } else if self.crashing == Some((step, is_undo)) {
            Some(Crashes::LOOP_REASON.to_owned())
        } else {
            None
        }
    }

    /// The first obstacle among the calls that the saga may still need.
    fn first_obstacle(&self, saga: &Orphan<'_>) -> Option<String> {
        let (actions, compensations) = saga.state.possible_calls(saga.plan);
        let actions = actions.iter().map(|step| (step, false));
        let compensations = compensations.iter().map(|step| (step, true));

        actions
            .chain(compensations)
            .find_map(|(step, is_undo)| self.obstacle(saga.plan, step, is_undo))
    }
}

impl Release<'_> {
    /// Whether a saga with `plan` can be an earlier or later version of this release's saga.
    pub(crate) fn has_any_step_of(&self, plan: &Plan) -> bool {
        plan.steps().iter().any(|step| self.find(&step.name).is_some())
    }

    /// The index of the step that has or had this name.
    fn find(&self, name: &str) -> Option<usize> {
        let rename = self.renames.iter().find(|rename| rename.old == name);
        self.plan.find(rename.map_or(name, |rename| &rename.new))
    }
}

/// Checks that each old name stands for exactly one step of `plan`.
pub(crate) fn check_renames(plan: &Plan, renames: &[Rename]) -> Result<(), String> {
    for (index, Rename { old, new }) in renames.iter().enumerate() {
        let renamed = || format!("{} is renamed to {}", excerpt(old), excerpt(new));

        if plan.find(new).is_none() {
            return Err(format!("{}, but no step has that name", renamed()));
        }
        if plan.find(old).is_some() {
            return Err(format!("{}, but a step still has that name", renamed()));
        }
        if renames[..index].iter().any(|earlier| earlier.old == *old) {
            return Err(format!("{} is renamed twice", excerpt(old)));
        }
    }

    Ok(())
}
