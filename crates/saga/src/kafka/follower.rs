//! The thread that reads the topic, and applies its records.
//!
//! Each record is a command. The thread applies it to the shared state, sends the response to the caller
//! if that is in this process, and publishes how far it has read.

use std::{sync::Arc, thread, time::Duration};

use backends::{
    ErrorKind, Result,
    rdkafka_0_39::{Record, RecordQueue, kit::Topic},
};
use rdkafka::{Offset, consumer::DefaultConsumerContext, types::RDKafkaErrorCode as Code};
use tokio::{sync::watch, time::Instant};

use super::{
    BACKEND,
    state::{Fault, Progress, Responses},
    topic_log::TopicLog,
};
use crate::{record::Unreadable, store::closed};

/// How long the thread sleeps if no record wakes it.
const IDLE_SLEEP: Duration = Duration::from_millis(100);
/// The maximum number of records that are taken at once.
const MAX_BATCH: usize = 1_000;

pub(super) struct Follower {
    fetched: RecordQueue<DefaultConsumerContext>,
    shared: Arc<TopicLog>,
    /// Dropped last: when the channel closes, everything else is gone.
    progress: watch::Sender<Progress>,
}

impl Follower {
    /// Starts the thread at this offset. The thread ends when it is stopped, or when it cannot continue.
    pub(super) fn start(shared: Arc<TopicLog>, begin: u64, progress: watch::Sender<Progress>) -> Result<()> {
        let woken = Arc::downgrade(&shared);
        let wake = move || {
            if let Some(thread) = woken.upgrade().and_then(|shared| shared.thread.lock().clone()) {
                thread.unpark();
            }
        };

        let topic = Topic {
            kafka: &shared.kafka,
            op: "open",
            name: &shared.topic,
        };

        let fetched = topic.read_from(Offset::Offset(begin.cast_signed()), &[], wake)?;
        let follow = move || {
            *shared.thread.lock() = Some(thread::current());

            Self {
                fetched,
                shared,
                progress,
            }
            .run();
        };

        let spawned = thread::Builder::new().name("saga-kafka".to_owned()).spawn(follow);
        spawned
            .map(drop)
            .map_err(|error| closed(BACKEND, "open").with_source(error))
    }

    fn run(&self) {
        while !self.shared.is_over() {
            let taken = self.fetched.take(MAX_BATCH);
            if taken.iter().len() == 0 {
                thread::park_timeout(IDLE_SLEEP);
                continue;
            }

            *self.shared.last_error.lock() = None;
            let mut responses = Responses::new();
            let followed = taken
                .iter()
                .try_for_each(|record| self.take(record, &mut responses));

            for (number, response) in responses {
                // Wakes the caller that sent this command.
                self.shared.waiting.response(number, response);
            }

            self.progress.send_replace(self.shared.state.lock().progress());
            if followed.is_none() {
                return;
            }
        }
    }

    /// Applies one record, and adds the response to `responses` if this process sent the command. Returns
    /// `None` after a fatal error, which is stored in `shared`.
    fn take(&self, record: &Record, responses: &mut Responses) -> Option<()> {
        let shared = &self.shared;
        if let Some(code) = record.error() {
            if code == Code::BadMessage {
                shared.fail(
                    ErrorKind::Corrupt,
                    format!("the topic {} is damaged", shared.topic),
                );
                return None;
            }

            // The consumer does not join a group, so it does not need the right to one.
            if code != Code::GroupAuthorizationFailed {
                *shared.last_error.lock() = Some(code);
            }
            return Some(());
        }

        let taken = shared
            .state
            .lock()
            .take(record.offset() as u64, record.payload(), responses);
        let Err(fault) = taken else { return Some(()) };
        let location = format!("record {} of the topic {}", record.offset(), shared.topic);

        let (kind, text) = match fault {
            Fault::Unreadable(Unreadable::Newer(version)) => (
                ErrorKind::Unsupported,
                format!("{location} has format {version}, of a later release"),
            ),
            Fault::Unreadable(Unreadable::Damaged) => (
                ErrorKind::Corrupt,
                format!("{location} is damaged, or not of a log of sagas"),
            ),
            Fault::OffsetReused => (
                ErrorKind::Corrupt,
                format!("{location} appears twice: the topic was created again, or has lost records"),
            ),
        };

        shared.fail(kind, text);
        None
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.shared.end();
    }
}

impl TopicLog {
    /// Returns whether the thread has to end now. Calls in progress may delay that until the time in
    /// `stopping`.
    fn is_over(&self) -> bool {
        self.has_failed()
            || self
                .stopping
                .lock()
                .is_some_and(|until| self.waiting.is_empty() || until <= Instant::now())
    }
}
