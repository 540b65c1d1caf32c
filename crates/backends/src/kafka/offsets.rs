//! Asks where many partitions begin or end, with one request to each leader instead of one for each partition.

use std::{ops::Range, time::Duration};

use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{Consumer, ConsumerContext},
    error::KafkaResult,
};

use super::position::ask_leader;

/// Returns, for each of `partitions`, the range from its first offset to the one after its last record. Blocks.
///
/// # Errors
///
/// Fails like [`list_offsets`].
pub fn list_watermarks<C: ConsumerContext>(
    consumer: &impl Consumer<C>,
    topic: &str,
    partitions: &[i32],
    timeout: Duration,
) -> KafkaResult<Vec<Range<i64>>> {
    let firsts = list_offsets(consumer, topic, partitions, Offset::Beginning, timeout)?;
    let ends = list_offsets(consumer, topic, partitions, Offset::End, timeout)?;

    let pairs = firsts.into_iter().zip(ends);
    Ok(pairs.map(|(first, end)| first..end.max(first)).collect())
}

/// Returns the offset of `boundary`, which is `Beginning` or `End`, in each of `partitions`. Blocks.
///
/// With the default `isolation.level`, a partition ends at the first record of its oldest open transaction.
///
/// # Errors
///
/// Fails like [`ask_leader`] if any of the partitions does.
pub fn list_offsets<C: ConsumerContext>(
    consumer: &impl Consumer<C>,
    topic: &str,
    partitions: &[i32],
    boundary: Offset,
    timeout: Duration,
) -> KafkaResult<Vec<i64>> {
    if partitions.is_empty() {
        return Ok(Vec::new());
    }

    let mut list = TopicPartitionList::new();
    for partition in partitions {
        list.add_partition_offset(topic, *partition, boundary)?;
    }

    ask_leader(consumer.client(), topic, timeout, |timeout| {
        let reply = consumer.offsets_for_times(list.clone(), timeout)?;
        let offsets = reply
            .elements()
            .into_iter()
            .map(|element| match element.offset() {
                Offset::Offset(offset) => Ok(offset),
                // The driver skips a partition without a leader, and hides the result of a request that it has repeated.
                _ => {
                    let (first, end) = consumer.fetch_watermarks(topic, element.partition(), timeout)?;
                    Ok(if boundary == Offset::End { end } else { first })
                }
            });
        offsets.collect()
    })
}

/// Like [`list_offsets`], but a partition that fails does not affect the others. If the common request fails, each
/// partition is asked separately, and may take `timeout`.
pub fn list_offsets_or_errors<C: ConsumerContext>(
    consumer: &impl Consumer<C>,
    topic: &str,
    partitions: &[i32],
    boundary: Offset,
    timeout: Duration,
) -> Vec<KafkaResult<i64>> {
    // The common request gets more time, because it may have to connect to the leaders first.
    if partitions.len() > 1
        && let Ok(offsets) = list_offsets(consumer, topic, partitions, boundary, 2 * timeout)
    {
        return offsets.into_iter().map(Ok).collect();
    }

    let ask = |partition: &i32| Ok(list_offsets(consumer, topic, &[*partition], boundary, timeout)?[0]);
    partitions.iter().map(ask).collect()
}

#[cfg(test)]
mod tests {
    use rdkafka::{
        ClientConfig,
        consumer::BaseConsumer,
        mocking::MockCluster,
        producer::{BaseProducer, BaseRecord, DefaultProducerContext, Producer as _},
        types::{RDKafkaApiKey, RDKafkaRespErr},
    };

    use super::*;

    const LONG: Duration = Duration::from_mins(1);

    /// Creates the topic `orders` with four partitions, each with as many records as its number.
    fn fill(brokers: &MockCluster<'_, DefaultProducerContext>) -> ClientConfig {
        brokers.create_topic("orders", 4, 1).unwrap();
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", brokers.bootstrap_servers());

        let producer: BaseProducer = config.create().unwrap();
        for partition in [1, 2, 2, 3, 3, 3] {
            let record = BaseRecord::<(), _>::to("orders").partition(partition);
            producer.send(record.payload("paid")).unwrap();
        }
        producer.flush(LONG).unwrap();
        config
    }

    #[test]
    fn two_requests_return_the_watermarks_of_all_partitions_in_the_given_order() {
        let brokers = MockCluster::new(1).unwrap();
        let consumer: BaseConsumer = fill(&brokers).create().unwrap();

        let accepted = RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR;
        let refused = RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED;
        brokers.request_errors(RDKafkaApiKey::ListOffsets, &[accepted, accepted, refused]);

        assert_eq!(list_watermarks(&consumer, "orders", &[], LONG), Ok(Vec::new()));
        let watermarks = list_watermarks(&consumer, "orders", &[3, 0, 2], LONG);
        assert_eq!(watermarks, Ok(vec![0..3, 0..0, 0..2]));
        list_watermarks(&consumer, "orders", &[3, 0, 2], LONG).unwrap_err();
    }

    #[test]
    fn a_request_that_the_driver_repeats_is_no_error() {
        let brokers = MockCluster::new(1).unwrap();
        let consumer: BaseConsumer = fill(&brokers).create().unwrap();

        let accepted = RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR;
        let refused = RDKafkaRespErr::RD_KAFKA_RESP_ERR_LEADER_NOT_AVAILABLE;
        brokers.request_errors(
            RDKafkaApiKey::ListOffsets,
            &[refused, accepted, refused, accepted],
        );

        let ends = list_offsets(&consumer, "orders", &[3, 2], Offset::End, LONG);
        assert_eq!(ends, Ok(vec![3, 2]));
    }

    #[test]
    fn a_partition_without_a_leader_fails_either_the_list_or_only_itself() {
        let brokers = MockCluster::new(1).unwrap();
        let config = fill(&brokers);
        brokers.partition_leader("orders", 2, None).unwrap();
        let consumer: BaseConsumer = config.create().unwrap();

        let error = consumer.fetch_watermarks("orders", 2, LONG).unwrap_err();
        let all = list_offsets(&consumer, "orders", &[1, 2, 3], Offset::End, LONG);
        assert_eq!(all, Err(error.clone()));

        let each = list_offsets_or_errors(&consumer, "orders", &[1, 2, 3], Offset::End, LONG);
        assert_eq!(each, [Ok(1), Err(error), Ok(3)]);
    }
}
