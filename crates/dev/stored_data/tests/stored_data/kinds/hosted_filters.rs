//! Bloom filters on Redis: one with the defaults, and one with its own prefix, segments and seed.
//!
//! A table is stored with its *origin*, which has the replication id (the *history*) of the server that built it.

use backends::Ack;
use filters::{Answer, HostedBloom, KeyHasher, Membership, Plan, Xxh3, fingerprint};

use super::filter_files::{KEYS, hashes, keys, other_keys};
use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
};

/// Announced to the default filter after its rebuild.
const LATE_KEY: &[u8] = b"late";

/// Has the history of the server on which the filters were built.
const HISTORY_FILE: &str = "redis-history";

pub(super) fn kinds() -> Vec<Kind> {
    let redis = &[Medium::Redis];
    vec![
        Kind::new("hosted_filters", "760baa3", redis, check).written_by(write),
        Kind::new("hosted_filter_origins", "de6869ea", redis, check_origins).written_by(write_history),
    ]
}

fn open(location: &Location) -> Result<[(HostedBloom, Xxh3); 2]> {
    let seeded = Xxh3::seeded(42);
    let custom = HostedBloom::builder()
        .prefix("users")
        .segments(2)
        .hasher(fingerprint(&seeded))
        .build(location.redis())?;
    Ok([
        (HostedBloom::new(location.redis(), "filter")?, Xxh3::default()),
        (custom, seeded),
    ])
}

async fn write(location: &Location) -> Result {
    let filters = open(location)?;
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

async fn check(location: &Location) -> Result {
    let filters = open(location)?;

    // Acknowledgements do not vouch for bits that were built on another server.
    let waiting = HostedBloom::builder().prefix("filter").ack(Ack::Replicas(1));
    let waiting = waiting.build(location.redis())?;
    let hasher = Xxh3::default();
    let all = [hashes(hasher, &keys()), hashes(hasher, &other_keys())].concat();
    assert!(!waiting.check(&all).await?.contains(&Answer::Absent));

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

async fn write_history(location: &Location) -> Result {
    location.write(HISTORY_FILE, history(location).await?)
}

/// On a server that has run since they were built, the filters rule out keys without a rebuild.
async fn check_origins(location: &Location) -> Result {
    adopt_history(location).await?;

    let waiting = HostedBloom::builder().prefix("filter").ack(Ack::Replicas(1));
    let waiting = waiting.build(location.redis())?;
    let hasher = Xxh3::default();
    assert_eq!(waiting.check(&[hasher.hash(LATE_KEY)]).await?, [Answer::Maybe]);
    let answers = waiting.check(&hashes(hasher, &other_keys())).await?;
    assert!(answers.contains(&Answer::Absent));

    for (filter, hasher) in open(location)? {
        let answers = filter.check(&hashes(hasher, &other_keys())).await?;
        let absent = answers.iter().filter(|answer| **answer == Answer::Absent).count();
        assert!(absent > 9_500, "only {absent} keys are ruled out");

        let added = hasher.hash(b"added");
        filter.announce(&[added]).await?.settle();
        let present = [hashes(hasher, &keys()), vec![added]].concat();
        assert!(!filter.check(&present).await?.contains(&Answer::Absent));
    }
    Ok(())
}

/// Makes this server look like the one that built the filters. Its history cannot be set, so the stored one is replaced.
async fn adopt_history(location: &Location) -> Result {
    let (stored, own) = (location.read(HISTORY_FILE)?, history(location).await?);
    let mut connection = location.redis().connection()?;
    let keys: Vec<Vec<u8>> = redis::cmd("KEYS").arg("*").query_async(&mut connection).await?;
    let values: Vec<Option<Vec<u8>>> = redis::cmd("MGET").arg(&keys).query_async(&mut connection).await?;

    for (key, value) in keys.iter().zip(values) {
        if let Some(token) = value.unwrap_or_default().strip_suffix(&stored[..]) {
            let origin = [token, own.as_bytes()].concat();
            let mut set = redis::cmd("SET");
            set.arg(key).arg(origin).exec_async(&mut connection).await?;
        }
    }
    Ok(())
}

async fn history(location: &Location) -> Result<String> {
    let mut connection = location.redis().connection()?;
    let mut info = redis::cmd("INFO");
    let text: String = info.arg("replication").query_async(&mut connection).await?;

    let id = text.lines().find_map(|line| line.strip_prefix("master_replid:"));
    Ok(id.ok_or("Redis has no replication id")?.to_owned())
}
