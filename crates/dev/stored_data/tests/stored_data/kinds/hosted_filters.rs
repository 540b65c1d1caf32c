//! Bloom filters on Redis: one with the defaults, and one with its own prefix, segments and seed.
//!
//! A table is stored with its *origin*, which has the replication id (the *history*) of the server that built it.

use std::ops::Range;

use backends::Ack;
use filters::{Answer, HostedBloom, KeyHasher, Membership, Plan, Xxh3, fingerprint, redis::HostedBuilder};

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

type Settings = fn() -> HostedBuilder;

pub(super) fn kinds() -> Vec<Kind> {
    let redis = &[Medium::Redis];
    vec![
        Kind::new("hosted_filters", "760baa3", redis, check).written_by(write),
        Kind::new("hosted_filter_bits", "760baa3", redis, check_bits),
        Kind::new("hosted_filter_origins", "de6869ea", redis, check_origins).written_by(write_history),
    ]
}

/// Returns the prefix, the settings and the hasher of each filter.
fn builders() -> [(&'static str, Settings, Xxh3); 2] {
    let default = || HostedBloom::builder().prefix("filter");
    let custom = || {
        let builder = HostedBloom::builder().prefix("users").segments(2);
        builder.hasher(fingerprint(&Xxh3::seeded(42)))
    };
    [
        ("filter", default, Xxh3::default()),
        ("users", custom, Xxh3::seeded(42)),
    ]
}

fn open(location: &Location) -> Result<[(HostedBloom, Xxh3); 2]> {
    let [_, (_, custom, seeded)] = builders();
    Ok([
        (HostedBloom::new(location.redis(), "filter")?, Xxh3::default()),
        (custom().build(location.redis())?, seeded),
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
        let count = async |hashes: &[u64], wanted| count(&filter, hashes, wanted).await;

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
    assert_whole(location).await
}

/// A filter answers `Maybe` for a table from another server, whatever its bits are. So this gives every table the origin
/// that it would have here, also in the archives that have no origins.
async fn check_bits(location: &Location) -> Result {
    /// Where a head has the token of the table in use.
    const TOKEN: Range<usize> = 24..32;

    let history = history(location).await?;
    let mut connection = location.redis().connection()?;
    let heads: Vec<String> = redis::cmd("KEYS")
        .arg("{*}:head")
        .query_async(&mut connection)
        .await?;

    for key in heads {
        let head: Vec<u8> = redis::cmd("GET").arg(&key).query_async(&mut connection).await?;
        let mut set = redis::cmd("SET");
        set.arg(key.replace(":head", ":origin"))
            .arg([&head[TOKEN], history.as_bytes()].concat());
        set.exec_async(&mut connection).await?;
    }
    assert_whole(location).await
}

/// Asserts that the filter of each prefix has all its keys, rules out others, and takes new ones.
async fn assert_whole(location: &Location) -> Result {
    for (prefix, builder, hasher) in builders() {
        let filter = builder().build(location.redis())?;
        let waiting = builder().ack(Ack::Replicas(1)).build(location.redis())?;

        let (mut present, others) = (hashes(hasher, &keys()), hashes(hasher, &other_keys()));
        present.extend((prefix == "filter").then(|| hasher.hash(LATE_KEY)));

        for handle in [&filter, &waiting] {
            assert_eq!(
                count(handle, &present, Answer::Absent).await?,
                0,
                "{prefix} lacks keys"
            );

            // One segment that rules out nothing would exceed this.
            let passed = count(handle, &others, Answer::Maybe).await?;
            assert!(
                passed < others.len() / 100,
                "{prefix} lets {passed} other keys pass"
            );

            let (state, stats) = (handle.state().await?, handle.stats());
            assert_eq!((state.epoch, state.rebuilding), (1, false), "{prefix}");
            assert_eq!(
                (stats.undecodable, stats.missing, stats.unknown),
                (0, 0, 0),
                "{prefix}"
            );
        }

        filter.announce(&others[..100]).await?.settle();
        present.extend(&others[..100]);
        for handle in [&filter, &waiting] {
            let absent = count(handle, &present, Answer::Absent).await?;
            assert_eq!(absent, 0, "{prefix} lacks new keys");
        }
    }
    Ok(())
}

async fn count(filter: &HostedBloom, hashes: &[u64], wanted: Answer) -> Result<usize> {
    let answers = filter.check(hashes).await?;
    Ok(answers.into_iter().filter(|answer| *answer == wanted).count())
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
