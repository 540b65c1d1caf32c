//! The filter of a single process, during rebuilds and after restarts.

mod deaths;
mod schedules;

use std::{
    fs,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use clock::ManualClock;
use filters::{
    Answer::{Absent, Maybe},
    Error, ErrorKind, Kind, Local, Membership, Plan, Result, Scan,
    backend::BoxFuture,
};
use testkit::Scratch;

use crate::common::hash;

pub(crate) fn hashes(keys: std::ops::Range<u64>) -> Vec<u64> {
    keys.map(hash).collect()
}

pub(crate) fn plan(items: u64) -> Plan {
    Plan::for_bits(items, 16.0).expect("a plan")
}

/// The size of a journal without keys, in bytes.
const HEADER: u64 = 48;

pub(crate) const KINDS: [Kind; 3] = [Kind::Bloom, Kind::Blocked, Kind::Ribbon];

#[tokio::test]
async fn nothing_is_known_before_the_first_rebuild() {
    let filter = Local::builder().build().unwrap();
    assert_eq!(filter.answer(hash(1)), Maybe);
    assert_eq!(filter.check(&hashes(0..3)).await.unwrap(), [Maybe; 3]);
    let state = filter.state().await.unwrap();
    assert_eq!((state.epoch, state.expected_rate), (0, 1.0));
}

/// Records at each call how often other tasks have run.
struct Watched<S> {
    scan: S,
    turns: Arc<AtomicU64>,
    seen: Vec<u64>,
}

impl<S: Scan> Scan for Watched<S> {
    fn next<'a>(&'a mut self, hashes: &'a mut Vec<u64>) -> BoxFuture<'a, Result<bool>> {
        self.seen.push(self.turns.load(Ordering::SeqCst));
        Scan::next(&mut self.scan, hashes)
    }
}

#[tokio::test]
async fn others_get_their_turn_while_keys_at_hand_are_read() {
    let turns = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&turns);

    tokio::spawn(async move {
        loop {
            counted.fetch_add(1, Ordering::SeqCst);
            tokio::task::yield_now().await;
        }
    });

    let mut scan = Watched {
        scan: filters::scan(async || Ok(hashes(0..200_000))),
        turns,
        seen: Vec::new(),
    };

    Local::builder()
        .build()
        .unwrap()
        .rebuild(plan(200_000), &mut scan)
        .await
        .unwrap();

    assert!(
        scan.seen.len() > 3 && scan.seen.is_sorted_by(|before, after| before < after),
        "{:?}",
        scan.seen
    );
}

#[tokio::test]
async fn a_rebuild_takes_in_what_the_scan_gives_and_writes_under_way() {
    for kind in KINDS {
        let clock = Arc::new(ManualClock::new());
        let filter = Local::builder()
            .kind(kind)
            .clock(clock.clone())
            .in_doubt(Duration::from_secs(60))
            .build()
            .unwrap();

        let open = filter.announce(&[hash(1_000)]).await.unwrap();
        drop(filter.announce(&[hash(1_001)]).await.unwrap());
        filter.announce(&[hash(1_002)]).await.unwrap().settle();

        let rebuilt = filter
            .rebuild(plan(1_000), &mut filters::scan(async || Ok(hashes(0..1_000))))
            .await
            .unwrap();

        assert_eq!(
            (rebuilt.epoch, rebuilt.scanned, rebuilt.carried),
            (1, 1_000, 2),
            "{kind}"
        );

        assert!((0..1_002).all(|key| filter.answer(hash(key)) == Maybe), "{kind}");

        assert_eq!(
            filter.answer(hash(1_002)),
            Absent,
            "settled, and the scan did not give it"
        );

        open.settle();
        // The time in doubt is over, so deleted rows are dropped.
        clock.advance(Duration::from_secs(61));
        let rebuilt = filter
            .rebuild(plan(1_000), &mut filters::scan(async || Ok(hashes(0..500))))
            .await
            .unwrap();

        assert_eq!((rebuilt.epoch, rebuilt.carried), (2, 0));
        let absent_keys = (500..1_002)
            .filter(|key| filter.answer(hash(*key)) == Maybe)
            .count();
        assert!(absent_keys < 25, "{kind}: {absent_keys}");
    }
}

