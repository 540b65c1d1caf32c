//! Streams that outlive their process.

use std::{
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
    time::Duration,
};

use backends::Disk;
use streams::{
    Backoff, Consumer, DiskLedger, DiskStream, EntryId, Options, Record, Stream as _,
    inbox::{Id, InboxStore as _},
};
use testkit::Scratch;

#[tokio::test]
async fn a_stream_is_as_it_was_when_it_is_opened_again() {
    let scratch = Scratch::new().unwrap();
    let records: Vec<_> = (0..200)
        .map(|number| Record::new(number.to_string()).with_header("a", "b"))
        .collect();

    let mut handled = 0;
    for round in 0..4 {
        let disk = Disk::open(scratch.path()).await.unwrap();
        let stream = DiskStream::open(disk.clone(), "s").await.unwrap();

        if round == 0 {
            let ids = stream.append(records.clone()).await;
            assert!(
                ids.iter()
                    .enumerate()
                    .all(|(n, it)| *it.as_ref().unwrap() == EntryId::at_offset(0, n as u64))
            );
        }

        assert_eq!(stream.waiting("g").await.unwrap(), 200 - handled as u64);
        let consumer = Consumer::join(&stream, "g", Options::new()).await.unwrap();

        while handled < 50 * (round + 1) {
            let taken = consumer.take(50 * (round + 1) - handled).await.unwrap();
            for delivery in &taken {
                assert_eq!(delivery.record(), &records[delivery.id().position.1 as usize]);
            }
            handled += consumer.ack_all(&taken);
        }

        consumer.flush().await.unwrap();
        // Every other consumer crashes.
        if round % 2 == 0 {
            consumer.abandon();
        } else {
            consumer.close().await.unwrap();
        }

        disk.close().await;
    }

    // Handled records are deleted, and their positions are not reused.
    let disk = Disk::open(scratch.path()).await.unwrap();
    let stream = DiskStream::open(disk, "s").await.unwrap();
    let index = stream.append_one(Record::new("next")).await.unwrap();
    assert_eq!(index, EntryId::at_offset(0, 200));
}

