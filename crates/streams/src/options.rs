//! The settings of a consumer: leases, prefetching, retries, timeouts and dead letters.

use std::{sync::Arc, time::Duration};

use crate::{
    Capability, DynStream, Stream,
    algorithm::{attempts::RetryPolicy, delivery_queue::Rules},
};

/// Longer times are reduced to a year, so that they can be added to any time.
const MAX_DURATION: Duration = Duration::from_secs(365 * 86_400);
const MAX_BUFFERED_BYTES: usize = 128 << 20;
/// Kafka stores the attempts of a partition in 4 kB, which holds many only if neighbours are due together.
const KAFKA_JITTER_SPAN: u64 = 1_024;
/// Kafka removes a member that holds up a rebalance for five minutes.
const KAFKA_MAX_HANDOVER: Duration = Duration::from_secs(240);

/// Settings of a [`Consumer`](crate::Consumer).
///
/// ```
/// use std::time::Duration;
/// use streams::{Memory, Options};
///
/// let options = Options::new()
///     .attempts(8)
///     .ack_timeout(Duration::from_secs(120))
///     .dead_letters(Memory::new("orders.dead"));
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Options {
    pub(crate) lease: Duration,
    pub(crate) rules: Rules,
    pub(crate) linger: Duration,
    /// `None` for the default of the backend.
    pub(crate) idle_poll_interval: Option<Duration>,
    pub(crate) drain: Duration,
    /// How long a partition that is given up waits for a handler; `None` for its time limit.
    pub(crate) handover: Option<Duration>,
    /// `None` for the default, which depends on the backend.
    max_buffered_bytes: Option<usize>,
    pub(crate) parallel: usize,
    pub(crate) dead_letters: Option<Arc<dyn DynStream>>,
    pub(crate) starts_at_end: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            lease: Duration::from_secs(5),
            rules: Rules {
                prefetch: 4_096,
                max_buffered: 262_144,
                max_buffered_bytes: MAX_BUFFERED_BYTES,
                limits_bytes_in_flight: false,
                can_reread: false,
                jitter_span: 1,
                retry: RetryPolicy {
                    max_attempts: 5,
                    first_pause: Duration::from_millis(100),
                    max_pause: Duration::from_secs(30),
                },
                ack_timeout: Duration::from_secs(30),
                max_in_flight_per_key: 1,
            },
            linger: Duration::ZERO,
            idle_poll_interval: None,
            drain: Duration::from_secs(5),
            handover: None,
            max_buffered_bytes: None,
            parallel: 1,
            dead_letters: None,
            starts_at_end: false,
        }
    }
}

impl Options {
    /// The defaults.
    pub fn new() -> Self {
        Self::default()
    }

    /// How long a consumer may be silent before other members take over its partitions; 5 s by default. With
    /// a shorter lease, a crash is detected sooner, and a consumer that is only slow is replaced more often.
    /// Kafka uses its session timeout instead.
    ///
    /// A consumer that cannot renew its lease delivers no entry after nine tenths of it, by its own clock.
    pub fn lease(self, lease: Duration) -> Self {
        Self {
            lease: lease.clamp(Duration::from_millis(50), MAX_DURATION),
            ..self
        }
    }

    /// Maximum number of entries that are fetched ahead of their handling; 4,096 by default.
    pub fn prefetch(mut self, entries: usize) -> Self {
        self.rules.prefetch = entries.max(1);
        self.rules.max_buffered = self.rules.max_buffered.max(self.rules.prefetch);
        self
    }

    /// Maximum number of records that a consumer holds, including those that wait for others of their key;
    /// 262,144 by default. Beyond half of it, the backlog of a key that is slow or waits for a retry stays on the
    /// backend.
    pub fn max_buffered(mut self, entries: usize) -> Self {
        self.rules.max_buffered = entries.max(self.rules.prefetch);
        self
    }

    /// Maximum size of the records that a consumer holds, in bytes; 128 MiB by default. A fetch is sized by the
    /// recent records, so larger ones can exceed the limit once. The default limit does not count the records that
    /// you have taken, so a batch can have any size. A limit that you set counts them too.
    ///
    /// Beyond half of it, records that cannot be delivered yet stay on the backend, and take 48 bytes each
    /// here. If even these fill the buffer, other keys wait, and [`Consumer::health`](crate::Consumer::health)
    /// says so. A backend that cannot [read records again](crate::backend::Reread) has no limit by default.
    pub fn max_buffered_bytes(mut self, bytes: usize) -> Self {
        self.max_buffered_bytes = Some(bytes.max(1));
        self.rules.limits_bytes_in_flight = true;
        self
    }

