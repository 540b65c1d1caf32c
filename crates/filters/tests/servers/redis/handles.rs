//! Several handles on one filter, handles that die, and lost keys on the server.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{
    collections::VecDeque,
    future::poll_fn,
    mem::ManuallyDrop,
    pin::{Pin, pin},
    task::Poll,
    time::Duration,
};

use filters::{
    Answer, ErrorKind, Membership as _, Plan, Rebuilt, Result, Scan, Xxh3,
    backend::BoxFuture,
    fingerprint,
    redis::{Ack, HostedBloom, HostedBuilder},
};
use redis::cmd;
use testkit::Failed;
use tokio::time::{Instant, interval};

pub(crate) const LONG: Duration = Duration::from_mins(1);

pub(crate) async fn connect(url: &str) -> Result<backends::Redis, Failed> {
    let config = backends::Config::parse(url)?.request_timeout(LONG);
    Ok(backends::Redis::connect(&config).await?)
}

pub(crate) fn keys(kind: u64, count: u64) -> Vec<u64> {
    (0..count)
        .map(|number| xxhash_rust::xxh3::xxh3_64_with_seed(&number.to_le_bytes(), kind))
        .collect()
}

pub(crate) fn plan(items: u64) -> Plan {
    Plan::for_rate(items, 0.01).unwrap()
}

/// Returns how many of `hashes` may be present.
pub(crate) async fn found(filter: &HostedBloom, hashes: &[u64]) -> Result<usize> {
    Ok(filter
        .check(hashes)
        .await?
        .iter()
        .filter(|answer| **answer == Answer::Maybe)
        .count())
}

pub(crate) async fn rebuild(filter: &HostedBloom, items: u64, scan: Vec<u64>) -> Result<()> {
    filter
        .rebuild(plan(items), &mut filters::scan(async || Ok(scan)))
        .await
        .map(drop)
}

/// A filter with a unique prefix.
pub(crate) struct Own {
    url: String,
    builder: HostedBuilder,
    prefix: String,
}

impl Own {
    async fn with(&self, change: impl FnOnce(HostedBuilder) -> HostedBuilder) -> Result<HostedBloom, Failed> {
        Ok(change(self.builder.clone()).build(connect(&self.url).await?)?)
    }

    async fn handle(&self) -> Result<HostedBloom, Failed> {
        self.with(|builder| builder).await
    }

    async fn ask<T: redis::FromRedisValue>(&self, command: &redis::Cmd) -> Result<T, Failed> {
        let redis = connect(&self.url).await?;
        Ok(command.query_async(&mut redis.connection()?).await?)
    }

    /// Returns the names of a segment's tables on the server.
    async fn names(&self, segment: u16) -> Result<Vec<String>, Failed> {
        let prefix = format!("{{{}:{segment}}}:", self.prefix);
        let head: Vec<u8> = self.ask(cmd("GET").arg(format!("{prefix}head"))).await?;
        let number = |at: usize| u64::from_be_bytes(head[at..at + 8].try_into().unwrap());

        let mut names = Vec::new();
        for (letter, at) in [('e', 16), ('b', 50)] {
            if number(at) > 0 {
                names.push(format!("{prefix}{letter}{}:{:016x}", number(at), number(at + 8)));
            }
        }

        Ok(names)
    }
}

/// Runs `test` on a new filter, and then removes the filter.
pub(crate) async fn on_new_filter(
    url: &str,
    test: impl AsyncFnOnce(&Own) -> Result<(), Failed>,
) -> Result<(), Failed> {
    let prefix = testkit::unique("hosted");
    let builder = HostedBloom::builder()
        .prefix(&prefix)
        .segments(8)
        .lease(Duration::from_millis(300));

    let own = Own {
        url: url.to_owned(),
        builder,
        prefix,
    };

    test(&own).await?;
    own.handle().await?.remove().await?;
    Ok(())
}

/// A scan that returns one batch at a time, and never returns after the last one.
struct Stuck(VecDeque<Vec<u64>>);

