//! The cases for rows in a CQL table, and their fixture.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use backends::{Config, Cql};
use bytes::Bytes;
use cache::{
    ErrorKind, Floor, Reads, Retry, Row, Source, Version,
    backend::{FillResponse, LeaseResponse, LeaseToken, Refusal},
    scylla::{Consistency, CqlSource, CqlSourceBuilder, Timestamps},
    slot::{Content, Slot},
};
use testkit::{Failed, unique};

use crate::cql::own_table::Names;

type Outcome = Result<(), Failed>;
type Plain = CqlSource<String, Bytes>;

async fn connect(url: &str) -> Result<Cql, Failed> {
    // A node that has just started takes long for its first schema change.
    Ok(Cql::connect(&Config::parse(url)?.request_timeout(Duration::from_secs(30))).await?)
}

/// Runs `test` in a new keyspace, which has the default number of replicas unless `replicas` is given.
pub(crate) async fn in_keyspace(
    url: &str,
    replicas: Option<usize>,
    test: impl AsyncFnOnce(&str) -> Outcome,
) -> Outcome {
    let admin = connect(url).await?;
    let session = admin.session()?;
    let keyspace = unique("rows");

    if let Some(replicas) = replicas {
        admin.create_keyspace_with_replicas(&keyspace, replicas).await?;
    } else {
        admin.create_keyspace(&keyspace).await?;
    }

    let outcome = test(&format!("{url}/{keyspace}")).await;
    session
        .query_unpaged(format!("DROP KEYSPACE {keyspace}"), ())
        .await?;
    outcome
}

async fn create(url: &str) -> Result<Plain, Failed> {
    Ok(CqlSource::create(connect(url).await?, "rows").await?)
}

async fn builder(url: &str) -> Result<CqlSourceBuilder<Bytes>, Failed> {
    Ok(CqlSource::builder(connect(url).await?))
}

/// Creates a source whose clock always returns `time`.
async fn at(url: &str, time: u64) -> Result<Plain, Failed> {
    Ok(builder(url)
        .await?
        .timestamps(Timestamps::new().time(move || time))
        .create("rows")
        .await?)
}

async fn query(url: &str, statement: &str) -> Outcome {
    connect(url)
        .await?
        .session()?
        .query_unpaged(statement, ())
        .await?;
    Ok(())
}

/// Returns what the server itself stores for the row of `key`.
async fn kept(url: &str, key: &str) -> Result<Option<(Vec<u8>, i64)>, Failed> {
    let statement = "SELECT value, WRITETIME(value) FROM rows WHERE key = ?";
    let rows = connect(url)
        .await?
        .session()?
        .query_unpaged(statement, (key.as_bytes(),))
        .await?;
    Ok(rows.into_rows_result()?.maybe_first_row()?)
}

fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn version(version: u64) -> Version {
    Version::new(version).unwrap()
}

#[expect(
    clippy::disallowed_methods,
    reason = "the timestamps of the server are wall time"
)]
fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    u64::try_from(since.as_micros()).unwrap()
}

/// Fills a cache entry with `row` after a write has left `floor`.
fn fill(floor: Floor, row: Row<Bytes>) -> FillResponse {
    let mut slot = Slot::default();
    let token = LeaseToken(1.try_into().unwrap());
    slot.invalidate(0, floor, 1_000);
    assert_eq!(slot.lease(1, token, 100, None), LeaseResponse::Granted);

    let Row { value, version } = row;
    slot.fill(
        2,
        token,
        Content {
            value,
            version,
            fresh_until: 100,
            expires_at: 100,
            load_ms: 0,
        },
    )
}

