//! Hints that the target has refused, or that have expired, become dead letters.
//!
//! The replay rejects such a hint, and its consumer writes the letter. The hint counts as waiting until then, so the
//! consumer reports each letter back. That includes hints which an earlier run has rejected, and the replay never sees.

use std::mem;

use clock::{Clock as _, WallClock};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{CREATED_HEADER, GROUP, RUN_HEADER, unix_millis};
use crate::{DeadLetter, Record};

/// The hints whose letters are written, until the replay takes them.
#[derive(Debug, Default)]
pub(crate) struct WrittenLetters {
    hints: Mutex<Vec<Record>>,
    added: Notify,
}

impl WrittenLetters {
    pub(crate) fn add(&self, hint: Record) {
        self.hints.lock().push(hint);
        self.added.notify_one();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.hints.lock().is_empty()
    }

    /// Waits for hints, and takes all of them. Cancel safe.
    pub(super) async fn take(&self) -> Vec<Record> {
        while self.is_empty() {
            self.added.notified().await;
        }
        mem::take(&mut *self.hints.lock())
    }
}

/// The record that a redrive appends for a letter. A hint gets a new creation time, so that it does not expire again at
/// once, and belongs to no run.
///
/// It needs the header with that time, because the replay takes a hint without one for expired.
pub(crate) fn renewed(letter: &DeadLetter) -> Record {
    let record = letter.record.clone();
    if letter.origin.group != GROUP || record.header(CREATED_HEADER).is_none() {
        return record;
    }

    record
        .without_headers(RUN_HEADER)
        .without_headers(CREATED_HEADER)
        .with_header(CREATED_HEADER, unix_millis(WallClock.now()).to_string())
}
