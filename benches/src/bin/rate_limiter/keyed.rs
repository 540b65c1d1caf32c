//! Compares limiters with 100,000 keys.

use std::{hash::Hash, sync::atomic::AtomicU64};

use bench::{BoxError, KeyDistribution};
use clock::{Clock, PreciseClock};
use governor::{RateLimiter as Governor, clock::Clock as GovernorClock};
use parking_lot::Mutex;
use peers::{Case, CaseReport, Effort, Inputs, Outcome, Role, Subject};
use rate_limiter::{__private::TokenBucket, Limit, Memory, RateLimiter};
use throttlecrab::{PeriodicStore, RateLimiter as Throttlecrab};

use crate::{
    clocks::Clocks,
    direct::touch,
    quotas::{Amount, always},
};

pub(crate) const BAR: f64 = 0.5;
pub(crate) const KEYS: u64 = 100_000;
pub(crate) const ZIPF: KeyDistribution = KeyDistribution::Zipf { exponent: 0.99 };

/// A type of keys.
pub(crate) trait Key: Hash + Eq + Clone + Send + Sync + 'static {
    /// The key as text, for packages that only support text.
    fn text(&self) -> Option<&str>;

    /// The index of the key in an array, if it is a number.
    fn index(&self) -> Option<usize>;
}

impl Key for u64 {
    fn text(&self) -> Option<&str> {
        None
    }

    fn index(&self) -> Option<usize> {
        usize::try_from(*self).ok()
    }
}

impl Key for String {
    fn text(&self) -> Option<&str> {
        Some(self)
    }

    fn index(&self) -> Option<usize> {
        None
    }
}

pub(crate) fn cases(
    clocks: &Clocks,
    effort: Effort,
    wanted: &dyn Fn(&str) -> bool,
    reports: &mut Vec<CaseReport>,
) -> Result<(), BoxError> {
    for threads in [1, 2] {
        for distribution in [KeyDistribution::Uniform, ZIPF] {
            let numbers = Inputs::new((0..KEYS).collect(), distribution, threads)?;
            let name = format!("u64, {distribution}, {threads} thr");
            of_keys(&name, &numbers, clocks, effort, wanted, reports)?;
            let texts = Inputs::new(texts(KEYS), distribution, threads)?;
            let name = format!("String, {distribution}, {threads} thr");
            of_keys(&name, &texts, clocks, effort, wanted, reports)?;
        }
    }
    Ok(())
}

pub(crate) fn texts(keys: u64) -> Vec<String> {
    (0..keys).map(|key| format!("tenant-7:user-{key:08}")).collect()
}

fn of_keys<K: Key>(
    name: &str,
    inputs: &Inputs<K>,
    clocks: &Clocks,
    effort: Effort,
    wanted: &dyn Fn(&str) -> bool,
    reports: &mut Vec<CaseReport>,
) -> Result<(), BoxError> {
    for outcome in [Outcome::Allow, Outcome::Deny] {
        for clock in ["precise", "coarse"] {
            let outcome_name = if outcome == Outcome::Allow {
                "allow"
            } else {
                "deny"
            };
            let name = format!("{name}, {clock}, {outcome_name}");
            if wanted(&name) {
                let subjects = match clock {
                    "precise" => precise(inputs, outcome),
                    _ => subjects(inputs, outcome, &clocks.coarse, &clocks.upkeep),
                };
                let case = Case {
                    name,
                    inputs,
                    outcome,
                    subjects: subjects?,
                    bar: Some(BAR),
                };
                reports.push(case.run(effort)?);
            }
        }
    }
    Ok(())
}

fn precise<K: Key>(inputs: &Inputs<K>, outcome: Outcome) -> Result<Vec<Subject<K>>, BoxError> {
    let clock = governor::clock::DefaultClock::default();
    let mut subjects = subjects(inputs, outcome, &PreciseClock::new(), &clock)?;
    if inputs.keys()[0].text().is_some() {
        subjects.push(throttlecrab(always(outcome)));
    }
    Ok(subjects)
}