impl Stuck {
    fn new(hashes: &[u64]) -> Self {
        Self(hashes.chunks(100).map(<[u64]>::to_vec).collect())
    }
}

impl Scan for Stuck {
    fn next<'a>(&'a mut self, hashes: &'a mut Vec<u64>) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async {
            let Some(batch) = self.0.pop_front() else {
                return std::future::pending().await;
            };
            hashes.extend(batch);
            Ok(true)
        })
    }
}

/// A new handle cannot delete the table of an evicted head, because it has never seen its name.
pub(crate) async fn a_reader_leaves_a_table_that_a_new_writer_does_not_know(own: &Own) -> Result<(), Failed> {
    let reader = own.handle().await?;
    rebuild(&reader, 1_000, keys(1, 1_000)).await?;
    assert!(found(&reader, &keys(2, 400)).await? < 20);

    own.ask::<u64>(cmd("DEL").arg(format!("{{{}:3}}:head", own.prefix)))
        .await?;
    own.handle().await?.announce(&keys(2, 400)).await?.settle();

    let mut ticks = interval(Duration::from_millis(50));
    let deadline = Instant::now() + LONG / 3;
    while found(&reader, &keys(2, 400)).await? < 400 {
        assert!(ticks.tick().await < deadline, "announced keys are still absent");
    }

    let maybe = found(&reader, &keys(3, 4_000)).await?;
    assert!((400..900).contains(&maybe), "{maybe} of 4000, not an eighth");
    Ok(())
}

/// If the head of a segment is lost, only the keys of that segment are unknown.
pub(crate) async fn a_segment_without_a_head_is_unknown_alone(own: &Own) -> Result<(), Failed> {
    let filter = own.handle().await?;
    let other = own.handle().await?;
    rebuild(&filter, 1_000, keys(1, 1_000)).await?;

    let absent_keys = keys(2, 4_000);
    assert!(found(&other, &absent_keys).await? < 100);

    let tables = own.names(3).await?;
    own.ask::<u64>(cmd("DEL").arg(format!("{{{}:3}}:head", own.prefix)))
        .await?;

    // A handle that knows the table may continue to read it. Announcements detect the loss.
    assert!(found(&filter, &absent_keys).await? < 100);
    filter.announce(&keys(3, 100)).await?.settle();
    assert_eq!(found(&other, &keys(3, 100)).await?, 100);
    own.ask::<u64>(cmd("DEL").arg(&tables)).await?;

    for filter in [&filter, &other, &own.handle().await?] {
        let maybe = found(filter, &absent_keys).await?;
        assert!((400..700).contains(&maybe), "{maybe} of 4000, not an eighth");
        assert_eq!(found(filter, &keys(1, 1_000)).await?, 1_000);
        assert_eq!(found(filter, &keys(3, 100)).await?, 100);
    }

    rebuild(&other, 1_000, keys(1, 1_000)).await?;

    for filter in [&filter, &other] {
        assert!(found(filter, &absent_keys).await? < 100);
        assert_eq!(
            found(filter, &keys(3, 100)).await?,
            100,
            "they are in doubt still"
        );
    }

    Ok(())
}

/// A rebuild by 0.1.12 leaves the origin as it was: missing, or that of the table before.
pub(crate) async fn a_table_that_an_earlier_release_has_built_rules_out_nothing(
    own: &Own,
) -> Result<(), Failed> {
    let filter = own.with(|builder| builder.segments(1)).await?;
    let origin = format!("{{{}:0}}:origin", own.prefix);
    rebuild(&filter, 1_000, keys(1, 1_000)).await?;
    let earlier: Vec<u8> = own.ask(cmd("GET").arg(&origin)).await?;

    for undo in [cmd("SET").arg(&origin).arg(earlier), cmd("DEL").arg(&origin)] {
        rebuild(&filter, 1_000, keys(1, 1_000)).await?;
        assert!(found(&filter, &keys(9, 1_000)).await? < 60);

        own.ask::<()>(undo).await?;
        let newcomer = own.with(|builder| builder.segments(1)).await?;
        assert_eq!(found(&newcomer, &keys(9, 1_000)).await?, 1_000);
    }
    Ok(filter.remove().await?)
}