pub(crate) async fn rows_come_back_with_the_version_that_the_database_keeps(url: &str) -> Outcome {
    let source = create(url).await?;
    let key = "k".to_owned();
    assert_eq!(source.load(&key).await?, Row::ABSENT);

    for value in ["one", "two", ""] {
        let before = now();
        source.store(&key, Some(&bytes(value))).await?;
        let after = now();
        let row = source.load(&key).await?;
        assert_eq!(row.value, Some(bytes(value)));
        assert!((before..=after).contains(&row.version.get()), "{row:?}");

        let (bytes, writetime) = kept(url, "k").await?.unwrap();
        assert_eq!(
            (bytes.as_slice(), writetime),
            (value.as_bytes(), row.version.get() as i64)
        );
    }

    // Another process reads the same row. Keys of another type have their own encoding.
    assert_eq!(create(url).await?.load(&key).await?.value, Some(bytes("")));
    let numbers: CqlSource<u64, Bytes> = CqlSource::create(connect(url).await?, "rows").await?;
    numbers.store(&7, Some(&bytes("seven"))).await?;
    assert_eq!(source.load(&"7".to_owned()).await?.value, Some(bytes("seven")));

    // The object-safe version works as well.
    let dynamic: Arc<dyn cache::DynSource<u64, Bytes>> = Arc::new(numbers);
    assert_eq!(Source::load(&dynamic, &7).await?.value, Some(bytes("seven")));
    Ok(())
}

pub(crate) async fn what_a_write_leaves_is_known(url: &str) -> Outcome {
    let key = "k".to_owned();
    let value = bytes("v");
    let source = create(url).await?;
    let floor = source.store(&key, Some(&value)).await?;
    let row = source.load(&key).await?;
    assert_eq!(floor, Floor::at(row.version));
    assert_eq!(fill(floor, row), FillResponse::Refused(Refusal::Tie));

    let unique: Plain = builder(url).await?.unique_timestamps().create("rows").await?;
    let floor = unique.store(&key, Some(&value)).await?;
    let row = unique.load(&key).await?;
    assert_eq!(floor, Floor::below(row.version));
    assert_eq!(fill(floor, row), FillResponse::Stored);

    for index in 0..3 {
        let timestamps = Timestamps::of_writer(index, 3)?;
        let writer: Plain = builder(url).await?.timestamps(timestamps).create("rows").await?;
        let floor = writer.store(&key, Some(&value)).await?;
        let row = writer.load(&key).await?;
        assert_eq!(row.version.get() % 3, u64::from(index));
        assert_eq!(floor, Floor::below(row.version));
    }

    Ok(())
}

pub(crate) async fn deletes_leave_nothing_to_load(url: &str) -> Outcome {
    let key = "k".to_owned();
    let source = create(url).await?;
    source.store(&key, Some(&bytes("v"))).await?;

    let loaded = source.load(&key).await?;
    let floor = source.store(&key, None).await?;
    assert!(floor > Floor::at(loaded.version));

    let absent = source.load(&key).await?;
    assert_eq!(absent, Row::ABSENT);

    // This floor allows neither the old row nor its absence to be cached.
    assert_eq!(fill(floor, loaded), FillResponse::Refused(Refusal::Older));
    assert_eq!(fill(floor, absent), FillResponse::Refused(Refusal::Tie));

    // Deleting an absent row also gets a timestamp.
    assert!(source.store(&"other".to_owned(), None).await? > floor);
    let again = source.store(&key, Some(&bytes("w"))).await?;
    let row = source.load(&key).await?;
    assert_eq!((row.value, Floor::at(row.version)), (Some(bytes("w")), again));

    // A row without a value counts as absent.
    query(url, "UPDATE rows SET value = null WHERE key = 0x6b").await?;
    assert_eq!(source.load(&key).await?, Row::ABSENT);
    Ok(())
}

pub(crate) async fn timestamps_differ_in_many_tasks(url: &str) -> Outcome {
    let time = now();
    let source = Arc::new(at(url, time).await?);

    let tasks: Vec<_> = (0..64)
        .map(|task| {
            let source = Arc::clone(&source);
            tokio::spawn(async move {
                let mut floors = Vec::new();
                for _ in 0..4 {
                    let value = Bytes::from(task.to_string());
                    floors.push((source.store(&"k".to_owned(), Some(&value)).await.unwrap(), value));
                }

                assert!(floors.is_sorted_by_key(|(floor, _)| *floor));
                floors
            })
        })
        .collect();

    let mut floors = Vec::new();
    for task in tasks {
        floors.extend(task.await?);
    }

    let distinct: HashSet<Floor> = floors.iter().map(|(floor, _)| *floor).collect();
    assert_eq!(distinct.len(), 256);

    // The write with the highest timestamp has won.
    let (floor, value) = floors.into_iter().max().unwrap();
    assert_eq!(floor, Floor::at(version(time + 255)));
    assert_eq!(
        source.load(&"k".to_owned()).await?,
        Row::new(value, floor.version())
    );
    Ok(())
}

