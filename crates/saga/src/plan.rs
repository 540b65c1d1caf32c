//! The steps of a saga and their order. A saga keeps the plan that it began with in its first record, so that
//! a later release finishes it by the same steps.
//!
//! The order is a graph in which each step waits only for steps with lower indices. *Forward* steps
//! cannot be undone, and the first of them is the *pivot*.
//!
//! The stored form is the number of steps, and for each a byte of flags, the set of its predecessors, and
//! its name.

use backends::__private::quote;

use crate::{
    codec::{Reader, put_bytes, put_number},
    step_set::{MAX_STEPS, StepSet},
};

/// The longest name of a step in bytes.
const MAX_NAME_LEN: usize = 64;

// The flags of a step in the stored form.
const HAS_UNDO: u8 = 1;
const IS_FORWARD: u8 = 2;

/// A step without its code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlannedStep {
    pub(crate) name: Box<str>,
    /// The steps that directly precede this one.
    pub(crate) predecessors: StepSet,
    pub(crate) has_undo: bool,
    /// Whether it is the pivot or a step behind it.
    pub(crate) is_forward: bool,
}

/// The validated order of the steps, without their code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    steps: Box<[PlannedStep]>,
    /// For each step, all direct and indirect successors.
    successors: Box<[StepSet]>,
    /// The steps that have a compensation.
    pub(crate) undoable: StepSet,
    /// The pivot and the steps after it.
    pub(crate) forward: StepSet,
    /// The stored form.
    pub(crate) bytes: Box<[u8]>,
}

impl Plan {
    /// Fails with a message for the author of the steps.
    pub(crate) fn new(steps: Vec<PlannedStep>) -> Result<Self, String> {
        let count = steps.len();
        if !(1..=MAX_STEPS).contains(&count) {
            return Err(format!("a saga cannot have {count} steps: use 1 to {MAX_STEPS}"));
        }

        let mut undoable = StepSet::EMPTY;
        let mut forward = StepSet::EMPTY;
        for (index, step) in steps.iter().enumerate() {
            check_step(step, &steps[..index])?;

            if step.has_undo {
                undoable.insert(index);
            }
            if step.is_forward {
                forward.insert(index);
            }
        }

        let successors = find_successors(&steps);
        let bytes = encode(&steps);

        Ok(Self {
            steps: steps.into(),
            successors,
            undoable,
            forward,
            bytes: bytes.into(),
        })
    }

    /// Decodes the stored form. Returns `None` if it is damaged.
    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let count = reader.index().filter(|count| *count <= MAX_STEPS)?;

        let mut steps = Vec::with_capacity(count);
        for _ in 0..count {
            let flags = reader.byte()?;
            steps.push(PlannedStep {
                predecessors: StepSet::from_bits(reader.number()?),
                name: reader.text()?.into(),
                has_undo: flags & HAS_UNDO != 0,
                is_forward: flags & IS_FORWARD != 0,
            });
        }

        Self::new(steps).ok()
    }

    pub(crate) fn steps(&self) -> &[PlannedStep] {
        &self.steps
    }

    /// The name of the step with this index; empty if there is no such step.
    pub(crate) fn name(&self, step: usize) -> &str {
        self.steps.get(step).map_or("", |step| &step.name)
    }

    /// The index of the step with this name.
    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        self.steps.iter().position(|step| &*step.name == name)
    }

    /// Whether two steps may run at the same time.
    pub(crate) fn are_parallel(&self, first: usize, second: usize) -> bool {
        first != second
            && !self.successors(first).contains(second)
            && !self.successors(second).contains(first)
    }

    /// All pairs of steps that may run at the same time, with the lower index first.
    pub(crate) fn parallel_pairs(&self) -> impl Iterator<Item = (usize, usize)> {
        let count = self.steps.len();
        (0..count)
            .flat_map(move |first| (first + 1..count).map(move |second| (first, second)))
            .filter(|&(first, second)| self.are_parallel(first, second))
    }

    /// All direct and indirect successors of `step`.
    pub(crate) fn successors(&self, step: usize) -> StepSet {
        self.successors.get(step).copied().unwrap_or(StepSet::EMPTY)
    }

    /// The first step that cannot be undone, if there is one.
    pub(crate) const fn pivot(&self) -> Option<usize> {
        self.forward.first()
    }

    /// The steps whose predecessors are all in `done`. This includes steps that are done themselves.
    pub(crate) fn ready(&self, done: StepSet) -> StepSet {
        let mut ready = StepSet::EMPTY;
        for (index, step) in self.steps.iter().enumerate() {
            if step.predecessors.is_subset_of(done) {
                ready.insert(index);
            }
        }
        ready
    }

    /// The set of all steps.
    pub(crate) fn all(&self) -> StepSet {
        StepSet::below(self.steps.len())
    }
}

/// Checks that `step` may follow the `earlier` steps.
fn check_step(step: &PlannedStep, earlier: &[PlannedStep]) -> Result<(), String> {
    let name = &step.name;
    let has_valid_length = (1..=MAX_NAME_LEN).contains(&name.len());
    if !has_valid_length || name.contains(|c: char| c == '/' || c.is_control()) {
        return Err(format!(
            "{} is not a valid name for a step: use 1 to {MAX_NAME_LEN} bytes without / or control characters",
            quote(name)
        ));
    }

    if earlier.iter().any(|other| other.name == *name) {
        return Err(format!("two steps are named {name}"));
    }

    if !step.predecessors.is_subset_of(StepSet::below(earlier.len())) {
        return Err(format!("{name} comes before a step that it waits for"));
    }

    let follows_pivot = earlier.iter().any(|other| other.is_forward);
    if follows_pivot && !step.is_forward {
        return Err(format!("{name} can be undone, but comes after the pivot"));
    }
    Ok(())
}

/// For each step, all direct and indirect successors.
fn find_successors(steps: &[PlannedStep]) -> Box<[StepSet]> {
    let mut successors = vec![StepSet::EMPTY; steps.len()].into_boxed_slice();

    // From the last step backwards, so that the successors of each are complete when they are passed on.
    for (index, step) in steps.iter().enumerate().rev() {
        let step_and_successors = StepSet::only(index) | successors[index];
        for predecessor in step.predecessors.iter() {
            successors[predecessor] |= step_and_successors;
        }
    }

    successors
}

/// The stored form of a plan.
fn encode(steps: &[PlannedStep]) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_number(&mut bytes, steps.len() as u64);

    for step in steps {
        let undo_flag = if step.has_undo { HAS_UNDO } else { 0 };
        let forward_flag = if step.is_forward { IS_FORWARD } else { 0 };
        bytes.push(undo_flag | forward_flag);
        put_number(&mut bytes, step.predecessors.bits());
        put_bytes(&mut bytes, step.name.as_bytes());
    }

    bytes
}
