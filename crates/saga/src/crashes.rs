//! Counts the owners of a saga that have ended in the same call, to find a step that ends its process.
//!
//! A process that ends writes nothing, so each claim counts in advance. The count is a *note* after the name
//! of the owner: `NAME#COUNT@LENGTH.CHANGED`. A record would cost a write, and releases without this rule
//! could not read it. The note holds while the head has that length and time of its last change. An owner
//! keeps both until a call has returned or its engine is closed, so an orderly stop never counts.
//!
//! The note `NAME#0@waiting` marks a saga that waits for another release; see `recovery.rs`.

use std::sync::Arc;

use crate::Head;

const WAITING: &str = "#0@waiting";

/// How many owners in a row have recovered a saga, and crashed before one of its calls returned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Crashes(u32);

impl Crashes {
    pub(crate) const LOOP_REASON: &str = "four processes in a row ended during this call";
    const LOOP: u32 = 4;

    /// The permits that the calls of all suspects of an engine share.
    pub(crate) const PERMITS: u32 = 128;

    /// The count of a saga whose owner is gone.
    pub(crate) fn of(head: &Head) -> Self {
        match split_note(&head.lease.owner) {
            Some((_, count, progress)) if progress == progress_of(head) => Self(count.saturating_add(1)),
            _ => Self(0),
        }
    }

    /// Whether the call is given up.
    pub(crate) const fn is_loop(self) -> bool {
        self.0 >= Self::LOOP
    }

    /// How many of the [`PERMITS`](Self::PERMITS) the next call needs. A crash also counts for the sagas that
    /// ran beside the culprit. So *suspects* run in ever smaller groups, and the last call runs alone.
    pub(crate) const fn permits(self) -> u32 {
        match self.0 {
            2 => 1,
            3 => Self::PERMITS,
            _ => 0,
        }
    }

    /// The owner that the engine `name` writes when it claims `head`.
    pub(crate) fn owner(self, name: &str, head: &Head) -> Arc<str> {
        format!("{name}#{}@{}", self.0, progress_of(head)).into()
    }
}

/// Whether `owner` is the engine `name`, with or without a note.
pub(crate) fn is_owner(owner: &str, name: &str) -> bool {
    owner == name || name_of(owner) == name
}

/// The owner of `head`, with the note that the saga waits for another release.
pub(crate) fn waiting_owner(head: &Head) -> Arc<str> {
    format!("{}{WAITING}", name_of(&head.lease.owner)).into()
}

pub(crate) fn is_waiting(head: &Head) -> bool {
    head.lease.owner.ends_with(WAITING)
}

/// A head as users see it.
pub(crate) fn without_note(mut head: Head) -> Head {
    head.lease.owner = name_of(&head.lease.owner).into();
    head
}

/// The name of an owner, without its note.
fn name_of(owner: &str) -> &str {
    split_note(owner).map_or(owner, |(name, ..)| name)
}

fn progress_of(head: &Head) -> String {
    format!("{}.{}", head.length, head.changed)
}

/// The name, the count and the progress of an owner with a note.
fn split_note(owner: &str) -> Option<(&str, u32, &str)> {
    let (name, note) = owner.rsplit_once('#')?;
    let (count, progress) = note.split_once('@')?;
    Some((name, count.parse().ok()?, progress))
}