pub(crate) async fn a_clock_set_back_loses_no_write(url: &str) -> Outcome {
    let key = "k".to_owned();
    let clock = Arc::new(AtomicU64::new(now()));
    let time = Arc::clone(&clock);
    let timestamps = Timestamps::new().time(move || time.load(Ordering::Relaxed));
    let source: Plain = builder(url).await?.timestamps(timestamps).create("rows").await?;
    let first = source.store(&key, Some(&bytes("first"))).await?;

    clock.fetch_sub(3_600_000_000, Ordering::Relaxed);
    let second = source.store(&key, Some(&bytes("second"))).await?;
    assert!(second > first);
    assert_eq!(
        source.load(&key).await?,
        Row::new(bytes("second"), second.version())
    );

    // A delete, and a write after it, also get higher timestamps.
    source.store(&key, None).await?;
    assert_eq!(source.load(&key).await?, Row::ABSENT);
    source.store(&key, Some(&bytes("third"))).await?;
    assert_eq!(source.load(&key).await?.value, Some(bytes("third")));
    Ok(())
}

pub(crate) async fn an_older_write_loses_and_what_is_kept_may_be_cached(url: &str) -> Outcome {
    let key = "k".to_owned();
    let time = now();
    let ahead = at(url, time).await?;
    let behind = at(url, time - 1_000_000).await?;
    ahead.store(&key, Some(&bytes("kept"))).await?;

    for lost in [Some(&bytes("lost")), None] {
        let floor = behind.store(&key, lost).await?;
        let row = behind.load(&key).await?;
        assert_eq!(row, Row::new(bytes("kept"), version(time)));
        // Nothing is stale: the row in the database is newer than the floor of the write.
        assert!(floor < Floor::at(row.version));
        assert_eq!(fill(floor, row), FillResponse::Stored);
    }

    // A delete by the clock that is ahead hides later writes by the one that is behind.
    ahead.store(&key, None).await?;
    behind.store(&key, Some(&bytes("hidden"))).await?;
    assert_eq!(behind.load(&key).await?, Row::ABSENT);
    Ok(())
}

pub(crate) async fn writes_of_one_microsecond_are_both_in_doubt(url: &str) -> Outcome {
    let key = "k".to_owned();
    let time = now();
    let a = at(url, time).await?;
    let b = at(url, time).await?;
    let one = a.store(&key, Some(&bytes("greater"))).await?;
    let stale = a.load(&key).await?;
    let other = b.store(&key, Some(&bytes("equal"))).await?;

    assert_eq!(one, other);
    // The greater value has won, which is the earlier one here. It might have been the stale one.
    let row = b.load(&key).await?;
    assert_eq!((&row, row.version), (&stale, version(time)));
    assert_eq!(fill(other, row), FillResponse::Refused(Refusal::Tie));

    // A delete wins over a write in the same microsecond.
    assert_eq!(at(url, time).await?.store(&key, None).await?, one);
    assert_eq!(a.load(&key).await?, Row::ABSENT);
    Ok(())
}

pub(crate) async fn a_write_that_arrives_twice_is_one(url: &str) -> Outcome {
    let key = "k".to_owned();
    let time = now();
    let first = at(url, time).await?.store(&key, Some(&bytes("v"))).await?;
    let row = create(url).await?.load(&key).await?;

    // This simulates a driver that sends the statement again.
    assert_eq!(at(url, time).await?.store(&key, Some(&bytes("v"))).await?, first);
    assert_eq!(create(url).await?.load(&key).await?, row);

    // The result is the same if another write came in between.
    let between = at(url, time + 1).await?;
    between.store(&key, Some(&bytes("w"))).await?;
    at(url, time).await?.store(&key, Some(&bytes("v"))).await?;
    assert_eq!(between.load(&key).await?, Row::new(bytes("w"), version(time + 1)));
    Ok(())
}