    /// How often an entry may fail before it goes to the dead letters; 5 by default. Without a stream for
    /// dead letters, it is retried forever.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.rules.retry.max_attempts = attempts.max(1);
        self
    }

    /// Pause before the second attempt, which doubles with each further one, and the longest pause; 100 ms
    /// and 30 s by default. [`Consumer::process`](crate::Consumer::process) adds jitter, which lengthens each pause
    /// by up to a quarter, within `max`. The end of a pause is stored with the group, so it holds across restarts.
    pub fn retry_backoff(mut self, first: Duration, max: Duration) -> Self {
        self.rules.retry.first_pause = first;
        self.rules.retry.max_pause = max.max(first);
        self
    }

    /// How long an entry may be handled before it counts as failed; 30 s by default. A handler that needs
    /// longer [extends](crate::Consumer::extend) it. In a batch, the timeout of an entry starts when the
    /// previous entry is finished, so it does not depend on the size of the batch.
    pub fn ack_timeout(mut self, time: Duration) -> Self {
        self.rules.ack_timeout = time.max(Duration::from_millis(1));
        self
    }

    /// How many entries of one key may be delivered at the same time; 1 by default. With more, further
    /// entries of a key are delivered before the first one is acknowledged, as long as no other key waits.
    /// This suits handlers that work through their entries in order. When an entry fails, the later ones of
    /// its key are taken back and delivered again after it; [`extend`](crate::Consumer::extend) returns
    /// `false` for them, so a handler can check before it starts. [`Consumer::process`](crate::Consumer::process)
    /// always has one entry of a key at a time.
    pub fn max_in_flight_per_key(mut self, entries: usize) -> Self {
        self.rules.max_in_flight_per_key = entries.max(1);
        self
    }

    /// How long acknowledgements may wait to be stored together; 0 by default. After a crash, entries that
    /// were acknowledged within this time are delivered again.
    pub fn linger(self, linger: Duration) -> Self {
        Self {
            linger: linger.min(MAX_DURATION),
            ..self
        }
    }

    /// Sets the longest time between two polls of an idle consumer; 64 ms on Redis and 50 ms on PostgreSQL by
    /// default. Raise it if you pay per command: with 2 s, an idle consumer makes Redis execute fewer than 30 commands
    /// a second instead of about 300. Other backends ignore it.
    ///
    /// The interval doubles with each empty poll up to this limit, and drops again with the next record. After a
    /// quiet period, a record may wait this long if another program has appended it on Redis, or another handle on
    /// PostgreSQL. On Redis, an idle consumer also looks for the abandoned entries of other programs only once in
    /// 15 intervals.
    ///
    /// The [lease](Self::lease) is still renewed four times per lease, and on PostgreSQL each renewal also polls.
    pub fn idle_poll_interval(self, interval: Duration) -> Self {
        Self {
            idle_poll_interval: Some(interval.clamp(Duration::from_millis(1), MAX_DURATION)),
            ..self
        }
    }

    /// How long a consumer that closes waits for entries that are being handled; 5 s by default. A consumer
    /// that hands a partition to another one waits as long, or for the [time limit](Self::ack_timeout) of its
    /// handlers if that is longer.
    pub fn drain(self, drain: Duration) -> Self {
        Self {
            drain: drain.min(MAX_DURATION),
            ..self
        }
    }

    /// How many entries [`Consumer::process`](crate::Consumer::process) handles at the same time, all with different
    /// keys; 1 by default.
    pub fn parallel(self, entries: usize) -> Self {
        Self {
            parallel: entries.max(1),
            ..self
        }
    }

    /// Starts a new group with the records that are appended after [`Consumer::join`](crate::Consumer::join),
    /// instead of the oldest one. A group that exists continues where it stopped.
    ///
    /// The skipped records count as handled, so they are deleted unless another group waits for them. On Kafka,
    /// a group whose offsets have expired counts as new.
    ///
    /// Kafka does not let us set the offsets of a group that has members. So if one `group_id` reads several
    /// topics, call [`Stream::create_group_at_end`] on each before the first consumer joins. Otherwise `join`
    /// returns [`Conflict`](backends::ErrorKind::Conflict).
    pub fn start_at_end(self) -> Self {
        Self {
            starts_at_end: true,
            ..self
        }
    }

    /// The stream for dead letters: entries that have used up their attempts.
    pub fn dead_letters(self, stream: impl Stream + 'static) -> Self {
        Self {
            dead_letters: Some(Arc::new(stream)),
            ..self
        }
    }

    /// How long a partition that is given up waits for its handlers after the last sign of life.
    pub(crate) fn handover_timeout(&self, capability: &Capability) -> Duration {
        // The queue notices the end of a time limit up to a quarter late.
        let time_limit = self.rules.ack_timeout.min(MAX_DURATION) * 5 / 4;
        let max = if capability.leases {
            Duration::MAX
        } else {
            KAFKA_MAX_HANDOVER
        };
        self.handover.unwrap_or(time_limit.min(max)).max(self.drain)
    }

    /// The settings of the consumer's queue.
    pub(crate) fn rules(&self, capability: &Capability, can_reread: bool) -> Rules {
        let default_bytes = if can_reread {
            MAX_BUFFERED_BYTES
        } else {
            usize::MAX
        };
        let mut rules = Rules {
            max_buffered_bytes: self.max_buffered_bytes.unwrap_or(default_bytes),
            can_reread,
            jitter_span: if capability.leases { 1 } else { KAFKA_JITTER_SPAN },
            ..self.rules
        };

        if self.dead_letters.is_none() {
            // 0 stands for no limit: an entry that has nowhere to go is never given up.
            rules.retry.max_attempts = 0;
        }
        rules
    }
}
