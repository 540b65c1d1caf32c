use std::{thread, time::Duration};

use bench::BoxError;
use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _},
    error::KafkaError,
    message::{Header, Headers as _, OwnedHeaders},
    producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer},
    types::RDKafkaErrorCode,
};

use crate::{Args, LINGER, Measured, Watch};

const MINUTE: Duration = Duration::from_mins(1);

/// Produces the same records in a plain loop with the driver.
pub(crate) fn publish(args: &Args, brokers: &str, topic: &str) -> Result<Measured, BoxError> {
    let producer: ThreadedProducer<DefaultProducerContext> = ClientConfig::new()
        .set("bootstrap.servers", brokers)
        .set("enable.idempotence", "true")
        .set("linger.ms", LINGER.as_millis().to_string())
        .set("batch.num.messages", "100000")
        .set("batch.size", "1000000")
        .set("queue.buffering.max.messages", args.in_flight.to_string())
        .create()?;
    producer.client().fetch_metadata(Some(topic), MINUTE)?;
    let payload = vec![b'x'; args.payload];
    let watch = Watch::start();
    for number in 0..args.messages {
        let topic_name = format!("ours.topic-{}", number % 64);
        let id = format!("{:016x}-{number}", 0x0123_4567_89ab_cdef_u64);
        let partition = (number % u64::from(args.partitions)) as i32;
        loop {
            let text = |key, value| Header {
                key,
                value: Some(value),
            };
            let headers = OwnedHeaders::new_with_capacity(8)
                .insert(text("ce_specversion", "1.0"))
                .insert(text("ce_type", topic_name.as_str()))
                .insert(text("ce_source", "pubsub"))
                .insert(text("ce_id", id.as_str()));
            let record: BaseRecord<'_, [u8], [u8]> =
                BaseRecord::to(topic).payload(&payload[..]).headers(headers);
            match producer.send(record.partition(partition)) {
                Ok(()) => break,
                Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), _)) => {
                    thread::sleep(Duration::from_millis(1));
                }
                Err((error, _)) => return Err(error.into()),
            }
        }
    }
    producer.flush(MINUTE)?;
    Ok(watch.stop(args.messages))
}

/// Polls the same messages, and copies their payloads and headers.
pub(crate) fn consume(args: &Args, brokers: &str, topic: &str) -> Result<Measured, BoxError> {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", brokers)
        .set("group.id", "peers")
        .set("enable.auto.commit", "false")
        .set("queued.min.messages", "1000000")
        .set("queued.max.messages.kbytes", "1000000")
        .create()?;
    let mut all = TopicPartitionList::new();
    for partition in 0..args.partitions {
        all.add_partition_offset(topic, partition.into(), Offset::Beginning)?;
    }
    consumer.assign(&all)?;
    let count = args.messages / 2;
    let (mut watch, mut got, mut bytes) = (Watch::start(), 0, 0);
    let mut copy = Vec::new();
    while got < count {
        let Some(record) = consumer.poll(Duration::from_millis(100)) else {
            continue;
        };
        let record = record?;
        if got == 0 {
            watch = Watch::start();
        }
        got += 1;
        copy.clear();
        copy.extend_from_slice(record.payload().unwrap_or_default());
        for header in record.headers().into_iter().flat_map(|headers| headers.iter()) {
            copy.extend_from_slice(header.key.as_bytes());
            copy.extend_from_slice(header.value.unwrap_or_default());
        }
        bytes += std::hint::black_box(&copy).len();
    }
    if bytes < count as usize * args.payload {
        return Err(format!("{count} messages had {bytes} bytes").into());
    }
    Ok(watch.stop(count))
}