pub(crate) async fn a_write_whose_answer_was_lost_has_left_its_floor(url: &str) -> Outcome {
    const ROWS: u64 = 32;

    let patient: CqlSource<u64, Bytes> = CqlSource::create(connect(url).await?, "rows").await?;
    let config = Config::parse(url)?.request_timeout(Duration::from_micros(1));
    let hasty = CqlSource::builder(Cql::connect(&config).await?)
        .create::<u64>("rows")
        .await?;

    let mut floors = Vec::new();
    for key in 0..ROWS {
        match hasty.store(&key, Some(&bytes("v"))).await {
            Ok(floor) => floors.push(floor),
            Err(failed) => {
                let of_kind = (failed.error.kind(), failed.error.retry());
                assert_eq!(of_kind, (ErrorKind::Timeout, Retry::Ambiguous), "{failed:?}");
                floors.push(failed.floor);
            }
        }

        // A read without a response can be repeated.
        if let Err(error) = hasty.load(&key).await {
            assert_eq!((error.kind(), error.retry()), (ErrorKind::Timeout, Retry::Safe));
        }
    }

    assert!(floors.is_sorted() && floors[0] > Floor::UNKNOWN);
    let start = tokio::time::Instant::now();

    loop {
        let mut arrived = 0;
        for key in 0..ROWS {
            let row = patient.load(&key).await?;
            if row.value.is_some() {
                assert_eq!(Floor::at(row.version), floors[key as usize]);
                arrived += 1;
            }
        }

        // Writes that were never sent never arrive.
        if arrived > 0 {
            return Ok(());
        }
        assert!(start.elapsed() < Duration::from_secs(20), "no write arrived");
    }
}

pub(crate) async fn timestamps_that_are_no_version_are_corrupt(url: &str) -> Outcome {
    let key = "k".to_owned();
    let source = create(url).await?;

    for timestamp in [i64::MIN + 1, -1, 0, 1 << 53, i64::MAX] {
        query(url, "TRUNCATE rows").await?;

        let insert = format!("INSERT INTO rows (key, value) VALUES (0x6b, 0x76) USING TIMESTAMP {timestamp}");
        if let Err(error) = query(url, &insert).await {
            // By default, ScyllaDB rejects a timestamp that is more than three days ahead.
            let is_too_far_ahead = error
                .message()
                .is_some_and(|text| text.contains("into the future"));
            assert!(timestamp > 0 && is_too_far_ahead, "{timestamp}: {error:?}");
            continue;
        }

        let error = source.load(&key).await.unwrap_err();
        assert_eq!((error.kind(), error.retry()), (ErrorKind::Corrupt, Retry::Never));
        assert!(error.to_string().contains(&timestamp.to_string()), "{error}");
    }

    query(url, "TRUNCATE rows").await?;

    query(
        url,
        "INSERT INTO rows (key, value) VALUES (0x6b, 0x76) USING TIMESTAMP 1",
    )
    .await?;

    assert_eq!(source.load(&key).await?, Row::new(bytes("v"), version(1)));
    // The time is too high for a version, so nothing is written and no floor is left.
    let failed = at(url, 1 << 53).await?.store(&key, None).await.unwrap_err();
    assert_eq!(
        (failed.error.kind(), failed.floor),
        (ErrorKind::Invalid, Floor::UNKNOWN)
    );
    assert_eq!(source.load(&key).await?.version, version(1));
    Ok(())
}

