//! [`Attempt`]: what the handler of a job and its worker tell each other, through the [`Delivery`].

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use backends::{Error, ErrorKind, Result};
use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::Notify;

use super::JobId;
use crate::{Delivery, Record};

const MAX_OUTPUT_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub(crate) struct Attempt {
    is_stopped: AtomicBool,
    stopped: Notify,
    /// Whether the handler has asked, and learned that it is stopped.
    is_stop_noticed: AtomicBool,
    output: Mutex<Bytes>,
    has_new_output: AtomicBool,
    /// `None` on Kafka, which stores no output.
    news: Option<Arc<News>>,
}

/// Tells a worker that it has something to send.
#[derive(Debug, Default)]
pub(super) struct News {
    pub(super) arrived: Notify,
    pub(super) has_output: AtomicBool,
}

impl Attempt {
    pub(super) fn new(news: Option<Arc<News>>) -> Arc<Self> {
        Arc::new(Self {
            is_stopped: AtomicBool::new(false),
            stopped: Notify::new(),
            is_stop_noticed: AtomicBool::new(false),
            output: Mutex::default(),
            has_new_output: AtomicBool::new(false),
            news,
        })
    }

    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
        self.stopped.notify_waiters();
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    fn notice_stop(&self) -> bool {
        let is_stopped = self.is_stopped();
        if is_stopped {
            self.is_stop_noticed.store(true, Ordering::Release);
        }
        is_stopped
    }

    pub(super) fn is_stop_noticed(&self) -> bool {
        self.is_stop_noticed.load(Ordering::Acquire)
    }

    /// Cancel safe.
    pub(super) async fn until_stopped(&self) {
        let stopped = pin!(self.stopped.notified());
        if !self.is_stopped() {
            stopped.await;
        }
    }

    pub(super) fn mark_output_new(&self) {
        self.has_new_output.store(true, Ordering::Release);
        if let Some(news) = &self.news
            && !news.has_output.swap(true, Ordering::AcqRel)
        {
            news.arrived.notify_one();
        }
    }

    /// Empty unless the output is new since the last call.
    pub(super) fn take_new_output(&self) -> Bytes {
        match self.has_new_output.swap(false, Ordering::AcqRel) {
            true => self.output(),
            false => Bytes::new(),
        }
    }

    /// Empty if there is none.
    pub(super) fn output(&self) -> Bytes {
        self.output.lock().clone()
    }
}

/// Stops an attempt if its handler is dropped before it has returned.
pub(super) struct StopOnDrop(pub(super) Option<Arc<Attempt>>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        if let Some(attempt) = &self.0 {
            attempt.stop();
        }
    }
}

/// These methods are for the handlers of [jobs](crate::jobs), and require the `jobs` feature.
impl Delivery {
    /// Returns the id that the job's [`push`](super::Jobs::push) has returned. A job that was stored by 0.2, or by
    /// `stream_append1`, gets one when it is imported.
    #[must_use]
    pub fn job_id(&self) -> JobId {
        JobId::of_entry(self.id)
    }

    /// Returns whether the worker has given up this attempt: the job was cancelled or has timed out, the worker has lost it,
    /// or a shutdown has outlasted [`drain`](crate::Options::drain). It is always `false` for a record of a stream.
    ///
    /// The worker then drops your handler's future, but cannot stop its `spawn_blocking`. So check this in there. Once this
    /// has returned `true`, the handler's result is ignored.
    ///
    /// ```
    /// # use streams::{Delivery, HandlerResult};
    /// # fn render(_: u32) {}
    /// async fn export(pages: u32, delivery: Delivery) -> HandlerResult {
    ///     let work = move || (0..pages).take_while(|_| !delivery.is_cancelled()).for_each(render);
    ///     Ok(tokio::task::spawn_blocking(work).await?)
    /// }
    /// ```
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.job.as_ref().is_some_and(|attempt| attempt.notice_stop())
    }

    /// Sets the job's [output](super::Status::output): first its progress, and at last its result. Each call replaces the
    /// previous value.
    ///
    /// The worker stores the value in the background, a few times a second and with the end of the attempt. It stays
    /// through retries.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if the value cannot be written as JSON, or that has more than 64 KiB.
    /// [`Unsupported`](ErrorKind::Unsupported) on Kafka, and for a record of a stream.
    pub fn set_output<T: Serialize + ?Sized>(&self, value: &T) -> Result<()> {
        self.store_output(Record::from_json(value)?.payload())
    }

    fn store_output(&self, json: &Bytes) -> Result<()> {
        let Some(attempt) = self.job.as_ref().filter(|attempt| attempt.news.is_some()) else {
            let text = "only a job can have an output, and not on Kafka";
            return Err(Error::new(ErrorKind::Unsupported, "jobs", "set_output", text));
        };
        if json.len() > MAX_OUTPUT_BYTES {
            let text = format!(
                "the output has {} bytes, and the limit is {MAX_OUTPUT_BYTES}: store it elsewhere, and set its address",
                json.len()
            );
            return Err(Error::new(ErrorKind::Invalid, "jobs", "set_output", text));
        }

        *attempt.output.lock() = json.clone();
        attempt.mark_output_new();
        Ok(())
    }
}
