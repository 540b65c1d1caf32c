//! What the next consumer on Kafka learns from a commit, while records are unfinished.

use std::time::Duration;

use backends::{Config, Kafka};
use streams::{Consumer, KafkaStream, Options, Record, Stream};
use testkit::{Backend, Failed, Log, Test, Trials, block_on, tests, unique};

const TIMEOUT: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);
const WARNING: &str = "more unfinished records than a commit can list";

pub(crate) fn trials() -> Trials {
    tests![|test, url| block_on(test(url))?;
        some_failing_records_cause_no_repeat_and_no_warning,
        a_consumer_warns_if_the_next_will_repeat_handled_records,
        a_consumer_that_has_caught_up_again_does_not_warn,
    ]
    .on(Backend::Kafka, Test::setup())
    .deadline(3 * TIMEOUT)
    .into()
}

async fn some_failing_records_cause_no_repeat_and_no_warning(url: &str) -> Result<(), Failed> {
    let stream = stream_with_failures(url, 120, 100).await?;
    let log = Log::start();

    assert_eq!(handle_all(&stream).await?, 120 * 99);
    assert_eq!(handle_all(&stream).await?, 0);
    assert_eq!(log.levels(WARNING), [""; 0]);
    Ok(())
}

async fn a_consumer_warns_if_the_next_will_repeat_handled_records(url: &str) -> Result<(), Failed> {
    let stream = stream_with_failures(url, 1_500, 10).await?;
    let log = Log::start();

    assert_eq!(handle_all(&stream).await?, 1_500 * 9);
    assert_eq!(log.levels(WARNING), ["WARN"]);
    assert!(handle_all(&stream).await? > 0, "the warning was a false alarm");
    Ok(())
}

async fn a_consumer_that_has_caught_up_again_does_not_warn(url: &str) -> Result<(), Failed> {
    let stream = stream_with_failures(url, 1_500, 10).await?;
    let log = Log::start();
    let consumer = Consumer::join(&stream, "billing", Options::new().ack_timeout(HOUR)).await?;

    let (mut taken, mut held) = (0, Vec::new());
    while taken < 1_500 * 10 {
        for delivery in consumer.take(1_000).await? {
            taken += 1;
            if delivery.payload() == "bad" {
                held.push(delivery);
            } else {
                assert!(consumer.ack(&delivery));
            }
        }
    }
    // This commit omits handled records.
    consumer.flush().await?;

    assert_eq!(consumer.ack_all(&held), 1_500);
    consumer.close().await?;
    assert_eq!(handle_all(&stream).await?, 0);
    assert_eq!(log.levels(WARNING), [""; 0]);
    Ok(())
}

/// Returns a stream with one partition, in which `failures` records fail at this `distance`.
async fn stream_with_failures(url: &str, failures: usize, distance: usize) -> Result<KafkaStream, Failed> {
    let kafka = Kafka::connect(&Config::parse(url)?.request_timeout(TIMEOUT)).await?;
    let builder = KafkaStream::builder().partitions(1);
    let stream = builder.open(kafka, &unique("streams")).await?;

    let record = |index| Record::new(if index % distance == 0 { "bad" } else { "good" });
    let records: Vec<_> = (0..failures * distance).map(record).collect();
    stream.append(records).await.all()?;
    Ok(stream)
}

/// Runs a consumer to the end of the stream, and returns how many records it has handled.
async fn handle_all(stream: &KafkaStream) -> Result<usize, Failed> {
    stream.append_one(Record::new("end")).await?;
    let consumer = Consumer::join(stream, "billing", Options::new()).await?;

    let (mut handled, mut is_at_end) = (0, false);
    while !is_at_end {
        for delivery in consumer.take(1_000).await? {
            if delivery.payload() == "bad" {
                assert!(consumer.retry_after(&delivery, HOUR));
            } else {
                assert!(consumer.ack(&delivery));
                handled += usize::from(delivery.payload() == "good");
                is_at_end |= delivery.payload() == "end";
            }
        }
    }

    consumer.close().await?;
    Ok(handled)
}