pub(crate) async fn values_that_cannot_be_decoded_are_corrupt(url: &str) -> Outcome {
    let source = builder(url).await?.values(
        |number: &u64, out| {
            out.extend_from_slice(&number.to_be_bytes());
            if *number < 10 {
                return Ok(());
            }

            Err(backends::Error::new(
                ErrorKind::Invalid,
                "test",
                "encode",
                "too great",
            ))
        },
        |bytes| Some(u64::from_be_bytes(bytes.as_ref().try_into().ok()?)),
    );

    let source = source.create::<u32>("rows").await?;
    let floor = source.store(&1, Some(&5)).await?;
    assert_eq!(source.load(&1).await?, Row::new(5, floor.version()));

    // A value that cannot be encoded is not written.
    let failed = source.store(&1, Some(&10)).await.unwrap_err();
    assert_eq!(
        (failed.error.kind(), failed.floor),
        (ErrorKind::Invalid, Floor::UNKNOWN)
    );
    assert_eq!(source.load(&1).await?.value, Some(5));
    query(url, "INSERT INTO rows (key, value) VALUES (0x31, 0x76)").await?;
    assert_eq!(source.load(&1).await.unwrap_err().kind(), ErrorKind::Corrupt);
    Ok(())
}

pub(crate) async fn loads_tell_whether_they_may_lag(url: &str) -> Outcome {
    use Consistency::{All, EachQuorum, LocalQuorum, One, Quorum};

    let (_, keyspace) = url.rsplit_once('/').unwrap();
    assert_eq!(create(url).await?.reads(), Reads::Latest);

    // Older keyspaces have this strategy. ScyllaDB no longer creates such keyspaces by default.
    let simple = format!("{keyspace}_simple");
    let replicas = url.split(',').count();
    let replication = format!("{{'class': 'SimpleStrategy', 'replication_factor': {replicas}}}");
    let create = format!("CREATE KEYSPACE {simple} WITH replication = {replication}");

    let mut urls = vec![url.to_owned()];
    match query(url, &create).await {
        Ok(()) => urls.push(url.replace(keyspace, &simple)),
        Err(error) if format!("{error:?}").contains("tablet") => {}
        Err(error) => return Err(error),
    }

    let expected = [
        (Quorum, Quorum, Reads::Latest),
        (One, All, Reads::Latest),
        (All, One, Reads::Latest),
        // The test keyspace has a single datacentre.
        (LocalQuorum, LocalQuorum, Reads::Latest),
        (LocalQuorum, EachQuorum, Reads::Latest),
        (One, One, Reads::MayLag),
        (One, Quorum, Reads::MayLag),
        (Quorum, One, Reads::MayLag),
    ];

    let mut outcome = Ok(());
    for url in &urls {
        for (reads, writes, expected) in expected {
            let source = builder(url).await?.consistency(reads, writes);
            let source = source.create::<String>("rows").await?;
            if source.reads() != expected {
                outcome = Err(format!("{reads:?} of {writes:?}: {:?}", source.reads()).into());
            }
        }
    }

    query(url, &format!("DROP KEYSPACE IF EXISTS {simple}")).await?;
    outcome
}

pub(crate) async fn every_consistency_reads_and_writes(url: &str) -> Outcome {
    use Consistency::{All, EachQuorum, LocalQuorum, One, Quorum};

    for writes in [One, Quorum, LocalQuorum, EachQuorum, All] {
        for reads in [One, Quorum, LocalQuorum, All] {
            let source = builder(url).await?.consistency(reads, writes);
            let source = source.create::<String>("rows").await?;
            let key = format!("{reads:?} {writes:?}");
            let floor = source.store(&key, Some(&bytes("v"))).await?;
            let row = source.load(&key).await?;

            // With one replica for both, the read may reach the second replica before the write does.
            if source.reads() == Reads::Latest || row.value.is_some() {
                assert_eq!(row, Row::new(bytes("v"), floor.version()), "{key}");
            }
        }
    }

    let refused = builder(url)
        .await?
        .consistency(EachQuorum, Quorum)
        .create::<String>("rows")
        .await;

    assert_eq!(refused.unwrap_err().kind(), ErrorKind::Config);
    Ok(())
}

