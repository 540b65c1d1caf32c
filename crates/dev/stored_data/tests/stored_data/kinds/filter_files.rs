//! Filters in files: encoded ones of every type, a `BloomFilter` as JSON, and the directories of `Local`.

use std::{ops::Range, path::Path};

use filters::{
    Answer, AnyFilter, BloomFilter, Filter, KeyHasher, Keyed, Kind as FilterKind, Local, Membership, Plan,
    Xxh3, fingerprint,
};
use stored_data::copy_directory;
use testkit::Scratch;

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
};

/// The number of [`keys`].
pub(super) const KEYS: u64 = 1_100;

/// The keys that were announced to a directory after its rebuild: settled writes, and unfinished ones.
const SETTLED: Range<u64> = 1_000..1_025;
const UNSETTLED: Range<u64> = 1_025..1_050;

const SEEDS: [u64; 2] = [0, 42];
const JSON_FILE: &str = "bloom-filter.json";

const DIRECTORIES: [(&str, FilterKind); 4] = [
    ("local-closed-bloom", FilterKind::Bloom),
    ("local-closed-ribbon", FilterKind::Ribbon),
    ("local-killed-synced", FilterKind::Bloom),
    ("local-killed-plain", FilterKind::Bloom),
];

pub(super) fn kinds() -> Vec<Kind> {
    let files = &[Medium::Files];
    vec![
        Kind::new("encoded_filters", "760baa3", files, check_encoded).written_by(write_encoded),
        Kind::new("filter_directories", "760baa3", files, check_directories).written_by(write_directories),
        Kind::new("bloom_filter_as_json", "f462ecbf", files, check_json).written_by(write_json),
    ]
}

/// The keys that every filter holds.
pub(super) fn keys() -> Vec<Vec<u8>> {
    let names = (0..100).map(|number| format!("user:{number}").into_bytes());
    numbers(0..1_000).into_iter().chain(names).collect()
}

/// Almost 10,000 keys that no filter holds.
pub(super) fn other_keys() -> Vec<Vec<u8>> {
    numbers(UNSETTLED.end..11_000)
}

pub(super) fn hashes(hasher: Xxh3, keys: &[Vec<u8>]) -> Vec<u64> {
    keys.iter().map(|key| hasher.hash(key)).collect()
}

fn numbers(range: Range<u64>) -> Vec<Vec<u8>> {
    range.map(|number| number.to_be_bytes().to_vec()).collect()
}

fn filter_kinds(location: &Location) -> Vec<FilterKind> {
    let mut kinds = vec![
        FilterKind::Bloom,
        FilterKind::Blocked,
        FilterKind::Counting,
        FilterKind::Fuse8,
        FilterKind::Fuse16,
        FilterKind::Ribbon,
        FilterKind::RFilter,
    ];
    if location.release.has_format_of("b49eeb1d") {
        kinds.push(FilterKind::Split);
    }
    kinds
}

async fn write_encoded(location: &Location) -> Result {
    for kind in filter_kinds(location) {
        for seed in SEEDS {
            let hasher = Xxh3::seeded(seed);
            let filter = AnyFilter::build(kind, Plan::for_bits(KEYS, 10.0)?, &hashes(hasher, &keys()))?;
            let bytes = Keyed::new(filter, hasher).encode();
            location.write(&format!("filters/{kind}-{seed}.bin"), bytes)?;
        }
    }
    Ok(())
}

async fn check_encoded(location: &Location) -> Result {
    let (keys, other_keys) = (keys(), other_keys());
    for kind in filter_kinds(location) {
        for seed in SEEDS {
            let file = format!("filters/{kind}-{seed}.bin");
            let bytes = location.read(&file)?;
            let filter =
                Keyed::decode(&bytes, Xxh3::seeded(seed)).map_err(|error| format!("{file}: {error}"))?;
            assert_eq!((filter.filter().kind(), filter.filter().planned()), (kind, KEYS));

            assert!(keys.iter().all(|key| filter.contains(key)), "{file} lacks a key");
            let false_positives = other_keys.iter().filter(|key| filter.contains(key)).count();
            let bound = if kind == FilterKind::RFilter { 1_500 } else { 200 };
            assert!(
                false_positives < bound,
                "{file}: {false_positives} false positives"
            );

            assert!(
                AnyFilter::decode(&bytes, 1).is_err(),
                "{file} accepts another hasher"
            );
            let rewritten = Keyed::decode(&filter.encode(), Xxh3::seeded(seed))?;
            assert!(
                rewritten.contains(&keys[7]),
                "{file} is damaged when it is written again"
            );
        }
    }
    Ok(())
}

