//! The steps of a saga and their order. A saga keeps the plan that it began with in its first record, so that
//! a later release finishes it by the same steps.
//!
//! The order is a graph in which each step waits only for steps with lower indices. *Forward* steps
//! cannot be undone, and the first of them is the *pivot*.
//!
//! The stored form is the number of steps, and for each a byte of flags, the set of its predecessors, and
//! its name.

use std::iter;

use crate::codec::{Reader, put, put_bytes};

/// A set of steps: one bit for each, by its index.
pub(crate) type StepSet = u64;

/// The number of steps that fit into a [`StepSet`].
pub(crate) const MAX_STEPS: usize = 64;
/// The longest name of a step in bytes.
const MAX_NAME_LEN: usize = 64;

const HAS_UNDO: u8 = 1;
const IS_FORWARD: u8 = 2;

/// The set that contains one step; empty if the index does not fit.
pub(crate) const fn one(step: usize) -> StepSet {
    shift(1, step)
}

/// Increases the indices of all steps in `set` by `by`.
pub(crate) const fn shift(set: StepSet, by: usize) -> StepSet {
    if by < MAX_STEPS { set << by } else { 0 }
}

/// The indices of the steps in `set`, in ascending order.
pub(crate) fn each(mut set: StepSet) -> impl Iterator<Item = usize> {
    iter::from_fn(move || {
        let step = (set != 0).then(|| set.trailing_zeros() as usize);
        // Clears the lowest bit.
        set &= set.wrapping_sub(1);
        step
    })
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlannedStep {
    pub(crate) name: Box<str>,
    /// The steps that directly precede this one.
    pub(crate) after: StepSet,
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
            return Err(format!("a saga of {count} steps: use 1 to {MAX_STEPS}"));
        }

        let mut undoable = 0;
        let mut forward = 0;
        for (index, step) in steps.iter().enumerate() {
            let name = &step.name;
            if !(1..=MAX_NAME_LEN).contains(&name.len())
                || name.contains(|c: char| c == '/' || c.is_control())
            {
                return Err(format!(
                    "{name:?} is not a valid name of a step: use 1 to {MAX_NAME_LEN} bytes without / and control characters"
                ));
            }

            if steps[..index].iter().any(|other| other.name == *name) {
                return Err(format!("two steps are named {name}"));
            }

            // True if the set has the bit of this step, or a higher one.
            if step.after >= one(index) {
                return Err(format!("{name} comes before a step that it waits for"));
            }

            if forward != 0 && !step.is_forward {
                return Err(format!("{name} can be undone, but comes after the pivot"));
            }

            undoable |= if step.has_undo { one(index) } else { 0 };
            forward |= if step.is_forward { one(index) } else { 0 };
        }

        // From the last step backwards, so that the successors of each are complete when they are passed on.
        let mut successors = vec![0; count].into_boxed_slice();
        for index in (0..count).rev() {
            for before in each(steps[index].after) {
                successors[before] |= one(index) | successors[index];
            }
        }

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
        let mut reader = Reader(bytes);
        let count = reader.step().filter(|count| *count <= MAX_STEPS)?;

        let mut steps = Vec::with_capacity(count);
        for _ in 0..count {
            let flags = reader.byte()?;
            steps.push(PlannedStep {
                after: reader.number()?,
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

    pub(crate) fn name(&self, step: usize) -> &str {
        self.steps.get(step).map_or("", |step| &step.name)
    }

    /// All direct and indirect successors of `step`.
    pub(crate) fn successors(&self, step: usize) -> StepSet {
        self.successors.get(step).copied().unwrap_or(0)
    }

    /// The pivot, as a set; empty if there is none.
    pub(crate) const fn pivot(&self) -> StepSet {
        // The lowest bit of the set.
        self.forward & self.forward.wrapping_neg()
    }

    /// The steps whose predecessors are all in `done`.
    pub(crate) fn ready(&self, done: StepSet) -> StepSet {
        let is_ready = |(_, step): &(usize, &PlannedStep)| step.after & !done == 0;
        self.steps
            .iter()
            .enumerate()
            .filter(is_ready)
            .fold(0, |set, (index, _)| set | one(index))
    }

    /// The set of all steps.
    pub(crate) fn all(&self) -> StepSet {
        StepSet::MAX >> (MAX_STEPS - self.steps.len())
    }
}

/// The stored form of a plan.
fn encode(steps: &[PlannedStep]) -> Vec<u8> {
    let mut bytes = Vec::new();
    put(&mut bytes, steps.len() as u64);

    for step in steps {
        let undo_flag = if step.has_undo { HAS_UNDO } else { 0 };
        let forward_flag = if step.is_forward { IS_FORWARD } else { 0 };
        bytes.push(undo_flag | forward_flag);
        put(&mut bytes, step.after);
        put_bytes(&mut bytes, step.name.as_bytes());
    }

    bytes
}
