//! Describes selected Kafka topics, as a selected broker knows them. The safe interface of `rdkafka` always
//! requests all topics, and does not return their ids, so this calls librdkafka (the driver) directly.
//!
//! All functions block. A producer serves only as the client that sends the requests.

use std::{
    collections::HashSet,
    ffi::{CString, NulError, c_int},
    ptr, slice,
    sync::atomic::{AtomicI32, Ordering},
    thread,
    time::Duration,
};

use rdkafka::{
    bindings::{
        rd_kafka_AdminOptions_destroy, rd_kafka_AdminOptions_new, rd_kafka_AdminOptions_set_broker,
        rd_kafka_AdminOptions_set_request_timeout, rd_kafka_AdminOptions_t, rd_kafka_DescribeCluster,
        rd_kafka_DescribeCluster_result_nodes, rd_kafka_DescribeTopics,
        rd_kafka_DescribeTopics_result_topics, rd_kafka_Node_id, rd_kafka_TopicCollection_destroy,
        rd_kafka_TopicCollection_of_topic_names, rd_kafka_TopicDescription_error,
        rd_kafka_TopicDescription_partitions, rd_kafka_TopicDescription_t,
        rd_kafka_TopicDescription_topic_id, rd_kafka_Uuid_least_significant_bits,
        rd_kafka_Uuid_most_significant_bits, rd_kafka_admin_op_t as AdminOp, rd_kafka_error_code,
        rd_kafka_event_DescribeCluster_result, rd_kafka_event_DescribeTopics_result, rd_kafka_event_destroy,
        rd_kafka_event_error, rd_kafka_event_t, rd_kafka_queue_destroy, rd_kafka_queue_new,
        rd_kafka_queue_poll, rd_kafka_queue_t, rd_kafka_t,
    },
    error::{IsError, KafkaError, KafkaResult},
    producer::{FutureProducer, Producer as _},
    types::RDKafkaErrorCode as Code,
};
use tokio::time::Instant;

use super::TopicInfo;

/// The longest timeout that the driver accepts.
const MAX_TIMEOUT: Duration = Duration::from_hours(1);
/// If a broker is silent for this long, another one is tried.
const BROKER_TIMEOUT: Duration = Duration::from_secs(3);
/// Used in place of a broker's id: the driver chooses a broker, and keeps using it for minutes, whether it is
/// available or not.
pub(super) const ANY_BROKER: i32 = -1;
/// The pause before brokers with outdated metadata are queried again.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The reply to an admin request.
type Reply = DriverBox<rd_kafka_event_t>;

/// Describes these topics, whose names must be unique. `broker` is the id of the broker to query; it is
/// replaced if that broker does not reply.
///
/// Returns one result for each name, in order. `Ok(None)` is a topic that the broker does not know.
pub(super) fn topics(
    producer: &FutureProducer,
    broker: &AtomicI32,
    names: &[String],
    timeout: Duration,
) -> KafkaResult<Vec<Result<Option<TopicInfo>, Code>>> {
    let c_names = c_strings(names).map_err(|_| KafkaError::AdminOp(Code::InvalidTopic))?;
    let deadline = Instant::now() + timeout.min(MAX_TIMEOUT);

    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let reply = describe_topics(
            producer,
            broker.load(Ordering::Relaxed),
            &c_names,
            remaining.min(BROKER_TIMEOUT),
        );

        let is_unresponsive = matches!(
            reply,
            Err(KafkaError::AdminOp(
                Code::OperationTimedOut | Code::RequestTimedOut | Code::BrokerTransportFailure
            ))
        );

        let remaining = deadline.saturating_duration_since(Instant::now());
        if !is_unresponsive || remaining.is_zero() {
            return parse_topics(&reply?, names);
        }

        // The broker is silent. The driver sends a metadata request to any broker that is up, and the one
        // that replies is asked next.
        let metadata = producer.client().fetch_metadata(None, remaining)?;
        broker.store(metadata.orig_broker_id(), Ordering::Relaxed);
    }
}

/// Returns once all brokers know these topics, whose names must be unique, or after `max_wait`.
///
/// The wait matters for consumer groups, whose leader asks a single broker which partitions there are. If
/// this broker does not know a new topic yet, no member reads it, and nothing makes the driver assign it
/// later.
pub(super) fn wait_for_brokers(producer: &FutureProducer, names: &[String], max_wait: Duration) {
    wait_while_outdated(producer, names, max_wait, |topic| topic.is_none());
}

