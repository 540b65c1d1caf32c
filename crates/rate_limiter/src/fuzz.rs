//! Properties that hold for any input. Seeded tests check them, and so do the targets in `fuzz/`.

#![allow(
    clippy::missing_panics_doc,
    reason = "each function panics if its property is broken"
)]

use crate::{Algorithm, Limit, LimitState, Quota, Rule, encoding};

/// The time of all decisions, in microseconds.
const NOW: u64 = 1_700_000_000_000_000;

/// A quota is refused, or is read back from its own text. Every limit with it admits a first request.
pub fn quota(bytes: &[u8]) {
    let Ok(Ok(quota)) = str::from_utf8(bytes).map(str::parse::<Quota>) else {
        return;
    };

    assert_eq!(quota.to_string().parse(), Ok(quota));

    for algorithm in Algorithm::ALL {
        if let Ok(limit) = Limit::new(algorithm, quota) {
            assert!(
                limit.take(&mut LimitState::default(), NOW, 1).is_allowed(),
                "{algorithm}"
            );
        }
    }
}

/// A stored state is refused, or is stored again without a change.
pub fn state(bytes: &[u8]) {
    let Some(state) = encoding::decode(bytes) else {
        return;
    };
    assert_eq!(encoding::decode(&encoding::encode(&state)), Some(state));
}

#[cfg(test)]
mod tests {
    use testkit::check_mutations;

    use super::*;

    #[test]
    fn any_quota_is_refused_or_read_back_from_its_text() {
        let samples = [
            "100/s",
            "5/30s",
            "2.5k/min burst 20",
            "10 requests per 2 days, burst 1_000",
            "1/us",
        ];
        check_mutations(&samples, quota);
    }

    #[test]
    fn any_state_is_refused_or_stored_again_without_a_change() {
        let quota: Quota = "9999/7s".parse().unwrap();
        let mut limits = Algorithm::ALL
            .map(|algorithm| Limit::new(algorithm, quota).unwrap())
            .to_vec();
        limits.push(Limit::all_of(limits.clone()).unwrap());

        let mut samples = Vec::new();
        for limit in limits {
            let mut state = LimitState::default();
            // The decisions do not matter. The requests only fill the state, as a sample to mutate.
            let _ = limit.take(&mut state, NOW, 3);
            let _ = limit.take(&mut state, NOW + 1_000, 5);
            samples.push(encoding::encode(&state));
        }

        check_mutations(&samples, state);
    }
}
