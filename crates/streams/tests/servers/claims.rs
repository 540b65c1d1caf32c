//! A new owner of a partition on Redis claims the entries that the former owner has left, one page at a time.

use std::time::Duration;

use backends::{Config, Redis};
use streams::{
    Record, RedisStream, Result, Stream as _,
    backend::{Entry, FetchRequest, Member},
};
use testkit::{Direction, Failed, FaultProxy, RedisServer, Test, Trials, block_on, tests};
use tokio::task::yield_now;

const RECORDS: usize = 200;
const LONG: Duration = Duration::from_mins(10);

pub(crate) fn trials() -> Trials {
    let tests = tests![|test, program| block_on(test(program))?;
        short_pages_after_a_lost_reply_count_only_a_crash_as_an_attempt,
        a_small_prefetch_does_not_shorten_the_pages,
        short_pages_grow_again_only_if_the_records_are_small,
    ];
    tests.on_own_redis(Test::setup).into()
}

async fn short_pages_after_a_lost_reply_count_only_a_crash_as_an_attempt(
    program: &str,
) -> Result<(), Failed> {
    for (has_crashed, deliveries) in [(true, 1), (false, 0)] {
        let server = RedisServer::builder(program).start()?;
        let proxy = FaultProxy::start(server.addr())?;
        let mut member = take_over(&format!("redis://{}", proxy.addr()), has_crashed).await?;

        proxy.drop_from(Direction::ToClient, "job 0");
        let cut = async {
            while proxy.traffic().dropped == 0 {
                yield_now().await;
            }
            proxy.heal();
        };
        assert!(tokio::join!(fetch(&mut *member, 512), cut).0.is_err());
        while member.heartbeat(&[]).await.is_err() {
            yield_now().await;
        }

        for first in (0..RECORDS).step_by(8) {
            let entries = fetch(&mut *member, 8).await?;
            assert_eq!(entries.len(), 8);
            for (number, entry) in (first..).zip(entries) {
                assert_eq!((entry.record, entry.deliveries), (job(number), deliveries));
            }
        }
        assert_eq!(fetch(&mut *member, 8).await?, []);
    }
    Ok(())
}

/// Each page takes two round trips.
async fn a_small_prefetch_does_not_shorten_the_pages(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let mut member = take_over(&server.url(), true).await?;

    assert_eq!(fetch(&mut *member, 1).await?.len(), 128);
    Ok(())
}

async fn short_pages_grow_again_only_if_the_records_are_small(program: &str) -> Result<(), Failed> {
    for (bytes, pages) in [(10, 2), (1 << 20, 4)] {
        let server = RedisServer::builder(program).start()?;
        let records = vec![Record::new(vec![0; bytes]); 4];
        let mut member = take_over_records(&server.url(), records, false).await?;

        // This request fetches nothing, but compared to it, the next one is so small that a page has one entry.
        let large_request = FetchRequest {
            max_entries: 4_096,
            revoked: vec![0],
            ..FetchRequest::default()
        };
        assert_eq!(member.fetch(&large_request).await?.entries, []);

        server.command(&["CONFIG", "RESETSTAT"])?;
        assert_eq!(fetch(&mut *member, 4).await?.len(), 4);
        assert_eq!(server.calls("xpending")?, pages, "{bytes} bytes");
    }
    Ok(())
}

async fn take_over(url: &str, has_crashed: bool) -> Result<Box<dyn Member>, Failed> {
    take_over_records(url, (0..RECORDS).map(job).collect(), has_crashed).await
}

/// Returns the successor of a member that has fetched all records, and has then crashed or left.
async fn take_over_records(
    url: &str,
    records: Vec<Record>,
    has_crashed: bool,
) -> Result<Box<dyn Member>, Failed> {
    let count = records.len();
    let redis = Redis::connect(&Config::parse(url)?.request_timeout(LONG)).await?;
    let stream = RedisStream::open_with_partitions(redis, "jobs", 1).await?;
    stream.append(records).await.all()?;

    let mut former = stream.join("workers", Duration::from_millis(20)).await?;
    former.heartbeat(&[]).await?;
    assert_eq!(fetch(&mut *former, count).await?.len(), count);
    if !has_crashed {
        former.leave().await?;
    }

    let mut successor = stream.join("workers", LONG).await?;
    while successor.heartbeat(&[]).await?.partitions.is_empty() {}
    Ok(successor)
}

fn job(number: usize) -> Record {
    Record::new(format!("job {number}"))
}

async fn fetch(member: &mut dyn Member, max_entries: usize) -> Result<Vec<Entry>> {
    let request = FetchRequest {
        max_entries,
        ..FetchRequest::default()
    };
    Ok(member.fetch(&request).await?.entries)
}
