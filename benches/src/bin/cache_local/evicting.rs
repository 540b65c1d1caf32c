//! Measures reads through a `SyncCache` that is too small for its keys, so that hits, loads and evictions mix.
//!
//! All caches have their default settings and no expiry. A load takes no time.

use std::convert::Infallible;

use bench::{BoxError, KeyDistribution};
use cache::SyncCache;
use peers::{Case, CaseReport, Effort, Inputs, Outcome, Role, Subject};

use crate::hits::{KEYS, beside_moka};

const NAME: &str = "evicting reads";
/// About 90 % of the reads are hits with this many entries.
const CAPACITY: u64 = 24_000;
/// The maximum time, as a multiple of the time of moka.
const BAR_OF_MOKA: f64 = 0.33;

pub(crate) fn cases(
    effort: Effort,
    wanted: &dyn Fn(&str) -> bool,
    reports: &mut Vec<CaseReport>,
) -> Result<(), BoxError> {
    if !wanted(NAME) {
        return Ok(());
    }

    let inputs = Inputs::new((0..KEYS).collect(), KeyDistribution::Zipf { exponent: 0.99 }, 1)?;
    let ours = SyncCache::builder().max_capacity(CAPACITY).build_sync();
    let quick_cache = quick_cache::sync::Cache::new(CAPACITY as usize);
    let moka = moka::sync::Cache::new(CAPACITY);

    let subjects = vec![
        Subject::new("quick_cache", Role::Rival, move |key: &u64| {
            let load = || quick_cache.get_or_insert_with(key, || Ok::<_, Infallible>(*key));
            quick_cache.get(key).map_or_else(load, Ok) == Ok(*key)
        }),
        Subject::new("moka", Role::Other, move |key: &u64| {
            moka.get_with_by_ref(key, || *key) == *key
        }),
        Subject::new("SyncCache", Role::Ours, move |key: &u64| {
            ours.get_or_insert_with(key, || *key) == *key
        }),
    ];
    let case = Case {
        name: format!("{NAME}, {:.0} % hits", hit_percent(&inputs)),
        inputs: &inputs,
        outcome: Outcome::Allow,
        subjects,
        bar: None,
    };

    let report = case.run(effort)?;
    let to_moka = beside_moka(&report, BAR_OF_MOKA);
    reports.extend([report, to_moka]);
    Ok(())
}

/// Returns the share of hits in a `SyncCache` that is warm.
fn hit_percent(inputs: &Inputs<u64>) -> f64 {
    const BLOCKS: usize = 1_024;
    const BLOCK_LEN: usize = 1_024;

    let cache = SyncCache::builder().max_capacity(CAPACITY).build_sync();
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
