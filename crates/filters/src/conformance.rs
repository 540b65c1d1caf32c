//! Conformance tests for your own implementation of [`Membership`](crate::Membership). Requires the `conformance`
//! feature.
//!
//! The tests check that a filter never reports an existing row as absent, even while keys are being added or the
//! filter is being rebuilt from a scan of the database.
//!
//! Run each of the [`cases`] that applies to your backend on a new [`Fixture`]. A case panics if the backend breaks
//! the contract.

use std::{collections::VecDeque, sync::Arc};

use backends::conformance::{done as expect_ok, kind_of};

use crate::{
    Announced, Answer, DynMembership, Error, ErrorKind, Plan, Rebuilt, Result, Scan, State,
    backend::{BoxFuture, Capability},
};

mod checks;
mod rebuilds;
mod shared;

/// The false-positive rate for which the cases plan their filters.
const PLANNED_RATE: f64 = 0.01;
/// The false-positive rate from which a case fails. It leaves a wide margin for chance.
const MAX_OBSERVED_RATE: f64 = 0.05;

/// The filter under test, accessed through two handles. If the filter can be shared between processes, give each
/// handle its own connection.
#[derive(Clone, Debug)]
pub struct Fixture {
    /// The handle that the helper methods use.
    filter: Arc<dyn DynMembership>,
    /// A second handle on the same filter, which stands for another process.
    other: Arc<dyn DynMembership>,
}

// Declares `Case`: a named async test that takes a `Fixture`, and may require a `Capability` of the backend.
backends::conformance_case!(Fixture, Capability);

/// Returns all test cases of the conformance suite.
#[must_use]
pub fn cases() -> Vec<Case> {
    let mut cases = checks::cases();
    cases.extend(rebuilds::cases());
    cases.extend(shared::cases());
    cases
}

impl Fixture {
    /// Creates a fixture from two handles to the same newly created filter.
    pub fn new(filter: Arc<dyn DynMembership>, other: Arc<dyn DynMembership>) -> Self {
        Self { filter, other }
    }

    /// Returns a fixture that uses the second handle, as another process would.
    fn other_handle(&self) -> Self {
        Self {
            filter: Arc::clone(&self.other),
            other: Arc::clone(&self.filter),
        }
    }

    /// Returns the filter's answer for each of `hashes`. Also asserts that `try_check`, the synchronous form of
    /// `check`, gives the same answer or none.
    async fn check(&self, hashes: &[u64]) -> Vec<Answer> {
        let answers = expect_ok(self.filter.check(hashes).await);
        assert_eq!(answers.len(), hashes.len());

        for (hash, answer) in hashes.iter().zip(&answers) {
            if let Some(sync_answer) = self.filter.try_check(*hash) {
                assert_eq!(sync_answer, *answer, "`try_check` and `check` disagree");
            }
        }

        answers
    }

    /// Asserts that the filter answers `Maybe` (may be present) for all `hashes`.
    async fn assert_maybe(&self, hashes: &[u64]) {
        let false_negatives = self.count_answers(hashes, Answer::Absent).await;
        assert_eq!(
            false_negatives,
            0,
            "some of {} existing keys are reported as absent",
            hashes.len()
        );
    }

    /// Asserts that the filter answers `Absent` for all `hashes`, apart from a few false positives.
    async fn assert_absent(&self, hashes: &[u64]) {
        let false_positive_rate = self.maybe_ratio(hashes).await;
        assert!(
            false_positive_rate < MAX_OBSERVED_RATE,
            "the false-positive rate is too high: {false_positive_rate} over {} absent keys",
            hashes.len()
        );
    }

    /// Returns the fraction of `hashes` for which the filter answers `Maybe`.
    async fn maybe_ratio(&self, hashes: &[u64]) -> f64 {
        let maybe_count = self.count_answers(hashes, Answer::Maybe).await;
        maybe_count as f64 / hashes.len() as f64
    }

    async fn count_answers(&self, hashes: &[u64], wanted: Answer) -> usize {
        let answers = self.check(hashes).await;
        answers.iter().filter(|answer| **answer == wanted).count()
    }

    /// Adds `hashes` to the filter. The write of their rows counts as running until the caller settles the
    /// returned `Announced`.
    async fn announce(&self, hashes: &[u64]) -> Announced {
        expect_ok(self.filter.announce(hashes).await)
    }

    async fn state(&self) -> State {
        expect_ok(self.filter.state().await)
    }

    /// Rebuilds the filter with the keys of `scan`, sized for `capacity` keys.
    async fn try_rebuild(&self, capacity: u64, scan: impl Into<ScriptedScan>) -> Result<Rebuilt> {
        let mut scan = scan.into();
        self.filter.rebuild(plan(capacity), &mut scan).await
    }

    /// Like `try_rebuild`, but panics on an error.
    async fn rebuild(&self, capacity: u64, scan: impl Into<ScriptedScan>) -> Rebuilt {
        expect_ok(self.try_rebuild(capacity, scan).await)
    }
}

/// A fake scan of the database. Each time that a rebuild requests a batch of hashes, it runs its next step.
/// A step can also use the filter, so a case can act in the middle of a rebuild without any waiting.
#[derive(Default)]
struct ScriptedScan {
    steps: VecDeque<Step>,
}

/// An async function that returns one batch of hashes.
type Step = Box<dyn FnOnce() -> BoxFuture<'static, Result<Vec<u64>>> + Send>;

impl ScriptedScan {
    /// Appends a step, which returns the next batch.
    fn then<Fut>(mut self, step: impl FnOnce() -> Fut + Send + 'static) -> Self
    where
        Fut: Future<Output = Result<Vec<u64>>> + Send + 'static,
    {
        let boxed_step: Step = Box::new(move || Box::pin(step()));
        self.steps.push_back(boxed_step);
        self
    }

    /// Appends a step that only returns `hashes`.
    fn then_return(self, hashes: Vec<u64>) -> Self {
        self.then(move || async { Ok(hashes) })
    }

    /// Appends a step that fails, as if the database were down.
    fn then_fail(self) -> Self {
        let error = Error::new(ErrorKind::Unavailable, "rows", "scan", "the database is gone");
        self.then(move || async { Err(error) })
    }
}

impl From<Vec<u64>> for ScriptedScan {
    fn from(hashes: Vec<u64>) -> Self {
        const BATCH_LEN: usize = 1_000;

        let mut scan = Self::default();
        for batch in hashes.chunks(BATCH_LEN) {
            scan = scan.then_return(batch.to_vec());
        }

        scan
    }
}

impl Scan for ScriptedScan {
    /// Appends the next batch to `hashes`. Returns `false` once all steps have run.
    fn next<'a>(&'a mut self, hashes: &'a mut Vec<u64>) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async {
            let Some(step) = self.steps.pop_front() else {
                return Ok(false);
            };
            hashes.extend(step().await?);
            Ok(true)
        })
    }
}

/// Returns the dimensions of a filter for `capacity` keys.
fn plan(capacity: u64) -> Plan {
    expect_ok(Plan::for_rate(capacity, PLANNED_RATE))
}

/// Returns the hashes of `count` keys. The same `seed` gives the same keys, and another seed different ones.
fn keys(seed: u64, count: u64) -> Vec<u64> {
    (0..count)
        .map(|number| xxhash_rust::xxh3::xxh3_64_with_seed(&number.to_le_bytes(), seed))
        .collect()
}

/// Returns the hashes of keys that no case adds to its filter.
fn absent_keys() -> Vec<u64> {
    const RESERVED_SEED: u64 = 1_000;
    const COUNT: u64 = 2_000;

    keys(RESERVED_SEED, COUNT)
}