/// Returns once no broker knows any of these deleted topics, or after `max_wait`. A new topic with the same
/// name has another id, and is not waited for.
pub(super) fn wait_for_deletion(producer: &FutureProducer, deleted: &[TopicInfo], max_wait: Duration) {
    let names: Vec<String> = deleted.iter().map(|topic| topic.name.clone()).collect();
    let ids: HashSet<u128> = deleted.iter().map(|topic| topic.id).collect();
    wait_while_outdated(producer, &names, max_wait, |topic| {
        topic.is_some_and(|topic| ids.contains(&topic.id))
    });
}

/// Queries the brokers until none has an outdated description of one of these topics; `None` stands for a
/// topic that it does not know. The wait is best effort, so errors only end it early.
fn wait_while_outdated(
    producer: &FutureProducer,
    names: &[String],
    max_wait: Duration,
    is_outdated: impl Fn(Option<&TopicInfo>) -> bool,
) {
    let deadline = Instant::now() + max_wait;
    let remaining = || deadline.saturating_duration_since(Instant::now());
    // A silent broker must leave time for the others.
    let timeout = || remaining().min(BROKER_TIMEOUT);
    let Ok(mut brokers) = broker_ids(producer, timeout()) else {
        return;
    };

    let Ok(c_names) = c_strings(names) else {
        return;
    };

    loop {
        // Only brokers that are behind are queried again. One that fails is not waited for.
        brokers.retain(|&broker| {
            let reply = describe_topics(producer, broker, &c_names, timeout());
            let topics = reply
                .and_then(|reply| parse_topics(&reply, names))
                .unwrap_or_default();
            topics.iter().flatten().any(|topic| is_outdated(topic.as_ref()))
        });
        if brokers.is_empty() || remaining().is_zero() {
            return;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn c_strings(names: &[String]) -> Result<Vec<CString>, NulError> {
    names.iter().map(|name| CString::new(name.as_str())).collect()
}

/// Returns the ids of all brokers that are up.
pub(super) fn broker_ids(producer: &FutureProducer, timeout: Duration) -> KafkaResult<Vec<i32>> {
    #[expect(unsafe_code, reason = "the driver's safe interface does not have it")]
    // SAFETY: the client, the options and the queue are alive.
    let send = |client, options, queue| unsafe { rd_kafka_DescribeCluster(client, options, queue) };

    let reply = request(
        producer,
        AdminOp::RD_KAFKA_ADMIN_OP_DESCRIBECLUSTER,
        ANY_BROKER,
        timeout,
        send,
    )?;

    let mut count = 0;
    #[expect(unsafe_code, reason = "the reply is in memory of the driver")]
    // SAFETY: the reply belongs to this request, since it is not an error; the driver says how many pointers
    // there are, and all that is read of them lives as long as the reply.
    unsafe {
        let result = rd_kafka_event_DescribeCluster_result(reply.ptr);
        let nodes = rd_kafka_DescribeCluster_result_nodes(result, &mut count);
        if nodes.is_null() {
            return Ok(Vec::new());
        }

        Ok(slice::from_raw_parts(nodes, count)
            .iter()
            .map(|&node| rd_kafka_Node_id(node))
            .collect())
    }
}

/// Reads the reply to `describe_topics`, which has one description for each of `names`, in their order.
#[expect(unsafe_code, reason = "the reply is in memory of the driver")]
fn parse_topics(reply: &Reply, names: &[String]) -> KafkaResult<Vec<Result<Option<TopicInfo>, Code>>> {
    let mut count = 0;
    // SAFETY: the reply belongs to this request, since it is not an error; the driver says how many pointers
    // there are, and all that is read of them lives as long as the reply.
    unsafe {
        let result = rd_kafka_event_DescribeTopics_result(reply.ptr);
        let topics = rd_kafka_DescribeTopics_result_topics(result, &mut count);
        if topics.is_null() || count != names.len() {
            return Err(KafkaError::AdminOp(Code::BadMessage));
        }

        let topics = slice::from_raw_parts(topics, count);
        Ok(topics
            .iter()
            .zip(names)
            .map(|(topic, name)| parse_topic(&**topic, name))
            .collect())
    }
}

/// Reads the description of a topic.
#[expect(unsafe_code, reason = "the description is in memory of the driver")]
fn parse_topic(topic: &rd_kafka_TopicDescription_t, name: &str) -> Result<Option<TopicInfo>, Code> {
    let mut partitions = 0;
    // SAFETY: the description is alive, and owns everything that is read from it. Without an error, the
    // driver returns a null pointer, which `rd_kafka_error_code` accepts.
    unsafe {
        let code = rd_kafka_error_code(rd_kafka_TopicDescription_error(topic));
        if code.is_error() {
            return match Code::from(code) {
                Code::UnknownTopicOrPartition | Code::UnknownTopic => Ok(None),
                code => Err(code),
            };
        }

        // Only the number of partitions is needed, not the returned array.
        rd_kafka_TopicDescription_partitions(topic, &mut partitions);
        let id = rd_kafka_TopicDescription_topic_id(topic);
        let high = rd_kafka_Uuid_most_significant_bits(id);
        let low = rd_kafka_Uuid_least_significant_bits(id);
        let id = (u128::from(high as u64) << 64) | u128::from(low as u64);

        Ok(Some(TopicInfo {
            name: name.into(),
            id,
            partitions: i32::try_from(partitions).unwrap_or(i32::MAX),
        }))
    }
}

/// Requests the descriptions of topics from one broker, and waits for the reply.
fn describe_topics(
    producer: &FutureProducer,
    broker: i32,
    names: &[CString],
    timeout: Duration,
) -> KafkaResult<Reply> {
    let mut name_pointers: Vec<_> = names.iter().map(|name| name.as_ptr()).collect();
    #[expect(unsafe_code, reason = "the driver's safe interface does not have it")]
    // SAFETY: `name_pointers` contains as many pointers as its length says, each to a NUL-terminated text,
    // and the driver copies the texts. The client, the options and the queue are alive.
    let send = |client, options, queue| unsafe {
        let list = rd_kafka_TopicCollection_of_topic_names(name_pointers.as_mut_ptr(), name_pointers.len());
        let list = DriverBox::new(list, rd_kafka_TopicCollection_destroy);
        rd_kafka_DescribeTopics(client, list.ptr, options, queue);
    };

    request(
        producer,
        AdminOp::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS,
        broker,
        timeout,
        send,
    )
}

/// Sends an admin request to one broker, and waits for the reply. `send` makes the call of the driver; it
/// gets the client, the options of the request, and the queue for the reply.
#[expect(unsafe_code, reason = "the driver's safe interface does not have it")]
fn request(
    producer: &FutureProducer,
    operation: AdminOp,
    broker: i32,
    timeout: Duration,
    send: impl FnOnce(*mut rd_kafka_t, *const rd_kafka_AdminOptions_t, *mut rd_kafka_queue_t),
) -> KafkaResult<Reply> {
    let client = producer.client().native_ptr();
    // At least 1 ms: with 0, the poll below would not wait for the reply at all.
    let millis = timeout.as_millis().max(1) as c_int;

    // SAFETY: the client is alive as long as the producer, and each value is used before it is freed.
    unsafe {
        let options = rd_kafka_AdminOptions_new(client, operation);
        let options = DriverBox::new(options, rd_kafka_AdminOptions_destroy);

        // The call cannot fail for these values, and there is no buffer for an error.
        rd_kafka_AdminOptions_set_request_timeout(options.ptr, millis, ptr::null_mut(), 0);
        // Without this option, the driver chooses the broker.
        if broker > ANY_BROKER {
            rd_kafka_AdminOptions_set_broker(options.ptr, broker, ptr::null_mut(), 0);
        }

        let queue = DriverBox::new(rd_kafka_queue_new(client), rd_kafka_queue_destroy);
        send(client, options.ptr, queue.ptr);

        let reply = DriverBox::new(rd_kafka_queue_poll(queue.ptr, millis), rd_kafka_event_destroy);
        if reply.ptr.is_null() {
            return Err(KafkaError::AdminOp(Code::OperationTimedOut));
        }

        let code = rd_kafka_event_error(reply.ptr);
        if code.is_error() {
            Err(KafkaError::AdminOp(code.into()))
        } else {
            Ok(reply)
        }
    }
}

/// A function of the driver that frees a value.
// SAFETY: only `DriverBox::drop` calls it, once, with the value that it owns.
type Destructor<T> = unsafe extern "C" fn(*mut T);

/// Owns a value that the driver has allocated, and frees it when dropped.
struct DriverBox<T> {
    ptr: *mut T,
    destroy: Destructor<T>,
}

impl<T> DriverBox<T> {
    fn new(ptr: *mut T, destroy: Destructor<T>) -> Self {
        Self { ptr, destroy }
    }
}

#[expect(unsafe_code, reason = "only the driver can free its values")]
impl<T> Drop for DriverBox<T> {
    fn drop(&mut self) {
        if !self.ptr.is_null() {
            // SAFETY: the box owns the value, which is not used after this.
            unsafe { (self.destroy)(self.ptr) }
        }
    }
}