/// An announcement does not create a lost table again, because that would deny the earlier keys.
pub(crate) async fn a_table_that_is_lost_stays_lost(own: &Own) -> Result<(), Failed> {
    let filter = own.handle().await?;
    let other = own.handle().await?;
    rebuild(&filter, 1_000, keys(1, 1_000)).await?;
    assert_eq!(found(&other, &keys(1, 1_000)).await?, 1_000);

    for segment in 0..8 {
        assert_eq!(
            own.ask::<u64>(cmd("DEL").arg(own.names(segment).await?)).await?,
            1
        );
    }

    filter.announce(&keys(2, 500)).await?.settle();

    for filter in [&filter, &other, &own.handle().await?] {
        for _ in 0..2 {
            assert_eq!(found(filter, &keys(1, 1_000)).await?, 1_000);
            assert_eq!(found(filter, &keys(9, 1_000)).await?, 1_000);
        }

        assert!(filter.stats().unknown >= 1_000, "{:?}", filter.stats());
        let state = filter.state().await?;
        assert_eq!((state.epoch, state.expected_rate), (0, 1.0), "{state:?}");
    }

    rebuild(&filter, 2_000, keys(1, 1_000)).await?;

    for filter in [&filter, &other] {
        assert_eq!(
            found(filter, &keys(2, 500)).await?,
            500,
            "they are in doubt still"
        );
        assert!(found(filter, &keys(9, 1_000)).await? < 60);
    }

    Ok(())
}

/// A scan that changes keys on the servers when it ends.
struct Meddling<'a>(&'a Own, Vec<u64>);

impl Scan for Meddling<'_> {
    fn next<'a>(&'a mut self, hashes: &'a mut Vec<u64>) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async {
            if self.1.is_empty() {
                let building = self.0.names(5).await.unwrap().pop().unwrap();
                assert_eq!(self.0.ask::<u64>(cmd("DEL").arg(building)).await.unwrap(), 1);

                self.0
                    .handle()
                    .await
                    .unwrap()
                    .announce(&keys(3, 100))
                    .await?
                    .settle();

                return Ok(false);
            }

            hashes.append(&mut self.1);
            Ok(true)
        })
    }
}

pub(crate) async fn a_table_lost_while_it_is_built_is_not_served(own: &Own) -> Result<(), Failed> {
    let filter = own.handle().await?;
    // The loss is detected when a piece is added or, without any pieces, by the swap.
    for scanned in [Vec::new(), keys(2, 1_000)] {
        rebuild(&filter, 1_000, keys(1, 1_000)).await?;
        let error = filter
            .rebuild(plan(1_000), &mut Meddling(own, scanned))
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    }

    for kind in [1, 3] {
        assert_eq!(found(&filter, &keys(kind, 100)).await?, 100);
    }

    assert!(found(&filter, &keys(2, 1_000)).await? < 60);
    for segment in 0..8 {
        assert_eq!(own.names(segment).await?.len(), 1, "what was half built is gone");
    }

    rebuild(&filter, 1_000, keys(2, 1_000)).await?;
    assert_eq!(found(&filter, &keys(2, 1_000)).await?, 1_000);
    Ok(())
}

/// A scan that records the heads and the names of the new tables during the rebuild.
struct Watching<'a> {
    own: &'a Own,
    keys: Vec<u64>,
    seen: Vec<(Vec<u8>, String)>,
}

impl Scan for Watching<'_> {
    fn next<'a>(&'a mut self, hashes: &'a mut Vec<u64>) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async {
            for segment in 0..8 {
                let name = format!("{{{}:{segment}}}:head", self.own.prefix);
                let head = self.own.ask(cmd("GET").arg(name)).await.unwrap();
                self.seen
                    .push((head, self.own.names(segment).await.unwrap().pop().unwrap()));
            }

            hashes.append(&mut self.keys);
            Ok(false)
        })
    }
}