fn subjects<K: Key, C, G>(
    inputs: &Inputs<K>,
    outcome: Outcome,
    clock: &C,
    governors: &G,
) -> Result<Vec<Subject<K>>, BoxError>
where
    C: Clock + Clone,
    G: GovernorClock + Clone + Send + Sync + 'static,
{
    let amount = always(outcome);
    let mut subjects = ours(clock, amount)?;
    subjects.extend(governor(governors, amount)?);
    if inputs.keys()[0].index().is_some() {
        subjects.push(floor(clock.clone(), inputs.keys().len(), outcome));
    }
    Ok(subjects)
}

pub(crate) fn ours<K: Key>(
    clock: &(impl Clock + Clone),
    amount: Amount,
) -> Result<Vec<Subject<K>>, BoxError> {
    let quota = amount.ours()?;
    let memory = || Memory::builder().clock(clock.clone());
    let limiter = RateLimiter::new(memory().build::<K, Limit>()?, Limit::token_bucket(quota)?);
    let (typed, rule) = (memory().build::<K, TokenBucket>()?, TokenBucket::new(&quota)?);
    Ok(vec![
        Subject::new("RateLimiter", Role::Ours, move |key: &K| {
            limiter.try_allow(key).unwrap_or(false)
        }),
        Subject::new("Memory, typed", Role::Ours, move |key: &K| {
            typed.try_allow(key, &rule).unwrap_or(false)
        }),
    ])
}

pub(crate) fn governor<K: Key, G>(clock: &G, amount: Amount) -> Result<[Subject<K>; 4], BoxError>
where
    G: GovernorClock + Clone + Send + Sync + 'static,
{
    let quota = amount.governor()?;
    let dashmap = Governor::dashmap_with_clock(quota, clock.clone());
    let hashmap = Governor::hashmap_with_clock(quota, clock.clone());
    let hasher = foldhash::fast::RandomState::default();
    let hashed = Governor::dashmap_with_clock_and_hasher(quota, clock.clone(), hasher.clone());
    let hashed_map = Governor::hashmap_with_clock_and_hasher(quota, clock.clone(), hasher);
    Ok([
        Subject::new("governor dashmap", Role::Rival, move |key: &K| {
            dashmap.check_key(key).is_ok()
        }),
        Subject::new("governor hashmap", Role::Rival, move |key: &K| {
            hashmap.check_key(key).is_ok()
        }),
        Subject::new("governor dashmap with our hash", Role::Rival, move |key: &K| {
            hashed.check_key(key).is_ok()
        }),
        Subject::new("governor hashmap with our hash", Role::Rival, move |key: &K| {
            hashed_map.check_key(key).is_ok()
        }),
    ])
}

/// The package does not support concurrent use, so services need a lock around it.
fn throttlecrab<K: Key>(amount: Amount) -> Subject<K> {
    let limiter = Mutex::new(Throttlecrab::new(PeriodicStore::with_capacity(2 * KEYS as usize)));
    // With a burst of one, the package forgets keys immediately, and denies no request.
    let (burst, tokens) = (i64::from(amount.burst.max(2)), i64::from(amount.tokens));
    let period = i64::try_from(amount.period.as_secs()).unwrap_or(i64::MAX);
    Subject::new("throttlecrab", Role::Other, move |key: &K| {
        #[expect(clippy::disallowed_methods, reason = "the time that this peer asks for")]
        let now = std::time::SystemTime::now();
        let key = key.text().unwrap_or_default();
        limiter
            .lock()
            .rate_limit(key, burst, tokens, period, 1, now)
            .is_ok_and(|(allowed, _)| allowed)
    })
}

/// The minimum cost of a decision with a key: an access to an array instead of a table.
fn floor<K: Key>(clock: impl Clock, keys: usize, outcome: Outcome) -> Subject<K> {
    let words: Box<[AtomicU64]> = (0..keys).map(|_| AtomicU64::new(0)).collect();
    Subject::new("floor", Role::Other, move |key: &K| {
        let word = key.index().and_then(|index| words.get(index));
        word.is_some_and(|word| touch(word, clock.now().as_micros(), outcome))
    })
}
