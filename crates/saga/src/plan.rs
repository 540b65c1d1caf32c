//! The steps of a saga and their order. A saga keeps the plan that it began with in its first record, so that
//! a later release finishes it by the same steps.

use std::iter;

use crate::codec::{Reader, put, put_bytes};

/// A set of steps: one bit for each, by its index.
pub(crate) type StepSet = u64;

/// The number of steps that fit into a [`StepSet`].
pub(crate) const MOST_STEPS: usize = 64;
/// The longest name of a step in bytes.
const LONGEST: usize = 64;

const HAS_UNDO: u8 = 1;
const IS_FORWARD: u8 = 2;

/// The set that contains one step; empty if the index does not fit.
pub(crate) const fn one(step: usize) -> StepSet {
    shift(1, step)
}

/// The same steps, with their indices increased by `by`.
pub(crate) const fn shift(set: StepSet, by: usize) -> StepSet {
    if by < MOST_STEPS { set << by } else { 0 }
}

pub(crate) fn each(mut set: StepSet) -> impl Iterator<Item = usize> {
    iter::from_fn(move || {
        let step = (set != 0).then(|| set.trailing_zeros() as usize);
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

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    steps: Box<[PlannedStep]>,
    /// For each step, all direct and indirect successors.
    later: Box<[StepSet]>,
    pub(crate) undoable: StepSet,
    pub(crate) forward: StepSet,
    /// The stored form.
    pub(crate) bytes: Box<[u8]>,
}

impl Plan {
    /// Fails with a message for the author of the steps.
    pub(crate) fn new(steps: Vec<PlannedStep>) -> Result<Self, String> {
        let count = steps.len();
        if !(1..=MOST_STEPS).contains(&count) {
            return Err(format!("a saga of {count} steps: use 1 to {MOST_STEPS}"));
        }

        let mut undoable = 0;
        let mut forward = 0;
        for (place, step) in steps.iter().enumerate() {
            let name = &step.name;
            if !(1..=LONGEST).contains(&name.len()) || name.contains(|c: char| c == '/' || c.is_control()) {
                return Err(format!(
                    "{name:?} is not a valid name of a step: use 1 to {LONGEST} bytes without / and control characters"
                ));
            }

            if steps[..place].iter().any(|other| other.name == *name) {
                return Err(format!("two steps are named {name}"));
            }

            if step.after >= one(place) {
                return Err(format!("{name} comes before a step that it waits for"));
            }

            if forward != 0 && !step.is_forward {
                return Err(format!("{name} can be undone, but comes after the pivot"));
            }

            undoable |= if step.has_undo { one(place) } else { 0 };
            forward |= if step.is_forward { one(place) } else { 0 };
        }

        let mut later = vec![0; count].into_boxed_slice();
        for place in (0..count).rev() {
            for before in each(steps[place].after) {
                later[before] |= one(place) | later[place];
            }
        }

        let mut bytes = Vec::new();
        put(&mut bytes, count as u64);

        for step in &steps {
            let flags =
                if step.has_undo { HAS_UNDO } else { 0 } | if step.is_forward { IS_FORWARD } else { 0 };
            bytes.push(flags);
            put(&mut bytes, step.after);
            put_bytes(&mut bytes, step.name.as_bytes());
        }

        Ok(Self {
            steps: steps.into(),
            later,
            undoable,
            forward,
            bytes: bytes.into(),
        })
    }

    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        let count = reader.step().filter(|count| *count <= MOST_STEPS)?;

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
    pub(crate) fn later(&self, step: usize) -> StepSet {
        self.later.get(step).copied().unwrap_or(0)
    }

    /// The pivot, as a set; empty if there is none.
    pub(crate) const fn pivot(&self) -> StepSet {
        self.forward & self.forward.wrapping_neg()
    }

    /// The steps whose predecessors are all in `done`.
    pub(crate) fn ready(&self, done: StepSet) -> StepSet {
        let is_ready = |(_, step): &(usize, &PlannedStep)| step.after & !done == 0;
        self.steps
            .iter()
            .enumerate()
            .filter(is_ready)
            .fold(0, |set, (place, _)| set | one(place))
    }

    pub(crate) fn all(&self) -> StepSet {
        StepSet::MAX >> (MOST_STEPS - self.steps.len())
    }
}
