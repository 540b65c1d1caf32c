//! Measures reads through a `SyncCache` that is too small for its keys, so that hits, loads and evictions mix,
//! and reads that all miss.
//!
//! No cache has an expiry, and all other settings are the defaults. A load takes no time.

use std::{convert::Infallible, time::Duration};

use bench::{BoxError, KeyDistribution};
use cache::SyncCache;
use peers::{Case, CaseReport, Effort, Inputs, Outcome, Role, Subject};

use crate::{
    hits::{KEYS, beside_moka},
    reads::new_key,
};

/// About 90 % of the reads are hits with this many entries.
const CAPACITY: u64 = 24_000;
/// The maximum time, as a multiple of the time of the faster call of `quick_cache`.
const BAR: f64 = 1.25;
/// The maximum time, as a multiple of the time of moka.
const BAR_OF_MOKA: f64 = 0.33;

pub(crate) fn cases(
    effort: Effort,
    wanted: &dyn Fn(&str) -> bool,
    reports: &mut Vec<CaseReport>,
) -> Result<(), BoxError> {
    for threads in [1, 2] {
        let zipf = KeyDistribution::Zipf { exponent: 0.99 };
        let inputs = Inputs::new((0..KEYS).collect(), zipf, threads)?;
        let mut run = |name, subjects| {
            let case = Case {
                name,
                inputs: &inputs,
                outcome: Outcome::Allow,
                subjects,
                bar: Some(BAR),
            };
            let report = case.run(effort)?;
            let to_moka = beside_moka(&report, BAR_OF_MOKA);
            reports.extend([report, to_moka]);
            Ok::<(), BoxError>(())
        };

        let name = format!("evicting reads, {threads} thr");
        if wanted(&name) {
            let name = format!("{name}, {:.0} % hits", hit_percent(&inputs));
            run(name, subjects(|key| key))?;
        }

        let name = format!("sync miss, {threads} thr");
        if wanted(&name) {
            run(name, subjects(|_| new_key()))?;
        }
    }
    Ok(())
}

/// Returns caches that read `choose(key)`, and check the value.
fn subjects(choose: impl Fn(u64) -> u64 + Copy + Sync + 'static) -> Vec<Subject<u64>> {
    let ours = without_expiry();
    let [peer, with_get] = [CAPACITY as usize; 2].map(quick_cache::sync::Cache::new);
    let moka = moka::sync::Cache::new(CAPACITY);

    vec![
        // A hit of `get_or_insert_with` is slower than one of `get`, and a miss is slower after `get`.
        Subject::new("quick_cache, get first", Role::Rival, move |key: &u64| {
            let key = choose(*key);
            let load = || with_get.get_or_insert_with(&key, || Ok::<_, Infallible>(key));
            with_get.get(&key).map_or_else(load, Ok) == Ok(key)
        }),
        Subject::new("quick_cache", Role::Rival, move |key: &u64| {
            let key = choose(*key);
            peer.get_or_insert_with(&key, || Ok::<_, Infallible>(key)) == Ok(key)
        }),
        Subject::new("moka", Role::Other, move |key: &u64| {
            let key = choose(*key);
            moka.get_with_by_ref(&key, || key) == key
        }),
        Subject::new("SyncCache", Role::Ours, move |key: &u64| {
            let key = choose(*key);
            ours.get_or_insert_with(&key, || key) == key
        }),
    ]
}

/// Returns the share of hits in a `SyncCache` that is warm.
fn hit_percent(inputs: &Inputs<u64>) -> f64 {
    const BLOCKS: usize = 1_024;
    const BLOCK_LEN: usize = 1_024;

    let cache = without_expiry();
    let count_loads = || {
        let mut loads = 0_u32;
        for key in (0..BLOCKS).flat_map(|block| inputs.block(0, block, BLOCK_LEN)) {
            cache.get_or_insert_with(key, || loads += 1);
        }
        loads
    };

    count_loads();
    100.0 - 100.0 * f64::from(count_loads()) / (BLOCKS * BLOCK_LEN) as f64
}

fn without_expiry<V: Clone + Send + Sync + 'static>() -> SyncCache<u64, V> {
    let builder = SyncCache::builder().max_capacity(CAPACITY);
    builder.time_to_live(Duration::MAX).build_sync()
}