/// The promoted replica has the start of a rebuild, but neither its bits nor its end.
pub(crate) async fn a_swap_that_a_failover_takes_back_denies_no_key(own: &Own) -> Result<(), Failed> {
    let filter = own.handle().await?;
    let other = own.handle().await?;

    let mut scan = Watching {
        own,
        keys: keys(1, 1_000),
        seen: Vec::new(),
    };

    filter.rebuild(plan(1_000), &mut scan).await?;
    assert_eq!(found(&other, &keys(1, 1_000)).await?, 1_000);

    for (segment, (head, building)) in (0..).zip(&scan.seen) {
        let finished = own.names(segment).await?.pop().unwrap();
        let len: u64 = own.ask(cmd("STRLEN").arg(&finished)).await?;
        let _: u64 = own.ask(cmd("DEL").arg(&finished)).await?;
        let _: u64 = own
            .ask(cmd("SETRANGE").arg(building).arg(len - 1).arg(&b"\0"[..]))
            .await?;
        let name = format!("{{{}:{segment}}}:head", own.prefix);
        let _: String = own.ask(cmd("SET").arg(name).arg(head)).await?;
    }

    for filter in [&filter, &other] {
        assert_eq!(found(filter, &keys(1, 1_000)).await?, 1_000);
    }

    // The rebuild that was undone looks like one that has died.
    rebuild(&other, 1_000, keys(1, 1_000)).await?;
    assert_eq!(found(&filter, &keys(1, 1_000)).await?, 1_000);
    assert!(found(&filter, &keys(9, 1_000)).await? < 60);
    Ok(())
}

/// A process dies after each possible number of steps of its rebuild. Another process then rebuilds the
/// filter.
pub(crate) async fn a_rebuild_that_died_is_taken_over(own: &Own) -> Result<(), Failed> {
    let survivor = own.handle().await?;
    rebuild(&survivor, 1_000, keys(1, 1_000)).await?;
    let mut written = keys(1, 1_000);

    let mut ends = 0;
    for steps in 0..16 {
        // The previous rebuild ends when its lease expires.
        while survivor.state().await?.rebuilding {}
        let dying = own.handle().await?;

        // Some die during the scan, and some later.
        let mut scan: Box<dyn Scan> = if steps % 2 == 0 {
            Box::new(Stuck::new(&keys(1, 1_000)))
        } else {
            let rows = written.clone();
            Box::new(filters::scan(async move || Ok(rows)))
        };

        // A process that dies drops nothing.
        let mut rebuild = ManuallyDrop::new(Box::pin(dying.rebuild(plan(500 + 100 * steps), &mut *scan)));
        let mut left = steps;
        poll_fn(|context| {
            if left == 0 {
                return Poll::Ready(());
            }

            left -= 1;

            match rebuild.as_mut().poll(context) {
                Poll::Ready(Ok(_)) => {
                    ends += 1;
                    Poll::Ready(())
                }
                Poll::Ready(Err(error)) => panic!("{error}"),
                Poll::Pending => Poll::Pending,
            }
        })
        .await;

        drop(dying);
        let new = keys(100 + steps, 20);
        survivor.announce(&new).await?.settle();
        written.extend(&new);

        assert_eq!(
            found(&survivor, &written).await?,
            written.len(),
            "after {steps} steps"
        );

        assert_eq!(
            found(&own.handle().await?, &written).await?,
            written.len(),
            "after {steps} steps"
        );
    }

    let heir = own.handle().await?;
    while let Err(error) = rebuild(&heir, 2_000, written.clone()).await {
        assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");
    }

    for filter in [&survivor, &heir] {
        assert_eq!(found(filter, &written).await?, written.len());
        assert!(found(filter, &keys(9, 1_000)).await? < 60);
    }

    for segment in 0..8 {
        assert_eq!(own.names(segment).await?.len(), 1, "what was half built is gone");
    }

    assert!(ends < 8, "then none of them died");
    Ok(())
}

/// A scan during which another process takes over the rebuild.
struct Overtaken<'a>(&'a HostedBloom, bool);

