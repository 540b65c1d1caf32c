//! Compares reads through `SimpleCache` and `SyncCache` with their default settings, which include an expiry.
//!
//! One thread reads, and a load takes no time. `quick_cache` has no expiry, and its faster way of reading counts. moka has our expiry and our
//! hash.

use std::{convert::Infallible, future::ready, hash::Hash};

use bench::{BoxError, KeyDistribution};
use cache::{SimpleCache, SyncCache};
use peers::{Case, CaseReport, Effort, Inputs, Outcome, Role, Subject, finish};

use crate::hits::{TTL, beside_moka};

/// The maximum time, as a multiple of the time of `quick_cache`.
const BAR: f64 = 1.25;
/// The maximum time, as a multiple of the time of moka.
const BAR_OF_MOKA: f64 = 0.33;

const ZIPF: KeyDistribution = KeyDistribution::Zipf { exponent: 0.99 };
const VALUE: u64 = 7;

/// The names of the shapes, with their keys, their distribution, and the capacity of the caches.
const SHAPES: [(&str, u64, KeyDistribution, usize); 3] = [
    ("all hits", 100_000, ZIPF, 200_000),
    ("90 % hits", 100_000, ZIPF, 24_000),
    ("misses", 500_000, KeyDistribution::Uniform, 10_000),
];

pub(crate) fn cases(
    effort: Effort,
    wanted: &dyn Fn(&str) -> bool,
    reports: &mut Vec<CaseReport>,
) -> Result<(), BoxError> {
    of_keys("defaults, u64", |key| key, effort, wanted, reports)?;
    let text = |key| format!("tenant-7:user-{key:08}");
    of_keys("defaults, String", text, effort, wanted, reports)
}

fn of_keys<K: Clone + Eq + Hash + Send + Sync + 'static>(
    name: &str,
    key: fn(u64) -> K,
    effort: Effort,
    wanted: &dyn Fn(&str) -> bool,
    reports: &mut Vec<CaseReport>,
) -> Result<(), BoxError> {
    for (shape, keys, distribution, capacity) in SHAPES {
        let name = format!("{name}, {shape}");
        if !wanted(&name) {
            continue;
        }

        let case = Case {
            name,
            inputs: &Inputs::new((0..keys).map(key).collect(), distribution, 1)?,
            outcome: Outcome::Allow,
            subjects: subjects(capacity),
            bar: Some(BAR),
        };
        let report = case.run(effort)?;
        let to_moka = beside_moka(&report, BAR_OF_MOKA);
        reports.extend([report, to_moka]);
    }
    Ok(())
}

fn subjects<K: Clone + Eq + Hash + Send + Sync + 'static>(capacity: usize) -> Vec<Subject<K>> {
    let load = || Ok::<_, Infallible>(VALUE);
    let (simple, sync) = (SimpleCache::new(capacity as u64), SyncCache::new(capacity as u64));
    let [peer, with_get] = [capacity; 2].map(quick_cache::sync::Cache::<K, u64>::new);
    let moka = moka::sync::Cache::builder()
        .max_capacity(capacity as u64)
        .time_to_live(TTL);
    let moka = moka.build_with_hasher(foldhash::fast::RandomState::default());

    vec![
        Subject::new("SimpleCache", Role::Ours, move |key: &K| {
            finish(simple.try_get_with(key, ready(load()))) == Ok(VALUE)
        }),
        Subject::new("SyncCache", Role::Ours, move |key: &K| {
            sync.get_or_insert_with(key, || VALUE) == VALUE
        }),
        // A hit of `get_or_insert_with` is slower than one of `get`, and a miss is slower after `get`.
        Subject::new("quick_cache, get first", Role::Rival, move |key: &K| {
            let insert = || with_get.get_or_insert_with(key, load);
            with_get.get(key).map_or_else(insert, Ok) == Ok(VALUE)
        }),
        Subject::new("quick_cache", Role::Rival, move |key: &K| {
            peer.get_or_insert_with(key, load) == Ok(VALUE)
        }),
        Subject::new("moka", Role::Other, move |key: &K| {
            moka.get_with_by_ref(key, || VALUE) == VALUE
        }),
    ]
}