/// The keyspace requests five replicas, of which at most two are up.
pub(crate) async fn too_few_replicas_are_an_error_by_the_consistency_that_was_chosen(url: &str) -> Outcome {
    use Consistency::{All, LocalQuorum, One, Quorum};

    let key = "k".to_owned();
    let value = bytes("v");

    let kind_of = |reads, writes| {
        let key = key.clone();
        let value = value.clone();

        async move {
            let source = builder(url).await?.consistency(reads, writes);
            let source = source.create::<String>("rows").await?;
            let read = source.load(&key).await.err();

            let write = source.store(&key, Some(&value)).await.err();
            if let Some(failed) = &write {
                assert!(failed.floor > Floor::UNKNOWN);
            }

            let delete = source.store(&key, None).await.err();
            let of = |error: &backends::Error| (error.kind(), error.retry());
            let [write, delete] = [write, delete].map(|failed| failed.map(|failed| of(&failed.error)));
            assert_eq!(write, delete);
            Ok::<_, Failed>((read.as_ref().map(of), write))
        }
    };

    let refused = Some((ErrorKind::Unavailable, Retry::Safe));
    let in_doubt = Some((ErrorKind::Unavailable, Retry::Ambiguous));
    assert_eq!(kind_of(One, One).await?, (None, None));

    for level in [Quorum, LocalQuorum, All] {
        assert_eq!(kind_of(level, One).await?, (refused, None), "{level:?}");
        assert_eq!(kind_of(One, level).await?, (None, in_doubt), "{level:?}");
    }
    Ok(())
}

pub(crate) async fn many_rows_are_written_at_once(url: &str) -> Outcome {
    let source: Arc<CqlSource<u64, Bytes>> = Arc::new(CqlSource::create(connect(url).await?, "rows").await?);
    let row = |key: u64| (key, Bytes::from(key.to_string()));
    assert_eq!(source.store_many((0..500).map(row), 32).await?, 500);

    for key in (0..500).step_by(49) {
        assert_eq!(source.load(&key).await?.value, Some(row(key).1));
    }

    assert_eq!(source.load(&500).await?, Row::ABSENT);
    assert_eq!(source.store_many([], 0).await?, 0);

    #[cfg(feature = "filters")]
    {
        use filters::{KeyHasher, Scan, Xxh3};

        let hasher = Xxh3::seeded(1);
        let mut found = Vec::new();
        let mut scan = source.scan(hasher).await?;
        while scan.next(&mut found).await? {}

        let hashes: HashSet<u64> = (0..500u64)
            .map(|key| hasher.hash(key.to_string().as_bytes()))
            .collect();
        assert_eq!(
            (found.len(), found.into_iter().collect::<HashSet<_>>()),
            (500, hashes)
        );
    }

    // A row that cannot be written ends the call.
    let source: Arc<Plain> = Arc::new(create(url).await?);
    let keys = ["a", "", "b"].map(|key| (key.to_owned(), bytes("v")));
    assert_eq!(
        source.store_many(keys, 1).await.unwrap_err().kind(),
        ErrorKind::Invalid
    );
    assert!(source.load(&"a".to_owned()).await?.value.is_some());
    assert_eq!(source.load(&"b".to_owned()).await?, Row::ABSENT);
    Ok(())
}

