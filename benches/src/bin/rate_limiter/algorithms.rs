//! Measures all algorithms of this workspace with 100,000 keys, beside the token bucket.
//!
//! The sliding window log is slower than the token bucket, because it has more cache misses and takes a lock.

use std::time::Duration;

use bench::{BoxError, KeyDistribution};
use peers::{Case, CaseReport, Effort, Inputs, Outcome, Role, Subject};
use rate_limiter::{Algorithm, Limit, Memory, RateLimiter};

use crate::{
    keyed::KEYS,
    quotas::{Amount, HOUR, always},
};

pub(crate) fn cases(
    effort: Effort,
    wanted: &dyn Fn(&str) -> bool,
    reports: &mut Vec<CaseReport>,
) -> Result<(), BoxError> {
    let inputs = Inputs::new((0..KEYS).collect(), KeyDistribution::Uniform, 1)?;
    for outcome in [Outcome::Allow, Outcome::Deny] {
        for algorithm in Algorithm::ALL
            .into_iter()
            .filter(|algorithm| *algorithm != Algorithm::TokenBucket)
        {
            let name =
                format!("algorithms, {algorithm}, u64, uniform, 1 thr, precise, {outcome:?}").to_lowercase();
            if wanted(&name) {
                let subjects = vec![
                    subject(algorithm, Role::Ours, outcome)?,
                    subject(Algorithm::TokenBucket, Role::Rival, outcome)?,
                ];
                reports.push(
                    Case {
                        name,
                        inputs: &inputs,
                        outcome,
                        subjects,
                        bar: bar(algorithm),
                    }
                    .run(effort)?,
                );
            }
        }
    }
    Ok(())
}

/// The maximum time of a decision, as a multiple of the time of the token bucket.
fn bar(algorithm: Algorithm) -> Option<f64> {
    match algorithm {
        Algorithm::FixedWindow | Algorithm::SlidingWindowCounter => Some(1.3),
        Algorithm::SlidingWindowLog => Some(3.0),
        _ => None,
    }
}

fn subject(algorithm: Algorithm, role: Role, outcome: Outcome) -> Result<Subject<u64>, BoxError> {
    let amount = match (algorithm, outcome) {
        // Each of the 100,000 keys is requested every few milliseconds, so the log of a key has about five entries.
        (Algorithm::SlidingWindowLog, Outcome::Allow) => Amount {
            burst: 1_000,
            tokens: 1_000,
            period: Duration::from_millis(20),
        },
        (_, Outcome::Allow) if algorithm.is_windowed() => Amount {
            burst: 1_000_000,
            tokens: 1_000_000,
            period: HOUR,
        },
        _ => always(outcome),
    };
    let limit = Limit::new(algorithm, amount.ours()?)?;
    let limiter = RateLimiter::new(Memory::builder().build::<u64, Limit>()?, limit);
    Ok(Subject::new(algorithm.as_str(), role, move |key| {
        limiter.try_allow(key).unwrap_or(false)
    }))
}
