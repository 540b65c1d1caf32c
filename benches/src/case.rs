use std::{fmt, hint::black_box};

use serde::Serialize;

use crate::{
    Broken, CaseReport, Effort, Inputs, Outcome,
    report::SubjectReport,
    slot::{self, BLOCK},
};

/// The maximum number of rounds, as a multiple of the requested number. Extra rounds replace slots without a
/// valid result.
const MOST_ROUNDS: usize = 4;

/// The role of a subject in a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// An implementation of this workspace, which has to reach the target.
    Ours,
    /// A competitor. The target refers to the fastest one.
    Rival,
    /// Shown for information.
    Other,
}

/// An implementation that is compared.
pub struct Subject<K> {
    pub(crate) name: String,
    role: Role,
    count_allowed: Box<CountAllowed<K>>,
}

/// Requests a decision for each key, and returns the number of allowed requests.
type CountAllowed<K> = dyn Fn(&[K]) -> usize + Sync;

impl<K> Subject<K> {
    /// Creates a subject from `allows`, which decides on one key. Each subject is compiled with its own loop.
    pub fn new(name: &str, role: Role, allows: impl Fn(&K) -> bool + Sync + 'static) -> Self {
        let count_allowed = move |keys: &[K]| {
            keys.iter()
                .map(|key| usize::from(black_box(allows(black_box(key)))))
                .sum()
        };
        Self {
            name: name.to_owned(),
            role,
            count_allowed: Box::new(count_allowed),
        }
    }

    pub(crate) fn count_allowed(&self, keys: &[K]) -> usize {
        (self.count_allowed)(keys)
    }
}

impl<K> fmt::Debug for Subject<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subject")
            .field("name", &self.name)
            .field("role", &self.role)
            .finish_non_exhaustive()
    }
}

/// A comparison of subjects under the same conditions.
#[derive(Debug)]
pub struct Case<'a, K> {
    /// The conditions.
    pub name: String,
    /// The requested keys.
    pub inputs: &'a Inputs<K>,
    /// The expected result to every request.
    pub outcome: Outcome,
    /// The compared implementations.
    pub subjects: Vec<Subject<K>>,
    /// The target: the maximum time of [`Role::Ours`], as a multiple of the time of the fastest rival.
    pub bar: Option<f64>,
}

impl<K: Clone + Sync> Case<'_, K> {
    /// Measures all subjects one after the other in each round. Each round starts with another subject.
    ///
    /// # Errors
    ///
    /// If a subject gives an unexpected result.
    pub fn run(&self, effort: Effort) -> Result<CaseReport, Broken> {
        for subject in &self.subjects {
            // Makes each key known to the subject, and uses up quotas of one or two tokens.
            for _ in 0..2 {
                self.inputs
                    .keys()
                    .chunks(BLOCK)
                    .for_each(|keys| _ = subject.count_allowed(keys));
            }
        }
        let count = self.subjects.len();
        let mut nanos = vec![Vec::with_capacity(effort.rounds); count];
        for round in 0..effort.rounds * MOST_ROUNDS {
            let has_figures =
                |nanos: &Vec<f64>| nanos.iter().filter(|nanos| nanos.is_finite()).count() * 2 > effort.rounds;
            if round >= effort.rounds && nanos.iter().all(has_figures) {
                break;
            }
            for turn in 0..count {
                let index = (round + turn) % count;
                nanos[index].push(slot::measure(
                    &self.subjects[index],
                    self.inputs,
                    self.outcome,
                    effort,
                )?);
            }
        }
        let subjects = self
            .subjects
            .iter()
            .zip(nanos)
            .map(|(subject, nanos)| SubjectReport {
                name: subject.name.clone(),
                role: subject.role,
                nanos,
            });
        Ok(CaseReport {
            name: self.name.clone(),
            bar: self.bar,
            subjects: subjects.collect(),
        })
    }
}