pub(crate) async fn bad_names_tables_and_keys_are_refused(url: &str) -> Outcome {
    let (server, _) = url.rsplit_once('/').unwrap();
    for name in ["", "Rows", "a;b", "1a", "a\"b", &"a".repeat(49)] {
        let refused = builder(url).await?.create::<String>(name).await;
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::Invalid, "{name}");
    }

    // Keywords of CQL are valid names.
    for name in ["order", "token", "select"] {
        let source: Plain = builder(url).await?.create(name).await?;
        source.store(&"k".to_owned(), Some(&bytes(name))).await?;
        assert_eq!(source.load(&"k".to_owned()).await?.value, Some(bytes(name)));
        assert_eq!(source.table().as_deref(), Some(name));

        #[cfg(feature = "filters")]
        {
            use filters::{Scan, Xxh3};
            let mut found = Vec::new();
            while source.scan(Xxh3::default()).await?.next(&mut found).await? && found.is_empty() {}
            assert_eq!(found.len(), 1);
        }
    }

    let refused = builder(server).await?.create::<String>("rows").await;
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::Config);

    // The table exists with other columns.
    query(url, "CREATE TABLE other (id bigint PRIMARY KEY, name text)").await?;
    let error = builder(url).await?.create::<String>("other").await.unwrap_err();
    assert_eq!((error.kind(), error.retry()), (ErrorKind::Config, Retry::Never));

    let source = create(url).await?;
    for key in [String::new(), "k".repeat(65_536)] {
        assert_eq!(source.load(&key).await.unwrap_err().kind(), ErrorKind::Invalid);
        let failed = source.store(&key, None).await.unwrap_err();
        assert_eq!(
            (failed.error.kind(), failed.floor),
            (ErrorKind::Invalid, Floor::UNKNOWN)
        );
    }

    // ScyllaDB counts two bytes for the length of a key, and Cassandra does not.
    let is_scylla = query(url, "SELECT * FROM system.scylla_local").await.is_ok();
    let longest = if is_scylla { 65_533 } else { 65_535 };
    let key = "k".repeat(longest);
    source.store(&key, Some(&bytes("v"))).await?;
    assert_eq!(source.load(&key).await?.value, Some(bytes("v")));
    Ok(())
}

pub(crate) async fn a_table_that_vanished_is_an_error_with_a_floor(url: &str) -> Outcome {
    let key = "k".to_owned();
    let time = now();
    let source = at(url, time).await?;
    query(url, "DROP TABLE rows").await?;

    let error = source.load(&key).await.unwrap_err();
    assert_eq!(
        (error.kind(), error.retry()),
        (ErrorKind::Config, Retry::Never),
        "{error:?}"
    );

    let failed = source.store(&key, Some(&bytes("v"))).await.unwrap_err();
    assert_eq!(
        (failed.error.kind(), failed.error.retry()),
        (ErrorKind::Config, Retry::Never)
    );
    assert_eq!(failed.floor, Floor::at(version(time)));
    Ok(())
}

pub(crate) async fn a_closed_source_says_so(url: &str) -> Outcome {
    let key = "k".to_owned();
    let source = create(url).await?;
    source.health().await?;
    source.close().await;
    source.close().await;
    assert_eq!(source.health().await.unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(source.load(&key).await.unwrap_err().kind(), ErrorKind::Closed);

    let failed = source.store(&key, None).await.unwrap_err();
    // Nothing was sent.
    assert_eq!(
        (failed.error.kind(), failed.floor),
        (ErrorKind::Closed, Floor::UNKNOWN)
    );
    Ok(())
}

pub(crate) async fn a_table_of_ones_own_is_a_source(url: &str) -> Outcome {
    query(
        url,
        "CREATE TABLE users (id bigint PRIMARY KEY, name text, mail text)",
    )
    .await?;

    query(url, "INSERT INTO users (id, mail) VALUES (1, 'a@example.org')").await?;
    let names = Names::new(connect(url).await?).await?;
    assert_eq!(names.load(&1).await?, Row::ABSENT);

    let floor = names.store(&1, Some(&"ada".to_owned())).await?;
    assert_eq!(names.load(&1).await?, Row::new("ada".to_owned(), floor.version()));

    // Another column has its own version.
    query(url, "UPDATE users SET mail = 'b@example.org' WHERE id = 1").await?;
    assert_eq!(names.load(&1).await?.version, floor.version());
    assert!(names.store(&1, None).await? > floor);
    assert_eq!(names.load(&1).await?, Row::ABSENT);
    Ok(())
}

pub(crate) async fn a_local_filter_is_refused(url: &str) -> Outcome {
    let rows = Arc::new(create(url).await?);
    assert!(rows.is_shared());

    #[cfg(feature = "filters")]
    {
        let store = Arc::new(cache::Memory::builder().build::<String, Bytes>()?);
        let builder = || cache::Cache::builder(Arc::clone(&rows), Arc::clone(&store));
        assert!(crate::filter::refuses_a_local_filter(builder)?);
    }
    Ok(())
}
