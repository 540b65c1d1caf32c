//! Measures `SimpleCache::get_with` beside that of moka, with loads that respond at once.

use std::{convert::Infallible, future::ready, hash::Hash, time::Duration};

use bench::{BoxError, KeyDistribution};
use cache::SimpleCache;
use peers::{Case, CaseReport, Effort, Inputs, Outcome, Role, Subject, finish};

use crate::{
    hits::{CAPACITY, KEYS, TTL},
    reads::new_key,
};

/// The maximum time of a hit, as a multiple of the time of moka.
const BAR_OF_HITS: f64 = 0.5;
/// The target for a miss, relative to moka.
const BAR_OF_MISSES: f64 = 1.0;

pub(crate) fn cases(
    effort: Effort,
    wanted: &dyn Fn(&str) -> bool,
    reports: &mut Vec<CaseReport>,
) -> Result<(), BoxError> {
    let zipf = KeyDistribution::Zipf { exponent: 0.99 };

    for threads in [1, 2] {
        let numbers = Inputs::new((0..KEYS).collect(), zipf, threads)?;
        let texts = (0..KEYS).map(|key| format!("tenant-7:user-{key:08}")).collect();
        let texts = Inputs::new(texts, zipf, threads)?;

        for (expiry, ttl) in [("no expiry", None), ("time to live", Some(TTL))] {
            let name = |what: &str| format!("get_with, {threads} thr, {expiry}, {what}");
            let misses = by_number(ttl, |_| new_key());
            let cases = [
                run(
                    name("hit, u64"),
                    &numbers,
                    by_number(ttl, |key| key),
                    BAR_OF_HITS,
                    effort,
                    wanted,
                )?,
                run(
                    name("hit, &str"),
                    &texts,
                    by_text(ttl),
                    BAR_OF_HITS,
                    effort,
                    wanted,
                )?,
                run(name("miss, u64"), &numbers, misses, BAR_OF_MISSES, effort, wanted)?,
            ];
            reports.extend(cases.into_iter().flatten());
        }
    }
    Ok(())
}

fn run<K: Clone + Sync>(
    name: String,
    inputs: &Inputs<K>,
    subjects: Vec<Subject<K>>,
    bar: f64,
    effort: Effort,
    wanted: &dyn Fn(&str) -> bool,
) -> Result<Option<CaseReport>, BoxError> {
    if !wanted(&name) {
        return Ok(None);
    }
    Ok(Some(
        Case {
            name,
            inputs,
            outcome: Outcome::Allow,
            subjects,
            bar: Some(bar),
        }
        .run(effort)?,
    ))
}

/// Returns caches that read `choose(key)`, and check the value.
fn by_number(
    ttl: Option<Duration>,
    choose: impl Fn(u64) -> u64 + Copy + Sync + 'static,
) -> Vec<Subject<u64>> {
    let (ours, moka) = caches::<u64>(ttl);
    vec![
        Subject::new("SimpleCache", Role::Ours, move |key| {
            let key = choose(*key);
            finish(ours.get_with(&key, ready(Ok::<_, Infallible>(key)))) == Ok(key)
        }),
        Subject::new("moka::future", Role::Rival, move |key| {
            let key = choose(*key);
            finish(moka.get_with(key, ready(key))) == key
        }),
    ]
}

/// Returns caches that look up borrowed keys.
fn by_text(ttl: Option<Duration>) -> Vec<Subject<String>> {
    let (ours, moka) = caches::<String>(ttl);
    vec![
        Subject::new("SimpleCache", Role::Ours, move |key: &String| {
            finish(ours.get_with(key.as_str(), ready(Ok::<_, Infallible>(7)))) == Ok(7)
        }),
        Subject::new("moka::future", Role::Rival, move |key: &String| {
            finish(moka.get_with_by_ref(key.as_str(), ready(7))) == 7
        }),
    ]
}

fn caches<K>(ttl: Option<Duration>) -> (SimpleCache<K, u64>, moka::future::Cache<K, u64>)
where
    K: Clone + Eq + Hash + Send + Sync + 'static,
{
    let ours = SimpleCache::builder().max_capacity(CAPACITY as u64);
    let moka = moka::future::Cache::builder().max_capacity(CAPACITY as u64);
    match ttl {
        Some(ttl) => (ours.time_to_live(ttl).build(), moka.time_to_live(ttl).build()),
        None => (ours.time_to_live(Duration::MAX).build(), moka.build()),
    }
}
