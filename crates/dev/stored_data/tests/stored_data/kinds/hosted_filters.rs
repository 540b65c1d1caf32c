//! Bloom filters on Redis: one with the defaults, and one with its own prefix, segments and seed.

use filters::{Answer, HostedBloom, KeyHasher, Membership, Plan, Xxh3, fingerprint};

use super::filter_files::{KEYS, hashes, keys, other_keys};
use crate::{
    Result,
    kind::{Kind, Medium},
    site::Place,
};

/// Announced to the default filter after its rebuild.
const LATE_KEY: &[u8] = b"late";

pub(super) fn kinds() -> Vec<Kind> {
    vec![Kind::new("hosted_filters", "760baa3", &[Medium::Redis], check).written_by(write)]
}

fn open(place: &Place) -> Result<[(HostedBloom, Xxh3); 2]> {
    let seeded = Xxh3::seeded(42);
    let custom = HostedBloom::builder()
        .prefix("users")
        .segments(2)
        .hasher(fingerprint(&seeded))
        .build(place.redis())?;
    Ok([
        (HostedBloom::new(place.redis())?, Xxh3::default()),
        (custom, seeded),
    ])
}

async fn write(place: &Place) -> Result {
    let filters = open(place)?;
    let plans = [Plan::for_rate(KEYS, 0.01)?, Plan::for_bits(KEYS, 12.0)?];
    for ((filter, hasher), plan) in filters.iter().zip(plans) {
        filter
            .rebuild(plan, &mut hashes(*hasher, &keys()).into_iter())
            .await?;
    }

    let (default, hasher) = &filters[0];
    default.announce(&[hasher.hash(LATE_KEY)]).await?.settle();
    Ok(())
}

async fn check(place: &Place) -> Result {
    let filters = open(place)?;
    let (default, hasher) = &filters[0];
    assert_eq!(default.check(&[hasher.hash(LATE_KEY)]).await?, [Answer::Maybe]);

    for (filter, hasher) in filters {
        let (present, others) = (hashes(hasher, &keys()), hashes(hasher, &other_keys()));
        let count = async |hashes: &[u64], wanted| -> Result<usize> {
            let answers = filter.check(hashes).await?;
            Ok(answers.into_iter().filter(|answer| *answer == wanted).count())
        };

        assert_eq!(
            count(&present, Answer::Maybe).await?,
            present.len(),
            "keys are missing"
        );
        let absent = count(&others, Answer::Absent).await?;
        assert!(absent > 9_500, "only {absent} keys are ruled out");
        let state = filter.state().await?;
        assert_eq!((state.epoch, state.rebuilding), (1, false));

        filter.announce(&others[..100]).await?.settle();
        assert_eq!(count(&others[..100], Answer::Maybe).await?, 100);

        let plan = Plan::for_rate(KEYS, 0.01)?;
        assert_eq!(filter.rebuild(plan, &mut present.into_iter()).await?.epoch, 2);
        let stats = filter.stats();
        assert_eq!((stats.undecodable, stats.missing, stats.unknown), (0, 0, 0));
    }
    Ok(())
}
