//! Measures the hits of `SyncCache` beside those of `moka::sync` and `quick_cache`.

use std::time::Duration;

use bench::{BoxError, KeyDistribution};
use cache::SyncCache;
use peers::{Case, CaseReport, Effort, Inputs, Outcome, Role, Subject};

use crate::hits::{CAPACITY, KEYS, TTL, beside_moka, moka, quick_cache};

/// The maximum time of a hit without an expiry, as a multiple of the time of `quick_cache`, which supports none.
const BAR: f64 = 1.0;
/// The target relative to moka with the same expiry.
const BAR_OF_MOKA: f64 = 0.33;

pub(crate) fn cases(
    effort: Effort,
    wanted: &dyn Fn(&str) -> bool,
    reports: &mut Vec<CaseReport>,
) -> Result<(), BoxError> {
    let zipf = KeyDistribution::Zipf { exponent: 0.99 };

    for threads in [1, 2] {
        let inputs = Inputs::new((0..KEYS).collect(), zipf, threads)?;
        let keys = inputs.keys();

        for (expiry, ttl) in [("no expiry", None), ("time to live", Some(TTL))] {
            let name = format!("sync hit, {threads} thr, {expiry}");
            if !wanted(&name) {
                continue;
            }

            let case = Case {
                name,
                inputs: &inputs,
                outcome: Outcome::Allow,
                subjects: vec![ours(keys, ttl), quick_cache(keys), moka(keys, ttl)],
                bar: ttl.is_none().then_some(BAR),
            };
            let report = case.run(effort)?;
            let to_moka = beside_moka(&report, BAR_OF_MOKA);
            reports.extend([report, to_moka]);
        }
    }
    Ok(())
}

fn ours(keys: &[u64], ttl: Option<Duration>) -> Subject<u64> {
    let builder = SyncCache::builder().max_capacity(CAPACITY as u64);
    let cache = builder.time_to_live(ttl.unwrap_or(Duration::MAX)).build_sync();

    keys.iter().for_each(|key| cache.insert(*key, *key));
    Subject::new("SyncCache", Role::Ours, move |key: &u64| cache.get(key).is_some())
}
