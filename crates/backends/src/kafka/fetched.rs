//! Takes fetched Kafka records from librdkafka (the driver) in batches, through its C interface. The safe
//! interface of `rdkafka` makes an event of each record, which costs more.
//!
//! A [`RecordQueue`] yields a [`RecordBatch`], which owns its [`Record`]s.

use std::{
    ffi::{CStr, CString},
    fmt, ptr, slice,
    sync::Arc,
};

use rdkafka::{
    bindings::{
        rd_kafka_consume_batch_queue, rd_kafka_header_get_all, rd_kafka_message_destroy,
        rd_kafka_message_headers, rd_kafka_message_leader_epoch, rd_kafka_message_t, rd_kafka_queue_destroy,
        rd_kafka_queue_forward, rd_kafka_queue_get_consumer, rd_kafka_queue_get_partition, rd_kafka_queue_t,
        rd_kafka_topic_name,
    },
    consumer::{BaseConsumer, Consumer as _, ConsumerContext},
    error::IsError as _,
    message::BorrowedMessage,
    types::{RDKafkaErrorCode, RDKafkaRespErr},
};

/// A queue of the records that a consumer has fetched, either from all of its partitions or from one.
pub struct RecordQueue<C: ConsumerContext + 'static> {
    queue: *mut rd_kafka_queue_t,
    /// Keeps the client alive as long as its queue.
    consumer: Arc<BaseConsumer<C>>,
}

/// A batch of records taken from a [`RecordQueue`].
pub struct RecordBatch<C: ConsumerContext + 'static> {
    records: Vec<*mut rd_kafka_message_t>,
    /// Keeps the client alive as long as its records.
    _consumer: Arc<BaseConsumer<C>>,
}

/// A fetched Kafka record, or an error that the driver delivered instead of one.
#[repr(transparent)]
pub struct Record {
    raw: rd_kafka_message_t,
}

#[expect(unsafe_code, reason = "the safe interface makes an event of each record")]
impl<C: ConsumerContext + 'static> RecordQueue<C> {
    /// Returns the queue for all partitions. Use this only for consumers without a group, because group events
    /// arrive in the same queue and would be lost.
    #[must_use]
    pub fn of(consumer: &Arc<BaseConsumer<C>>) -> Self {
        // SAFETY: the client is alive.
        let queue = unsafe { rd_kafka_queue_get_consumer(consumer.client().native_ptr()) };
        Self {
            queue,
            consumer: Arc::clone(consumer),
        }
    }

    /// Returns the queue for one partition, or `None` if the topic name is invalid. Call this before the
    /// partition is assigned. From then on, polling the consumer does not return the partition's records.
    #[must_use]
    pub fn of_partition(consumer: &Arc<BaseConsumer<C>>, topic: &str, partition: i32) -> Option<Self> {
        let topic = CString::new(topic).ok()?;
        // SAFETY: the client and the name are alive; the queue is checked for null before it is used.
        let queue = unsafe {
            let queue =
                rd_kafka_queue_get_partition(consumer.client().native_ptr(), topic.as_ptr(), partition);
            if queue.is_null() {
                return None;
            }

            // Stops forwarding the records to the queue of the whole consumer.
            rd_kafka_queue_forward(queue, ptr::null_mut());
            queue
        };

        Some(Self {
            queue,
            consumer: Arc::clone(consumer),
        })
    }

    /// Removes and returns up to `max` records that are already fetched, without waiting.
    ///
    /// If the batch contains an error, seek back to the record that could not be fetched. The driver counts
    /// that record as read, so it would otherwise skip the record when the partition resumes after a pause or a
    /// rebalance.
    #[must_use]
    pub fn take(&self, max: usize) -> RecordBatch<C> {
        // The timeout of 0 below means no waiting. A negative count is an error, and gives an empty batch.
        let mut records = Vec::with_capacity(max);
        // SAFETY: the buffer has capacity for `max` addresses. The driver writes at most that many, and
        // returns their number.
        unsafe {
            let count = rd_kafka_consume_batch_queue(self.queue, 0, records.as_mut_ptr(), max);
            records.set_len(usize::try_from(count).unwrap_or_default());
        }
        RecordBatch {
            records,
            _consumer: Arc::clone(&self.consumer),
        }
    }
}

#[expect(unsafe_code, reason = "the driver has a lock of its own for each queue")]
// SAFETY: any thread may use a queue.
unsafe impl<C: ConsumerContext + 'static> Send for RecordQueue<C> {}

#[expect(unsafe_code, reason = "the driver counts references to its queue")]
impl<C: ConsumerContext + 'static> Drop for RecordQueue<C> {
    fn drop(&mut self) {
        // SAFETY: this value owns one reference to the queue, which is not used after this.
        unsafe { rd_kafka_queue_destroy(self.queue) }
    }
}