impl Scan for Overtaken<'_> {
    fn next<'a>(&'a mut self, _: &'a mut Vec<u64>) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async {
            if std::mem::take(&mut self.1) {
                rebuild(self.0, 1_000, keys(1, 1_000)).await?;
            }
            Ok(false)
        })
    }
}

pub(crate) async fn a_rebuild_that_was_taken_over_changes_nothing(own: &Own) -> Result<(), Failed> {
    // The lease is so long that the slow handle does not renew it during the scan.
    let slow = own.with(|builder| builder.lease(LONG)).await?;
    let fast = own.handle().await?;
    rebuild(&fast, 100, keys(1, 100)).await?;

    // This simulates a process that was stopped for longer than its lease.
    let mut scan = Forgetful {
        own,
        then: Overtaken(&fast, true),
    };
    let error = slow.rebuild(plan(100), &mut scan).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");

    for filter in [&slow, &fast] {
        assert_eq!(found(filter, &keys(1, 1_000)).await?, 1_000);
        assert!(found(filter, &keys(9, 1_000)).await? < 60);
        assert_eq!(filter.state().await?.planned, 1_000);
    }

    Ok(())
}

/// A scan that ends the lease of its own rebuild.
struct Forgetful<'a> {
    own: &'a Own,
    then: Overtaken<'a>,
}

impl Scan for Forgetful<'_> {
    fn next<'a>(&'a mut self, hashes: &'a mut Vec<u64>) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async {
            let lock = format!("{{{}:0}}:rebuild", self.own.prefix);
            self.own.ask::<u64>(cmd("DEL").arg(lock)).await.unwrap();
            self.then.next(hashes).await
        })
    }
}

pub(crate) async fn keys_that_are_no_longer_in_doubt_are_not_carried_over(own: &Own) -> Result<(), Failed> {
    let filter = own
        .with(|builder| builder.in_doubt(Duration::from_millis(1)))
        .await?;
    filter.announce(&keys(1, 1_000)).await?.settle();
    while filter.state().await?.unsettled > 0 {}

    let rebuilt = filter
        .rebuild(plan(1_000), &mut filters::scan(async || Ok(Vec::new())))
        .await?;
    assert_eq!(rebuilt.carried, 0);
    assert_eq!(found(&filter, &keys(1, 1_000)).await?, 0);
    filter.remove().await?;
    Ok(())
}

/// The server keeps announced keys in two windows of time. Each window is as long as the time in doubt.
pub(crate) async fn keys_stay_in_doubt_for_all_of_their_time(own: &Own) -> Result<(), Failed> {
    // No window ends during the test.
    let in_doubt = Duration::from_hours(40 * 24);
    let filter = own.with(|builder| builder.in_doubt(in_doubt)).await?;

    // These are enough keys for every segment.
    filter.announce(&keys(1, 1_000)).await?.settle();

    for segment in 0..8 {
        let name = |window: u64| format!("{{{}:{segment}}}:recent:{}", own.prefix, window % 2);
        let now: (u64, u64) = own.ask(&cmd("TIME")).await?;
        let length = in_doubt.as_millis() as u64;
        let window = now.0 * 1_000 / length;

        // A key that is announced at the very end of a window must still be kept for the full time.
        let expires: u64 = own.ask(cmd("PEXPIRETIME").arg(name(window))).await?;
        assert!(
            expires >= (window + 2) * length,
            "window {window} of {length} ms expires at {expires}"
        );

        // Turn this window into the previous one.
        let kept: Vec<u8> = own.ask(cmd("GETDEL").arg(name(window))).await?;
        let before = [&(window - 1).to_be_bytes()[..], &kept[8..]].concat();
        own.ask::<()>(cmd("SET").arg(name(window - 1)).arg(before))
            .await?;
    }

    filter.announce(&keys(2, 1_000)).await?.settle();
    let rebuilt = filter
        .rebuild(plan(2_000), &mut filters::scan(async || Ok(Vec::new())))
        .await?;
    assert_eq!(rebuilt.carried, 2_000);

    for kind in [1, 2] {
        assert_eq!(found(&filter, &keys(kind, 1_000)).await?, 1_000);
    }
    Ok(filter.remove().await?)
}

