//! Errors quote only the beginning of long input.

use streams::{Consumer, EntryId, Memory, Options, Record, Result, Stream, drop_key, purge};

#[track_caller]
fn assert_cut<T>(result: Result<T>) {
    let text = result.map(drop).unwrap_err().to_string();
    assert!(text.len() < 1_000, "{} bytes", text.len());
    assert!(
        text.contains("xxxxx") && !text.contains(&"x".repeat(101)),
        "{text}"
    );
}

#[tokio::test]
async fn an_error_cuts_a_name_or_an_id() {
    let huge = "x".repeat(4 << 20);
    let jobs = Memory::new("jobs");
    let memory = streams::Backend::open("memory:").await.unwrap();

    assert_cut(streams::open(&memory, &huge).await);
    assert_cut(Consumer::join(&jobs, &huge, Options::new()).await);
    assert_cut(Consumer::join(&jobs, &huge, Options::new().start_at_end()).await);
    assert_cut(jobs.waiting_records(&huge, 1).await);
    assert_cut(purge(&jobs, &huge).await);
    assert_cut(drop_key(&jobs, &huge, "key").await);
    assert_cut(huge.parse::<EntryId>());
}

#[tokio::test]
async fn an_error_cuts_the_longest_valid_name() {
    let longest = "x".repeat(200);
    let jobs = Memory::new(&longest);
    jobs.append_one(Record::new("job")).await.unwrap();
    let consumer = Consumer::join(&jobs, &longest, Options::new()).await.unwrap();
    let _held = consumer.take(1).await.unwrap();

    assert_cut(jobs.remove_group(&longest).await);
    assert_cut(jobs.waiting_records("misspelt", 1).await);
    assert_cut(purge(&jobs, &longest).await);
}

#[cfg(feature = "json")]
#[test]
fn an_error_cuts_a_payload_and_keeps_what_was_expected() {
    let record = Record::new(format!("\"{}\"", "x".repeat(4 << 20)));

    let error = record.json::<u64>().unwrap_err();
    assert!(error.to_string().contains("expected u64"), "{error}");
    assert_cut::<()>(Err(error));
}