impl<C: ConsumerContext + 'static> fmt::Debug for RecordQueue<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecordQueue").finish_non_exhaustive()
    }
}

impl<C: ConsumerContext + 'static> fmt::Debug for RecordBatch<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecordBatch")
            .field("records", &self.records.len())
            .finish_non_exhaustive()
    }
}

#[expect(unsafe_code, reason = "the records are in memory of the driver")]
impl<C: ConsumerContext + 'static> RecordBatch<C> {
    /// Returns an iterator over the records, in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Record> {
        // SAFETY: they are valid until they are destroyed, and `Record` is a transparent wrapper.
        self.records
            .iter()
            .map(|record| unsafe { &*record.cast::<Record>() })
    }
}

#[expect(unsafe_code, reason = "the records are in memory of the driver")]
impl<C: ConsumerContext + 'static> Drop for RecordBatch<C> {
    fn drop(&mut self) {
        for record in &self.records {
            // SAFETY: the batch owns the record, which is not used after this.
            unsafe { rd_kafka_message_destroy(*record) };
        }
    }
}

#[expect(unsafe_code, reason = "the safe interface panics where a name is not UTF-8")]
impl Record {
    /// Views a message from the safe `rdkafka` API as a record.
    #[must_use]
    pub fn of<'a>(message: &'a BorrowedMessage<'_>) -> &'a Self {
        // SAFETY: the driver gives a record that is valid as long as the message.
        unsafe { &*message.ptr().cast::<Self>() }
    }

    /// Returns the error code if the driver delivered an error instead of a record. An error may have a topic
    /// and a partition, but no other fields.
    #[must_use]
    pub fn error(&self) -> Option<RDKafkaErrorCode> {
        (self.raw.err != RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR).then(|| self.raw.err.into())
    }

    /// Returns the name of the record's topic, or an empty string for an error that has no topic.
    #[must_use]
    pub fn topic(&self) -> &str {
        let topic = self.raw.rkt;
        if topic.is_null() {
            return "";
        }

        // SAFETY: the topic is not null, and its name is NUL-terminated.
        unsafe { CStr::from_ptr(rd_kafka_topic_name(topic)) }
            .to_str()
            .unwrap_or_default()
    }

    /// Returns the record's partition. If the driver delivered an error instead of a record, the value is
    /// meaningful only if that error has a topic.
    #[must_use]
    pub fn partition(&self) -> i32 {
        self.raw.partition
    }

    /// Returns the record's offset in its partition.
    #[must_use]
    pub fn offset(&self) -> i64 {
        self.raw.offset
    }

    /// Returns the epoch of the partition leader that accepted the record, or -1 if it is unknown.
    #[must_use]
    pub fn leader_epoch(&self) -> i32 {
        // SAFETY: the record is alive.
        unsafe { rd_kafka_message_leader_epoch(&raw const self.raw) }
    }

    /// Returns the record's value, or an empty slice if it has none.
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        if self.raw.payload.is_null() {
            return &[];
        }
        // SAFETY: the driver says how long it is.
        unsafe { slice::from_raw_parts(self.raw.payload.cast(), self.raw.len) }
    }

    /// Returns the record's key, if it has one.
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        if self.raw.key.is_null() {
            return None;
        }
        // SAFETY: the key is not null, and the driver says how long it is.
        Some(unsafe { slice::from_raw_parts(self.raw.key.cast(), self.raw.key_len) })
    }

    /// Returns an iterator over the names and values of the record's headers, in order.
    pub fn headers(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut headers = ptr::null_mut();
        // SAFETY: the driver writes the address of headers that live as long as the record.
        let status = unsafe { rd_kafka_message_headers(&raw const self.raw, &mut headers) };

        // The number of headers is not known: the iteration ends at the first index that the driver refuses.
        let max_index = if status.is_error() { 0 } else { usize::MAX };
        (0..max_index).map_while(move |index| {
            let mut name = ptr::null();
            let mut value = ptr::null();
            let mut len = 0;

            // SAFETY: the record has headers, because the first call succeeded. For an index after the last
            // header, the driver returns an error. Otherwise it writes the address of a name that ends with a
            // zero, and the address and length of the value, which may be null.
            unsafe {
                if rd_kafka_header_get_all(headers, index, &mut name, &mut value, &mut len).is_error() {
                    return None;
                }

                let value = if value.is_null() {
                    &[][..]
                } else {
                    slice::from_raw_parts(value.cast(), len)
                };

                Some((CStr::from_ptr(name).to_bytes(), value))
            }
        })
    }
}

crate::impl_debug!(Record {
    partition: partition(),
    offset: offset()
});