#[tokio::test]
async fn a_filter_says_when_it_has_more_keys_than_planned() {
    for kind in KINDS {
        let filter = Local::builder().kind(kind).build().unwrap();
        filter
            .rebuild(plan(1_000), &mut filters::scan(async || Ok(hashes(0..900))))
            .await
            .unwrap();
        assert!(!filter.state().await.unwrap().is_overloaded(), "{kind}");
        filter.announce(&hashes(900..1_900)).await.unwrap().settle();
        assert!(filter.state().await.unwrap().is_overloaded(), "{kind}");
    }
}

#[tokio::test]
async fn too_many_unsettled_writes_are_refused() {
    let filter = Local::builder().max_unsettled(10).build().unwrap();
    let nine = filter.announce(&hashes(0..9)).await.unwrap();
    assert_eq!(
        filter.announce(&hashes(9..11)).await.unwrap_err().kind(),
        ErrorKind::Overloaded
    );
    nine.settle();
    filter.announce(&hashes(9..11)).await.unwrap().settle();
    assert_eq!(filter.state().await.unwrap().unsettled, 0);
}

#[tokio::test]
async fn an_announcement_that_can_never_fit_is_invalid() {
    let filter = Local::builder().max_unsettled(10).build().unwrap();

    let error = filter.announce(&hashes(0..11)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    assert!(error.to_string().contains("max_unsettled of 10"), "{error}");

    // The refusal has taken no room.
    filter.announce(&hashes(0..10)).await.unwrap().settle();
}

/// Returns a few keys, then fails.
struct Broken;

impl Scan for Broken {
    fn next<'a>(&'a mut self, hashes: &'a mut Vec<u64>) -> BoxFuture<'a, Result<bool>> {
        hashes.push(hash(5_000));
        Box::pin(async { Err(Error::new(ErrorKind::Unavailable, "scylla", "scan", "gone")) })
    }
}

#[tokio::test]
async fn a_rebuild_that_fails_leaves_the_old_filter() {
    let scratch = Scratch::new().unwrap();
    for files in [false, true] {
        let builder = Local::builder();
        let filter = if files {
            builder.directory(scratch.path())
        } else {
            builder
        }
        .build()
        .unwrap();

        filter
            .rebuild(plan(1_000), &mut filters::scan(async || Ok(hashes(0..1_000))))
            .await
            .unwrap();
        assert_eq!(
            filter.rebuild(plan(1_000), &mut Broken).await.unwrap_err().kind(),
            ErrorKind::Unavailable
        );

        let state = filter.state().await.unwrap();
        assert_eq!((state.epoch, state.rebuilding), (1, false));
        assert!((0..1_000).all(|key| filter.answer(hash(key)) == Maybe));
        assert_eq!(filter.answer(hash(5_000)), Absent);
        filter.announce(&[hash(6_000)]).await.unwrap().settle();
        assert_eq!(filter.answer(hash(6_000)), Maybe);

        let rebuilt = filter
            .rebuild(plan(1_000), &mut filters::scan(async || Ok(hashes(0..1_000))))
            .await
            .unwrap();
        assert_eq!(rebuilt.epoch, 2);
    }
}

#[tokio::test]
async fn after_close_calls_say_so() {
    let filter = Local::builder().build().unwrap();
    filter.close().await.unwrap();
    filter.close().await.unwrap();
    assert_eq!(filter.check(&[1]).await.unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(filter.announce(&[1]).await.unwrap_err().kind(), ErrorKind::Closed);

    let rebuilt = filter
        .rebuild(plan(10), &mut filters::scan(async || Ok(hashes(0..1))))
        .await;
    assert_eq!(rebuilt.unwrap_err().kind(), ErrorKind::Closed);
}

#[tokio::test]
async fn a_folder_belongs_to_one_process() {
    let scratch = Scratch::new().unwrap();
    let first = Local::builder().directory(scratch.path()).build().unwrap();
    let second = Local::builder().directory(scratch.path()).build();
    assert_eq!(second.unwrap_err().kind(), ErrorKind::Conflict);
    drop(first);
    Local::builder().directory(scratch.path()).build().unwrap();
}

#[test]
fn a_folder_is_free_once_its_filter_is_dropped() {
    let scratch = Scratch::new().unwrap();
    // A child process has all open files of its parent until it runs another program.
    std::thread::scope(|scope| {
        let children = scope.spawn(|| {
            for _ in 0..300 {
                Command::new("true").status().unwrap();
            }
        });

        while !children.is_finished() {
            drop(Local::builder().directory(scratch.path()).build().unwrap());
        }
    });
}

/// Creates a directory with a filter of 1,000 keys and ten later ones.
async fn stored(kind: Kind, close: bool) -> Scratch {
    let scratch = Scratch::new().expect("a directory");
    let filter = Local::builder()
        .kind(kind)
        .directory(scratch.path())
        .build()
        .expect("a filter");

    filter
        .rebuild(plan(1_000), &mut filters::scan(async || Ok(hashes(0..1_000))))
        .await
        .expect("a rebuild");

    filter
        .announce(&hashes(1_000..1_010))
        .await
        .expect("an announcement")
        .settle();

    if close {
        filter.close().await.expect("an end");
    }
    scratch
}

#[tokio::test]
async fn a_filter_outlives_its_process() {
    for (kind, close) in KINDS.into_iter().flat_map(|kind| [(kind, false), (kind, true)]) {
        let scratch = stored(kind, close).await;
        let filter = Local::builder()
            .kind(kind)
            .directory(scratch.path())
            .build()
            .unwrap();

        // Without the id of the boot, a killed process looks like a power cut, which may have lost keys.
        if !close && fs::read("/proc/sys/kernel/random/boot_id").is_err() {
            assert!((0..4_000).all(|key| filter.answer(hash(key)) == Maybe), "{kind}");
            continue;
        }

        assert_eq!(filter.state().await.unwrap().epoch, 1, "{kind} {close}");
        assert!(
            (0..1_010).all(|key| filter.answer(hash(key)) == Maybe),
            "{kind} {close}"
        );

        let absent_keys = (2_000..4_000)
            .filter(|key| filter.answer(hash(*key)) == Maybe)
            .count();
        assert!(absent_keys < 50, "{kind} {close}: {absent_keys}");

        // The writes that the last process announced may still be in progress.
        let rebuilt = filter
            .rebuild(plan(1_000), &mut filters::scan(async || Ok(hashes(0..1_000))))
            .await
            .unwrap();
        assert_eq!((rebuilt.epoch, rebuilt.carried), (2, 10));
        assert!((1_000..1_010).all(|key| filter.answer(hash(key)) == Maybe));
    }
}

#[tokio::test]
async fn late_keys_are_found_whatever_room_the_next_process_has_for_them() {
    for kind in [Kind::Fuse8, Kind::Fuse16, Kind::Ribbon] {
        // The limit is either set explicitly, or follows from a plan for fewer keys than there are.
        for (before, after) in [
            (Some(1), Some(10_000)),
            (Some(10), None),
            (None, None),
            (None, Some(3)),
        ] {
            let scratch = Scratch::new().unwrap();
            let life = |late: Option<u64>| {
                let mut builder = Local::builder().kind(kind).directory(scratch.path());
                if let Some(late) = late {
                    builder = builder.late_keys(late);
                }
                builder.build().unwrap()
            };

            let filter = life(before);
            filter
                .rebuild(plan(10), &mut filters::scan(async || Ok(hashes(0..1_000))))
                .await
                .unwrap();

            for key in 1_000..1_200 {
                filter.announce(&[hash(key)]).await.unwrap().settle();
            }

            drop(filter);
            let filter = life(after);
            let denied = (0..1_200)
                .filter(|key| filter.answer(hash(*key)) == Absent)
                .count();

            assert_eq!(denied, 0, "{kind}, room for {before:?}, then for {after:?}");
        }
    }
}

#[tokio::test]
async fn rows_that_are_written_again_take_no_room_of_late_keys() {
    for kind in KINDS {
        let filter = Local::builder().kind(kind).build().unwrap();
        filter
            .rebuild(plan(1_000), &mut filters::scan(async || Ok(hashes(0..1_000))))
            .await
            .unwrap();
        filter.announce(&hashes(0..1_000)).await.unwrap().settle();

        let state = filter.state().await.unwrap();
        assert!(!state.is_overloaded() && state.len <= 1_000, "{kind}: {state:?}");
    }
}

#[tokio::test]
async fn a_write_that_the_last_process_left_is_carried_over_though_its_key_was_known() {
    for kind in KINDS {
        let scratch = Scratch::new().unwrap();
        let build = || {
            Local::builder()
                .kind(kind)
                .directory(scratch.path())
                .build()
                .unwrap()
        };

        let filter = build();
        filter
            .rebuild(plan(1_000), &mut filters::scan(async || Ok(hashes(0..1_000))))
            .await
            .unwrap();

        // The row was deleted since, and is about to be written again.
        let announced = filter.announce(&[hash(7)]).await.unwrap();
        drop((filter, announced));
        let filter = build();
        filter
            .rebuild(plan(1_000), &mut filters::scan(async || Ok(hashes(8..1_000))))
            .await
            .unwrap();

        assert_eq!(
            filter.answer(hash(7)),
            Maybe,
            "{kind}: the database may have done it after the scan"
        );
    }
}

#[tokio::test]
async fn what_the_last_process_announced_leaves_room_for_the_next() {
    let scratch = Scratch::new().unwrap();
    let build = || {
        Local::builder()
            .max_unsettled(100)
            .directory(scratch.path())
            .build()
            .unwrap()
    };

    let filter = build();
    filter
        .rebuild(plan(1_000), &mut filters::scan(async || Ok(hashes(0..10))))
        .await
        .unwrap();

    for key in 10..1_000 {
        filter.announce(&[hash(key)]).await.unwrap().settle();
    }

    let open = filter.announce(&hashes(0..90)).await.unwrap();
    drop((filter, open));
    build().announce(&hashes(0..90)).await.unwrap().settle();
}

#[tokio::test]
async fn a_loss_of_power_takes_no_key_that_a_rebuild_carried_over() {
    for kind in KINDS {
        let scratch = Scratch::new().unwrap();
        let build = || {
            Local::builder()
                .kind(kind)
                .directory(scratch.path())
                .synced()
                .build()
                .unwrap()
        };

        let filter = build();
        drop(filter.announce(&[hash(5_000)]).await.unwrap());
        filter
            .rebuild(plan(1_000), &mut filters::scan(async || Ok(hashes(0..1_000))))
            .await
            .unwrap();
        drop(filter);

        // Since then, nothing has waited until the records after the header were on disk.
        let journal = fs::OpenOptions::new()
            .write(true)
            .open(scratch.path().join("1.journal"))
            .unwrap();
        journal.set_len(HEADER).unwrap();
        assert_eq!(build().answer(hash(5_000)), Maybe, "{kind}");
    }
}

#[tokio::test]
async fn damaged_files_are_not_believed() {
    for kind in KINDS {
        for name in ["current", "1.filter", "1.journal"] {
            let scratch = stored(kind, false).await;
            let path = scratch.path().join(name);
            let mut bytes = fs::read(&path).unwrap();
            let middle = bytes.len() / 2;
            bytes[middle] ^= 0x40;
            fs::write(&path, bytes).unwrap();
            believes_nothing(kind, &scratch, name).await;

            let scratch = stored(kind, false).await;
            fs::remove_file(scratch.path().join(name)).unwrap();
            believes_nothing(kind, &scratch, name).await;
        }

        let scratch = stored(kind, true).await;
        let other = Local::builder()
            .kind(kind)
            .directory(scratch.path())
            .hasher(99)
            .build()
            .unwrap();
        assert_eq!(other.answer(hash(5_000)), Maybe, "another hasher");
    }
}

async fn believes_nothing(kind: Kind, scratch: &Scratch, name: &str) {
    let filter = Local::builder()
        .kind(kind)
        .directory(scratch.path())
        .build()
        .expect("damage is no error");

    assert!(
        (0..5_000).all(|key| filter.answer(hash(key)) == Maybe),
        "{kind}: {name}"
    );

    // A rebuild makes the filter usable again.
    filter
        .rebuild(plan(1_000), &mut filters::scan(async || Ok(hashes(0..1_000))))
        .await
        .expect("a rebuild");
    assert_eq!(filter.answer(hash(5_000)), Absent);
}

/// The rate covers the built part and the late keys, even if there are more than planned.
#[tokio::test]
async fn the_expected_rate_holds_after_late_keys() {
    for kind in KINDS {
        let filter = Local::builder().kind(kind).late_keys(1_000).build().unwrap();
        let plan = Plan::for_bits(20_000, 5.0).unwrap();
        filter
            .rebuild(plan, &mut filters::scan(async || Ok(hashes(0..20_000))))
            .await
            .unwrap();
        filter.announce(&hashes(20_000..23_000)).await.unwrap().settle();

        let absent_keys = filter.check(&hashes(1 << 40..(1 << 40) + 200_000)).await.unwrap();
        let rate = absent_keys.iter().filter(|answer| **answer == Maybe).count() as f64 / 200_000.0;
        let expected = filter.state().await.unwrap().expected_rate;
        assert!(
            (rate / expected - 1.0).abs() < 0.08,
            "{kind}: {rate}, expected {expected}"
        );
    }
}
