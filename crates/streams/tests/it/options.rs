//! Settings and values that are refused, or that depend on each other.

use std::time::Duration;

use streams::{Consumer, ErrorKind, Memory, Options, Record};

use crate::link::pass;

#[tokio::test(start_paused = true)]
async fn max_buffered_holds_whatever_the_prefetch_is() {
    for (options, expected) in [
        (Options::new().max_buffered(100), 100),
        (Options::new().max_buffered(100).prefetch(200), 100),
        (Options::new().prefetch(200).max_buffered(100), 100),
        (Options::new().max_buffered(100).prefetch(10), 10),
        (Options::new().prefetch(200), 200),
    ] {
        let jobs = Memory::new("jobs");
        for _ in 0..1_000 {
            jobs.try_append(Record::new("job")).unwrap();
        }

        let consumer = Consumer::join(&jobs, "workers", options).await.unwrap();
        pass(Duration::from_secs(1)).await;
        assert_eq!(consumer.try_take(usize::MAX).len(), expected);
    }
}

#[tokio::test]
async fn zero_attempts_are_refused() {
    let jobs = Memory::new("jobs");
    let join = async |attempts| {
        Consumer::join(
            &jobs,
            "workers",
            Options::new().retry(streams::Backoff::times(attempts)),
        )
        .await
    };

    let error = join(0).await.unwrap_err();
    assert!(
        error.kind() == ErrorKind::Config && error.to_string().contains("forever"),
        "{error}"
    );
    join(1).await.unwrap();
}

#[tokio::test]
async fn a_timeout_of_zero_is_refused() {
    let jobs = Memory::new("jobs");
    let options = Options::new().ack_timeout(Duration::ZERO);
    let error = Consumer::join(&jobs, "workers", options).await.unwrap_err();
    assert!(
        error.kind() == ErrorKind::Config && error.to_string().contains("ack_timeout"),
        "{error}"
    );

    let lowest = Options::new().ack_timeout(Duration::from_millis(1));
    Consumer::join(&jobs, "workers", lowest).await.unwrap();
}

#[cfg(feature = "json")]
#[test]
fn a_float_that_json_cannot_hold_is_refused() {
    for float in [f64::NAN, f64::INFINITY] {
        assert_eq!(
            Record::from_json(&[float]).unwrap_err().kind(),
            ErrorKind::Invalid
        );
    }
    assert_eq!(
        Record::from_json(&(1.5, None::<f64>)).unwrap().payload(),
        "[1.5,null]"
    );
}
