//! The contract between a consumer and its backend: [`Member`], with its requests and responses.
//!
//! A stream has *partitions*, and one member of a group owns a partition at a time. It keeps its partitions
//! while it renews its *lease*. An *entry* is a record with its id in the stream.

use std::{fmt, time::Duration};

use backends::{Error, Result};
use clock::{Clock as _, Time, WallClock};

use crate::{EntryId, Record, algorithm::attempts::Attempts, health::Watchlist, store::BoxFuture};

/// The backend's side of a consumer. Only one task calls it. All methods are cancel safe unless stated otherwise.
pub trait Member: fmt::Debug + Send + 'static {
    /// Sends a heartbeat, which renews the lease and releases the partitions in `given_up`. The member must hold no
    /// entries from those. Returns the partitions that it now owns. Must be called several times per lease.
    #[doc(alias = "heartbeat")]
    fn beat<'a>(&'a mut self, given_up: &'a [u32]) -> BoxFuture<'a, Result<Assignment>>;

    /// Stores acknowledgements and fetches the next entries. For a newly assigned partition, the entries that its
    /// previous owner left unfinished come first. After an error, the consumer retries the same call.
    ///
    /// Not cancel safe: fetched entries would be lost until the member leaves its group.
    #[doc(alias = "fetch")]
    fn exchange<'a>(&'a mut self, request: &'a FetchRequest) -> BoxFuture<'a, Result<FetchResponse>>;

    /// Returns when there may be new entries since the last exchange began.
    fn wait(&mut self) -> BoxFuture<'_, ()>;

    /// Leaves the group. Entries that are not acknowledged go to the other members. As after releasing a partition,
    /// those without saved attempts count as never delivered.
    fn leave(&mut self) -> BoxFuture<'_, Result<()>>;

    /// Replaces the *attempts* of entries: how often each was delivered and has failed, and when it is due again.
    /// They are kept until the entries are acknowledged. They are stored by the next exchange, or by the call that
    /// releases their partition. Entries of partitions that the member does not own are ignored.
    ///
    /// The default implementation stores nothing. The next owner then knows only [`Entry::tries`], and does not wait
    /// out the retry delay.
    fn save_attempts(&mut self, attempts: &[(EntryId, Attempts)]) {
        let _ = attempts;
    }

    /// The saved attempts of an entry that the last exchange returned. Only entries whose
    /// [`tries`](Entry::tries) are not 0 are looked up.
    fn attempts(&self, id: EntryId) -> Option<Attempts> {
        let _ = id;
        None
    }

    /// Tells the member its consumer's [`Options::ack_timeout`](crate::Options::ack_timeout). If other programs
    /// can read in the same group, the member leaves them their entries for this long. The default does nothing.
    fn set_ack_timeout(&mut self, timeout: Duration) {
        let _ = timeout;
    }

    /// Tells the member its consumer's [`Options::idle_poll_interval`](crate::Options::idle_poll_interval), if
    /// that is set. The default does nothing.
    fn set_idle_poll_interval(&mut self, interval: Duration) {
        let _ = interval;
    }

    /// Returns the time from a clock that all members of the group share. The default is the wall clock.
    fn now(&self) -> Time {
        WallClock.now()
    }

    /// Why handled records could not be deleted, if that has happened since the last call. Such a failure
    /// must not stop the delivery of entries, so no other call returns it.
    fn take_cleanup_error(&mut self) -> Option<Error> {
        None
    }

    /// Returns a reader that can fetch records again, if the backend supports that. Without it, a consumer keeps the
    /// backlog of a blocked key in memory. The answer must be the same for the whole life of the member.
    fn rereader(&self) -> Option<&dyn Reread> {
        None
    }

    /// Returns the list through which [`Stream::health`](crate::Stream::health) learns of consumers that make no
    /// progress, if the stream has one. The consumer adds itself.
    fn watchlist(&self) -> Option<&Watchlist> {
        None
    }
}

/// Reads records by their ids, without any effect on a group.
pub trait Reread: Send + Sync {
    /// Returns each of `ids`, which are sorted, with its record, or with `None` if that was deleted.
    ///
    /// A call may leave out the last ids of a partition, to limit its time or its memory. It answers at least
    /// one id, or fails. Cancel safe.
    fn reread<'a>(&'a self, ids: &'a [EntryId]) -> BoxFuture<'a, Result<Vec<RereadRecord>>>;
}

/// An id with its record, or with `None` if that was deleted.
pub type RereadRecord = (EntryId, Option<Record>);

/// The partitions that are assigned to a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// All partitions that it owns.
    pub partitions: Vec<u32>,
    /// The partitions that are being revoked for other members. The member releases each one once it holds no entries
    /// from it.
    #[doc(alias = "revoked")]
    pub leaving: Vec<u32>,
}

/// The request of [`Member::exchange`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FetchRequest {
    /// Acknowledgements: the entries that were handled.
    #[doc(alias = "acks")]
    pub done: Vec<EntryId>,
    /// Retries: entries that are about to be delivered again, each with the number of the attempt.
    #[doc(alias = "retries")]
    pub again: Vec<(EntryId, u32)>,
    /// Maximum number of entries to return.
    #[doc(alias = "max_entries")]
    pub room: usize,
    /// Revoked partitions, of which no entries may be returned.
    #[doc(alias = "revoked")]
    pub leaving: Vec<u32>,
    /// This and all earlier acknowledgements must be stored when the call returns, even if that costs extra.
    pub flush: bool,
}

/// The response to a [`FetchRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FetchResponse {
    /// The entries. Those of a partition are in order.
    pub entries: Vec<Entry>,
    /// Number of unhandled entries that were deleted.
    pub lost: u64,
    /// Acknowledgements that could not be stored. The next [`FetchRequest`] includes them again.
    #[doc(alias = "unstored_acks")]
    pub unsettled: Vec<EntryId>,
}

/// A record in a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its id in the stream.
    #[doc(alias = "id")]
    pub place: EntryId,
    /// The record that was appended.
    pub record: Record,
    /// How often it may have been delivered before, and at least 1 if it has [saved
    /// attempts](Member::attempts).
    #[doc(alias = "deliveries")]
    pub tries: u32,
}