/// Nothing but the directory survives from one consumer to the next.
#[tokio::test]
async fn a_record_that_ends_its_process_runs_out_of_attempts() {
    let scratch = Scratch::new().unwrap();

    for life in 1..=4 {
        let disk = Disk::open(scratch.path()).await.unwrap();
        let stream = DiskStream::open(disk.clone(), "s").await.unwrap();

        if life == 1 {
            stream.append_one(Record::new("poison")).await.unwrap();
        }

        let options = Options::new().retry(Backoff::times(3));
        let consumer = Consumer::join(&stream, "g", options).await.unwrap();

        if life <= 3 {
            assert_eq!(consumer.take(1).await.unwrap()[0].attempt(), life);
            consumer.abandon();
        } else {
            let dead = stream.dead_letters().await.unwrap();
            let people = Consumer::join(&dead, "people", Options::new()).await.unwrap();
            assert_eq!(people.take(1).await.unwrap()[0].payload(), "poison");
            consumer.close().await.unwrap();
        }

        disk.close().await;
        // The aborted task of the consumer holds the stream until the runtime drops it.
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_ledger_tells_in_which_order_messages_were_handled() {
    let scratch = Scratch::new().unwrap();
    let ids = [(7, 1), (u64::MAX, 2), (7, 2)].map(|(publisher, sequence)| Id { publisher, sequence });
    let disk = Disk::open(scratch.path()).await.unwrap();
    let ledger = DiskLedger::open(disk, "inbox").await.unwrap();

    for id in ids {
        assert!(!ledger.contains(id).await.unwrap());
        ledger.insert(id).await.unwrap();
        assert!(ledger.contains(id).await.unwrap());
    }

    assert!(ledger.insert(ids[0]).await.is_err(), "a row is written once");
    let mut told = Vec::new();
    ledger.each(&mut |id| told.push(id)).await.unwrap();
    assert_eq!((told, ledger.count().await.unwrap()), (ids.to_vec(), 3));
}

/// Passes to a child process the directory for its stream.
const FOLDER: &str = "STREAMS_TEST_FOLDER";

/// The child process of the test below, which starts itself again. It keeps a stream open until it is killed.
#[expect(clippy::print_stdout, reason = "the parent reads these lines")]
async fn another_process(folder: &str) {
    let _stream = DiskStream::open(Disk::open(folder).await.unwrap(), "s")
        .await
        .unwrap();
    println!("opened");
    std::future::pending::<()>().await;
}

#[tokio::test]
async fn a_stream_belongs_to_one_process_at_a_time() {
    if let Ok(folder) = std::env::var(FOLDER) {
        return another_process(&folder).await;
    }

    let scratch = Scratch::new().unwrap();
    let mut other = Command::new(std::env::current_exe().unwrap())
        .args([
            "disk::a_stream_belongs_to_one_process_at_a_time",
            "--exact",
            "--nocapture",
        ])
        .env(FOLDER, scratch.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();

    let mut lines = BufReader::new(other.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().ends_with("opened")));

    let disk = Disk::open(scratch.path()).await.unwrap();
    DiskStream::open(disk.clone(), "another").await.unwrap();
    tokio::time::pause();

    let refused = DiskStream::open(disk.clone(), "s").await.unwrap_err();
    tokio::time::resume();
    assert_eq!(refused.kind(), streams::ErrorKind::Unavailable);

    assert!(
        refused
            .to_string()
            .contains(&format!("the process {}", other.id())),
        "{refused}"
    );

    let (opened, killed) = tokio::join!(DiskStream::open(disk.clone(), "s"), async { other.kill() });
    killed.and_then(|()| other.wait()).unwrap();

    // Handles within one process share the stream.
    let first = opened.unwrap();
    let second = DiskStream::open(disk, "s").await.unwrap();
    for (stream, index) in [&first, &second, &first].into_iter().zip(0..) {
        let appended = stream.append_one(Record::new("x")).await.unwrap();
        assert_eq!(appended, EntryId::at_offset(0, index));
    }

    assert_eq!(second.waiting("g").await.unwrap(), 3);
}

#[tokio::test]
async fn places_are_not_given_again_after_the_last_group_was_removed() {
    let scratch = Scratch::new().unwrap();
    for round in 0..3 {
        let disk = Disk::open(scratch.path()).await.unwrap();
        let stream = DiskStream::open(disk.clone(), "s").await.unwrap();
        let index = stream.append_one(Record::new("x")).await.unwrap();
        assert_eq!(index, EntryId::at_offset(0, round));

        let consumer = Consumer::join(&stream, "g", Options::new()).await.unwrap();
        consumer.ack_all(&consumer.take(1).await.unwrap());
        consumer.close().await.unwrap();

        assert_eq!(
            (
                stream.waiting("g").await.unwrap(),
                stream.waiting("new").await.unwrap()
            ),
            (0, 0)
        );

        assert!(stream.remove_group("g").await.unwrap());
        assert_eq!(stream.groups().await.unwrap(), []);
        disk.close().await;
    }
}

/// Idle members take over when the lease of the active one ends.
#[tokio::test]
async fn a_standby_process_takes_over() {
    let scratch = Scratch::new().unwrap();
    let stream = DiskStream::open(Disk::open(scratch.path()).await.unwrap(), "s")
        .await
        .unwrap();
    stream.append_one(Record::new("x")).await.unwrap();

    let options = || Options::new().lease(Duration::from_millis(200));
    let first = Consumer::join(&stream, "g", options()).await.unwrap();
    assert_eq!(first.take(1).await.unwrap()[0].attempt(), 1);

    let second = Consumer::join(&stream, "g", options()).await.unwrap();
    first.abandon();
    assert_eq!(second.take(1).await.unwrap()[0].attempt(), 2);
}

/// The first record waits, and the later ones are handled and deleted.
#[tokio::test]
async fn positions_of_deleted_records_are_not_used_again_after_a_restart() {
    let scratch = Scratch::new().unwrap();
    let open = async || {
        DiskStream::open(Disk::open(scratch.path()).await.unwrap(), "s")
            .await
            .unwrap()
    };

    let stream = open().await;
    stream.append(vec![Record::new("old"); 5]).await.all().unwrap();
    let mut member = stream.join("g", Duration::from_secs(60)).await.unwrap();
    member.heartbeat(&[]).await.unwrap();

    let request = streams::backend::FetchRequest {
        acks: (1..5).map(|position| EntryId::at_offset(0, position)).collect(),
        ..Default::default()
    };
    member.fetch(&request).await.unwrap();
    member.leave().await.unwrap();
    assert_eq!(stream.waiting("nobody").await.unwrap(), 1);
    drop((member, stream));

    let id = open().await.append_one(Record::new("new")).await.unwrap();
    assert_eq!(id, EntryId::at_offset(0, 5));
}

#[tokio::test]
async fn a_record_that_is_appended_while_the_first_group_joins_is_not_skipped() {
    let scratch = Scratch::new().unwrap();
    let disk = Disk::open(scratch.path()).await.unwrap();

    for round in 0..30 {
        let stream = DiskStream::open(disk.clone(), &format!("s{round}"))
            .await
            .unwrap();
        let join = stream.join("g", Duration::from_secs(5));
        let (member, id) = tokio::join!(join, stream.append_one(Record::new("paid")));
        assert!(member.is_ok() && id.is_ok());
        assert_eq!(stream.waiting("g").await.unwrap(), 1);
    }
}