pub(crate) async fn too_many_keys_in_doubt_are_overload(own: &Own) -> Result<(), Failed> {
    let filter = own.with(|builder| builder.max_unsettled(8_000)).await?;
    rebuild(&filter, 10_000, Vec::new()).await?;

    let mut taken = 0;
    let error = loop {
        match filter.announce(&keys(taken, 100)).await {
            Ok(announced) => announced.settle(),
            Err(error) => break error,
        }
        taken += 1;
        assert!(taken < 1_000, "nothing is refused");
    };

    assert_eq!(error.kind(), ErrorKind::Overloaded, "{error}");
    // Each of the two windows has half of the room.
    assert!((30..=90).contains(&taken), "{taken} hundreds");

    for kind in 0..taken {
        assert_eq!(found(&filter, &keys(kind, 100)).await?, 100);
    }

    assert_eq!(filter.stats().overloaded, 1);
    let rebuilt = filter
        .rebuild(plan(10_000), &mut filters::scan(async || Ok(Vec::new())))
        .await?;
    assert!(rebuilt.carried >= taken * 100, "{rebuilt:?}");

    for kind in 0..taken {
        assert_eq!(found(&filter, &keys(kind, 100)).await?, 100);
    }
    Ok(())
}

pub(crate) async fn an_announcement_that_can_never_fit_is_invalid(own: &Own) -> Result<(), Failed> {
    // A window has half of the room, and a sixteenth more.
    let filter = own.with(|builder| builder.segments(1).max_unsettled(32)).await?;

    let error = filter.announce(&keys(1, 18)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    assert!(error.to_string().contains("max_unsettled, 17"), "{error}");

    // The refusal has taken no room.
    filter.announce(&keys(1, 17)).await?.settle();
    Ok(filter.remove().await?)
}

pub(crate) async fn handles_of_another_shape_are_refused(own: &Own) -> Result<(), Failed> {
    let filter = own.handle().await?;
    rebuild(&filter, 100, keys(1, 100)).await?;

    for other in [
        own.with(|builder| builder.segments(4)).await?,
        own.with(|builder| builder.hasher(fingerprint(&Xxh3::seeded(7))))
            .await?,
        own.with(|builder| builder.in_doubt(LONG / 2)).await?,
    ] {
        assert_eq!(
            other.check(&keys(1, 100)).await.unwrap_err().kind(),
            ErrorKind::Config
        );
        assert_eq!(
            other.announce(&keys(2, 100)).await.unwrap_err().kind(),
            ErrorKind::Config
        );
        assert_eq!(other.state().await.unwrap_err().kind(), ErrorKind::Config);
        assert_eq!(
            rebuild(&other, 100, Vec::new()).await.unwrap_err().kind(),
            ErrorKind::Config
        );
    }

    assert_eq!(found(&filter, &keys(1, 100)).await?, 100);
    assert!(found(&filter, &keys(9, 1_000)).await? < 100);

    let without_prefix = HostedBloom::builder();
    for refused in [
        own.builder.clone().segments(0),
        own.builder.clone().prefix("{a}"),
        without_prefix,
    ] {
        assert_eq!(
            refused.build(connect(&own.url).await?).unwrap_err().kind(),
            ErrorKind::Config
        );
    }

    let fsync = Ack::Fsync {
        local: true,
        replicas: 0,
    };

    let refused = own
        .builder
        .clone()
        .ack(fsync)
        .build(connect(&own.url).await?)
        .unwrap_err();

    assert_eq!(refused.kind(), ErrorKind::Unsupported);
    Ok(())
}

pub(crate) async fn what_others_wrote_is_told_apart(own: &Own) -> Result<(), Failed> {
    let filter = own.handle().await?;
    for (head, kind) in [
        (&b"hello"[..], ErrorKind::Corrupt),
        (&[194, 2, 0], ErrorKind::Unsupported),
    ] {
        for segment in 0..8 {
            let name = format!("{{{}:{segment}}}:head", own.prefix);
            own.ask::<String>(cmd("SET").arg(name).arg(head)).await?;
        }

        match filter.check(&keys(1, 100)).await {
            Ok(answers) => assert!(kind == ErrorKind::Corrupt && answers == [Answer::Maybe; 100]),
            Err(error) => assert!(kind == ErrorKind::Unsupported && error.kind() == kind, "{error}"),
        }
        assert_eq!(filter.announce(&keys(1, 100)).await.unwrap_err().kind(), kind);
    }

    for segment in 0..8 {
        own.ask::<u64>(cmd("DEL").arg(format!("{{{}:{segment}}}:head", own.prefix)))
            .await?;
    }
    Ok(())
}

/// Continues a rebuild whose scan is stuck until its tables exist.
async fn begun(own: &Own, mut rebuild: Pin<&mut impl Future<Output = Result<Rebuilt>>>) {
    let mut seen = pin!(async { while own.names(7).await.unwrap().len() < 2 {} });
    poll_fn(|context| {
        assert!(rebuild.as_mut().poll(context).is_pending());
        seen.as_mut().poll(context)
    })
    .await;
}

pub(crate) async fn a_rebuild_that_is_dropped_leaves_nothing(own: &Own) -> Result<(), Failed> {
    let filter = own.with(|builder| builder.lease(LONG)).await?;
    let other = own.handle().await?;
    rebuild(&filter, 1_000, keys(1, 1_000)).await?;

    {
        let mut scan = Stuck::new(&keys(2, 1_000));
        begun(own, pin!(filter.rebuild(plan(100), &mut scan))).await;
    }

    while other.state().await?.rebuilding {}
    for segment in 0..8 {
        while own.names(segment).await?.len() > 1 {}
    }

    rebuild(&other, 1_000, keys(1, 1_000)).await?;
    assert_eq!(found(&filter, &keys(1, 1_000)).await?, 1_000);
    Ok(())
}

pub(crate) async fn nothing_is_left_of_a_filter_that_was_removed(own: &Own) -> Result<(), Failed> {
    let filter = own.handle().await?;
    let dying = own.handle().await?;
    rebuild(&filter, 1_000, keys(1, 1_000)).await?;
    filter.announce(&keys(2, 100)).await?.settle();

    let mut scan = Stuck::new(&[]);
    let mut stopped = pin!(dying.rebuild(plan(100), &mut scan));
    begun(own, stopped.as_mut()).await;

    let mut names = Vec::new();
    for segment in 0..8 {
        names.extend(own.names(segment).await?);
        for name in ["head", "recent:0", "recent:1", "rebuild", "origin"] {
            names.push(format!("{{{}:{segment}}}:{name}", own.prefix));
        }
    }

    filter.remove().await?;
    for name in names {
        assert_eq!(own.ask::<u64>(cmd("EXISTS").arg(&name)).await?, 0, "{name}");
    }

    assert_eq!(found(&filter, &keys(9, 100)).await?, 100, "nothing is known");
    filter.announce(&keys(3, 100)).await?.settle();
    rebuild(&filter, 1_000, keys(1, 1_000)).await?;
    assert_eq!(found(&filter, &keys(3, 100)).await?, 100);
    assert!(found(&filter, &keys(2, 1_000)[100..]).await? < 60);
    Ok(())
}

pub(crate) async fn only_a_configured_hasher_rules_out_others(own: &Own) -> Result<(), Failed> {
    let [ours, other] = [7, 8].map(|seed| fingerprint(&Xxh3::seeded(seed)));

    let filter = own.with(|builder| builder.hasher(ours)).await?;
    filter.check_hasher(ours)?;
    assert_eq!(filter.check_hasher(other).unwrap_err().kind(), ErrorKind::Config);

    // A stored filter has the default fingerprint, whichever hasher its users have agreed on.
    own.handle().await?.check_hasher(other)?;
    Ok(())
}
