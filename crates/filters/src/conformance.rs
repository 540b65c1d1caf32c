//! The conformance suite: the cases that every backend of [`Membership`](crate::Membership) must pass.
//!
//! Each case gets a [`Fixture`]: two handles on a new filter. If the filter is shared between processes, each
//! handle has its own connection. A case panics when the backend breaks the contract. Operations during a
//! rebuild run in the scan of that rebuild, so no case has to wait for the right moment.

use std::{collections::VecDeque, sync::Arc};

use backends::conformance::{done as expect_ok, kind_of};

use crate::{
    Announced, Answer, BoxFuture, Capability, DynMembership, Error, ErrorKind, Plan, Rebuilt, Result, Scan,
    State,
};

mod checks;
mod rebuilds;
mod shared;

/// The filter that a case runs on.
#[derive(Clone, Debug)]
pub struct Fixture {
    filter: Arc<dyn DynMembership>,
    other: Arc<dyn DynMembership>,
}

backends::conformance_case!(Fixture, Capability);

/// Returns all cases.
#[must_use]
pub fn cases() -> Vec<Case> {
    [checks::cases, rebuilds::cases, shared::cases]
        .into_iter()
        .flat_map(|cases| cases())
        .collect()
}

impl Fixture {
    /// Creates a fixture from two handles on a new filter.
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

    /// Checks `hashes`, and that `look` agrees wherever it has an answer.
    async fn check(&self, hashes: &[u64]) -> Vec<Answer> {
        let answers = expect_ok(self.filter.check(hashes).await);
        assert_eq!(answers.len(), hashes.len());

        for (hash, answer) in hashes.iter().zip(&answers) {
            let quick = self.filter.look(*hash);
            assert!(
                quick.is_none_or(|quick| quick == *answer),
                "`look` returns {quick:?}, and `check` {answer:?}"
            );
        }

        answers
    }

    /// Checks that all `hashes` are `Maybe`.
    async fn assert_maybe(&self, hashes: &[u64]) {
        let answers = self.check(hashes).await;
        let lost = answers.iter().filter(|answer| **answer == Answer::Absent).count();
        assert_eq!(lost, 0, "of {} keys", hashes.len());
    }

    /// Returns the share of `hashes` that are `Maybe`.
    async fn maybe_ratio(&self, hashes: &[u64]) -> f64 {
        let answers = self.check(hashes).await;
        answers.iter().filter(|answer| **answer == Answer::Maybe).count() as f64 / hashes.len() as f64
    }

    /// Checks that nearly all `hashes` are `Absent`.
    async fn assert_absent(&self, hashes: &[u64]) {
        let share = self.maybe_ratio(hashes).await;
        assert!(
            share < 0.05,
            "{share} of {} absent keys are reported as present",
            hashes.len()
        );
    }

    async fn announce(&self, hashes: &[u64]) -> Announced {
        expect_ok(self.filter.announce(hashes).await)
    }

    async fn state(&self) -> State {
        expect_ok(self.filter.state().await)
    }

    /// Rebuilds for `items` keys at a rate of 1 %, from the keys of `scan`.
    async fn try_rebuild(&self, items: u64, scan: impl Into<ScriptedScan>) -> Result<Rebuilt> {
        self.filter.rebuild(plan(items), &mut scan.into()).await
    }

    async fn rebuild(&self, items: u64, scan: impl Into<ScriptedScan>) -> Rebuilt {
        expect_ok(self.try_rebuild(items, scan).await)
    }
}

type Step = Box<dyn FnOnce() -> BoxFuture<'static, Result<Vec<u64>>> + Send>;

/// A scan that runs an operation before each batch.
#[derive(Default)]
struct ScriptedScan(VecDeque<Step>);

impl ScriptedScan {
    fn batch(self, hashes: Vec<u64>) -> Self {
        self.then(move || async { Ok(hashes) })
    }

    /// Appends a step, which runs when the rebuild requests the next batch, and returns that batch.
    fn then<F: Future<Output = Result<Vec<u64>>> + Send + 'static>(
        mut self,
        step: impl FnOnce() -> F + Send + 'static,
    ) -> Self {
        self.0.push_back(Box::new(move || Box::pin(step())));
        self
    }

    /// Appends a step that fails, as if the database were down.
    fn failing(self) -> Self {
        self.then(|| async {
            Err(Error::new(
                ErrorKind::Unavailable,
                "rows",
                "scan",
                "the database is gone",
            ))
        })
    }
}

impl From<Vec<u64>> for ScriptedScan {
    fn from(hashes: Vec<u64>) -> Self {
        let batches = hashes.chunks(1_000).map(<[u64]>::to_vec);
        batches.fold(Self::default(), Self::batch)
    }
}

impl Scan for ScriptedScan {
    fn next<'a>(&'a mut self, hashes: &'a mut Vec<u64>) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async {
            let Some(step) = self.0.pop_front() else {
                return Ok(false);
            };
            hashes.extend(step().await?);
            Ok(true)
        })
    }
}

fn plan(items: u64) -> Plan {
    expect_ok(Plan::for_rate(items, 0.01))
}

/// Returns the hashes of `count` keys. Each `seed` gives a set of its own.
fn keys(seed: u64, count: u64) -> Vec<u64> {
    (0..count)
        .map(|number| xxhash_rust::xxh3::xxh3_64_with_seed(&number.to_le_bytes(), seed))
        .collect()
}

/// Returns keys that no case announces and no scan returns.
fn absent_keys() -> Vec<u64> {
    keys(1_000, 2_000)
}