fn open_directory(name: &str, kind: FilterKind, directory: &Path) -> Result<Local> {
    let mut builder = Local::builder()
        .directory(directory)
        .kind(kind)
        .hasher(fingerprint(&Xxh3::default()));
    if name.ends_with("synced") {
        builder = builder.synced();
    }
    Ok(builder.build().map_err(|error| format!("{name}: {error}"))?)
}

#[expect(clippy::mem_forget, reason = "a killed process runs no destructors")]
async fn write_directories(location: &Location) -> Result {
    let hasher = Xxh3::default();
    for (name, kind) in DIRECTORIES {
        let scratch = Scratch::new()?;
        let filter = open_directory(name, kind, scratch.path())?;
        let plan = Plan::for_rate(KEYS, 0.01)?;
        filter
            .rebuild(plan, &mut filters::scan(async || Ok(hashes(hasher, &keys()))))
            .await?;

        for hash in hashes(hasher, &numbers(SETTLED)) {
            filter.announce(&[hash]).await?.settle();
        }
        for hash in hashes(hasher, &numbers(UNSETTLED)) {
            std::mem::forget(filter.announce(&[hash]).await?);
        }

        // The files of a filter that is still open are what a killed process leaves behind.
        if name.starts_with("local-closed") {
            filter.close().await?;
        }
        copy_directory(scratch.path(), &location.path(name))?;
    }
    Ok(())
}

async fn check_directories(location: &Location) -> Result {
    for (name, kind) in DIRECTORIES {
        let copy = Scratch::new()?;
        copy_directory(&location.path(name), copy.path())?;
        let filter = open_directory(name, kind, copy.path())?;
        let count = |keys: Vec<Vec<u8>>, answer| {
            let hashes = hashes(Xxh3::default(), &keys).into_iter();
            hashes.filter(|hash| filter.answer(*hash) == answer).count() as u64
        };

        assert_eq!(count(keys(), Answer::Maybe), KEYS, "{name} lacks keys");
        let announced = numbers(SETTLED.start..UNSETTLED.end);
        assert_eq!(count(announced, Answer::Maybe), 50, "{name} lacks announced keys");

        // Without `synced`, a killed filter rules out nothing once the machine has been restarted.
        if name != "local-killed-plain" {
            let absent = count(other_keys(), Answer::Absent);
            assert!(absent > 9_500, "{name} rules out only {absent} keys");
            assert_eq!(Membership::state(&filter).await?.epoch, 1, "{name}");
        }

        // Nobody knows whether the database has done an unsettled write, so a rebuild keeps its key.
        let plan = Plan::for_rate(KEYS, 0.01)?;
        let rebuilt = filter
            .rebuild(plan, &mut filters::scan(async || Ok(Vec::new())))
            .await?;
        if name.starts_with("local-killed") {
            assert_eq!(rebuilt.carried, 25, "{name}");
            assert_eq!(count(numbers(UNSETTLED), Answer::Maybe), 25, "{name}");
        }
        assert!(count(keys(), Answer::Absent) > 900, "{name} was not rebuilt");
        filter.close().await?;
    }
    Ok(())
}

async fn write_json(location: &Location) -> Result {
    let filter = BloomFilter::with_seed(300, 0.01, 42)?;
    for number in 0..100_u8 {
        filter.insert(u64::from(number));
        filter.insert(format!("user:{number}").as_str());
        filter.insert(&[0, 255, number][..]);
    }
    location.write(JSON_FILE, serde_json::to_string(&filter)?)
}

async fn check_json(location: &Location) -> Result {
    let filter: BloomFilter = serde_json::from_slice(&location.read(JSON_FILE)?)?;
    for number in 0..100_u8 {
        assert!(filter.contains(u64::from(number)), "the number {number}");
        assert!(
            filter.contains(format!("user:{number}").as_str()),
            "the text {number}"
        );
        assert!(filter.contains(&[0, 255, number][..]), "the bytes {number}");
    }
    assert!((100..10_100_u64).filter(|key| filter.contains(*key)).count() < 200);

    // Only filters of one size can be merged, so the same arguments still have to give that size.
    BloomFilter::with_seed(300, 0.01, 42)?.merge(&filter)?;
    Ok(())
}
