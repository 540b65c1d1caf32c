//! Bloom filters on Redis: one with the defaults, and one with its own prefix, segments and seed.

use backends::Ack;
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
        (HostedBloom::new(place.redis(), "filter")?, Xxh3::default()),
        (custom, seeded),
    ])
}

async fn write(place: &Place) -> Result {
    let filters = open(place)?;
    let plans = [Plan::for_rate(KEYS, 0.01)?, Plan::for_bits(KEYS, 12.0)?];
    for ((filter, hasher), plan) in filters.iter().zip(plans) {
        filter
            .rebuild(plan, &mut filters::scan(async || Ok(hashes(*hasher, &keys()))))
            .await?;
    }

    let (default, hasher) = &filters[0];
    default.announce(&[hasher.hash(LATE_KEY)]).await?.settle();
    Ok(())
}

async fn check(place: &Place) -> Result {
    let filters = open(place)?;

    // A handle that relies on acknowledgements reads the stored bits, wherever they were built.
    let trusting = HostedBloom::builder().prefix("filter").ack(Ack::Replicas(1));
    let trusting = trusting.build(place.redis())?;
    let hasher = Xxh3::default();
    assert_eq!(trusting.check(&[hasher.hash(LATE_KEY)]).await?, [Answer::Maybe]);
    assert!(
        !trusting
            .check(&hashes(hasher, &keys()))
            .await?
            .contains(&Answer::Absent)
    );
    assert!(
        trusting
            .check(&hashes(hasher, &other_keys()))
            .await?
            .contains(&Answer::Absent)
    );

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

        // This is not the server on which the filter was built, so it may lack keys.
        assert_eq!(count(&others, Answer::Absent).await?, 0);
        let state = filter.state().await?;
        assert_eq!((state.epoch, state.rebuilding), (0, false));

        filter.announce(&others[..100]).await?.settle();

        let mut scan = filters::scan(async || Ok(present.clone()));
        let rebuilt = filter.rebuild(Plan::for_rate(KEYS, 0.01)?, &mut scan).await?;
        assert_eq!(rebuilt.epoch, 2);
        assert_eq!(count(&others[..100], Answer::Maybe).await?, 100);
        let absent = count(&others, Answer::Absent).await?;
        assert!(absent > 9_500, "only {absent} keys are ruled out");

        let stats = filter.stats();
        assert_eq!((stats.undecodable, stats.missing), (0, 0));
    }
    Ok(())
}
