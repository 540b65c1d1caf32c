//! Reads a stream of dead letters page by page, for an operator who lists them, sends them back or discards
//! them.
//!
//! The reader joins the group that keeps the letters, as its only member. Acknowledging a letter in that
//! group removes it. A letter that is only read stays as it is.
//!
//! The reader must own all partitions of the stream, which keeps other readers out. A stream has no end, so
//! the reader counts the waiting letters, and stops when it has read that many.

use std::time::Duration;

use backends::{__private::excerpt, Error, ErrorKind, Result, Retry};
use tokio::time::{Instant, sleep, timeout};

use super::GROUP;
use crate::{
    DynStream, EntryId,
    backend::{Entry, FetchRequest, Member},
};

const LEASE: Duration = Duration::from_secs(10);
/// How long to wait for another reader, and for a backend that fails.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Some backends count more records than there are. If none comes for this long, all are read, unless the member
/// reports that its fetches are failing or late.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// A page ends once it has this many entries, or `PAGE_BYTES` bytes.
const PAGE_ENTRIES: usize = 16_384;
const PAGE_BYTES: usize = 64 << 20;
/// The number of entries that one request fetches.
const FETCH_ENTRIES: usize = 1_024;

pub(super) struct Reader<'a> {
    stream: &'a dyn DynStream,
    member: Box<dyn Member>,
    next_heartbeat: Instant,
    /// When `read_count` reaches this number, the reader checks whether it has read all letters. It grows if
    /// new ones arrive.
    expected_count: u64,
    /// The reading ends after this many entries, even if letters arrive as fast as they are read.
    max_read_count: u64,
    /// The number of entries that were read.
    read_count: u64,
    /// How many of them were acknowledged.
    removed_count: u64,
    is_at_end: bool,
    /// Another reader waits for partitions of this one.
    is_contested: bool,
}

impl<'a> Reader<'a> {
    /// Joins the group, and waits until it owns all partitions.
    pub(super) async fn open(stream: &'a dyn DynStream) -> Result<Self> {
        let member = stream.join(GROUP, LEASE).await?;
        let mut reader = Self {
            stream,
            member,
            next_heartbeat: Instant::now(),
            expected_count: 0,
            max_read_count: 0,
            read_count: 0,
            removed_count: 0,
            is_at_end: false,
            is_contested: false,
        };

        match reader.acquire_all_partitions().await {
            Ok(()) => Ok(reader),
            Err(error) => reader.close(Err(error)).await,
        }
    }

    /// Waits until this member owns all partitions, and then counts the letters.
    async fn acquire_all_partitions(&mut self) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let owned = self.heartbeat().await?;
            if owned >= self.stream.capability().partitions as usize {
                self.expected_count = self.stream.waiting(GROUP).await?;
                // Each letter may be sent back, fail again, and be read as a new one, hence the factor 2. One
                // page more leaves room for other new letters.
                self.max_read_count = self
                    .expected_count
                    .saturating_mul(2)
                    .saturating_add(PAGE_ENTRIES as u64);
                self.is_at_end = self.expected_count == 0;
                return Ok(());
            }

            if Instant::now() >= deadline {
                return Err(self.conflict());
            }

            if owned > 0 {
                // Two readers own some partitions each, and would wait for each other. So this one starts
                // over.
                self.member.leave().await?;
                self.member = self.stream.join(GROUP, LEASE).await?;
            }

            sleep(POLL_INTERVAL).await;
        }
    }

    /// The next entries; `None` at the end. They may include letters that have arrived since the reader was
    /// opened.
    pub(super) async fn next_page(&mut self) -> Result<Option<Vec<Entry>>> {
        if self.is_at_end {
            return Ok(None);
        }

        let mut page = Vec::new();
        let mut bytes = 0;
        let mut last_entry_at = Instant::now();

        while !self.is_at_end && page.len() < PAGE_ENTRIES && bytes < PAGE_BYTES {
            let entries = self
                .fetch(FetchRequest {
                    max_entries: FETCH_ENTRIES,
                    ..FetchRequest::default()
                })
                .await?;

            if entries.is_empty() {
                // A notification and the timeout both lead to the next fetch.
                let _ = timeout(POLL_INTERVAL, self.member.wait()).await;
                self.is_at_end = self.has_ended(last_entry_at.elapsed())?;
                continue;
            }

            last_entry_at = Instant::now();
            self.read_count += entries.len() as u64;
            bytes += entries.iter().map(|entry| entry.record.size()).sum::<usize>();
            page.extend(entries);

            if self.read_count >= self.expected_count {
                // Count again: letters that arrived in one partition may have been read in place of older
                // ones of another. `waiting` no longer includes the removed letters, but `read_count` does.
                self.expected_count = self.removed_count + self.stream.waiting(GROUP).await?;
                self.is_at_end = self.read_count >= self.expected_count.min(self.max_read_count);
            }
        }

        Ok(Some(page))
    }

    /// Acknowledges letters, and waits until that is stored.
    pub(super) async fn remove(&mut self, ids: Vec<EntryId>) -> Result<()> {
        self.removed_count += ids.len() as u64;

        self.fetch(FetchRequest {
            acks: ids,
            flush: true,
            ..FetchRequest::default()
        })
        .await?;

        // Acknowledgements of a lost partition may not count. Its letters are then still there, and another
        // reader may send them back a second time, so the loss must be reported.
        self.keep_all_partitions().await
    }

    /// Like [`remove`](Self::remove), once `work` has succeeded. That may take longer than the lease.
    #[cfg(feature = "jobs")]
    pub(super) async fn remove_after<T>(
        &mut self,
        work: impl Future<Output = Result<T>>,
        ids: Vec<EntryId>,
    ) -> Result<()> {
        let partitions = self.stream.capability().partitions as usize;
        let (result, has_kept_lease) =
            crate::jobs::import::keep_lease(&mut *self.member, partitions, work).await;
        result?;

        self.remove(ids).await?;
        if has_kept_lease {
            Ok(())
        } else {
            Err(self.conflict())
        }
    }

    /// Leaves the group, and returns `result`. An error of leaving is returned only if `result` is `Ok`.
    pub(super) async fn close<T>(mut self, result: Result<T>) -> Result<T> {
        let leave_result = self.member.leave().await;
        let value = result?;
        leave_result?;
        Ok(value)
    }

    /// Decides whether all letters are read, after none has arrived for `silence`.
    fn has_ended(&self, silence: Duration) -> Result<bool> {
        if silence < IDLE_TIMEOUT {
            return Ok(false);
        }
        // Kafka delivers nothing to a member that keeps revoked partitions, so letters may be left.
        if self.is_contested {
            return Err(self.conflict());
        }

        // Kafka fetches in the background, so an empty response does not show that nothing is left.
        match self.member.fetch_error() {
            None => Ok(true),
            Some(error) if error.retry() == Retry::Never || silence >= TIMEOUT => Err(error),
            Some(_) => Ok(false),
        }
    }

    /// Repeats a request until all of it is done, and keeps the lease meanwhile.
    async fn fetch(&mut self, mut request: FetchRequest) -> Result<Vec<Entry>> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if Instant::now() >= self.next_heartbeat {
                self.keep_all_partitions().await?;
            }

            let error = match self.member.fetch(&request).await {
                Ok(fetched) if fetched.unstored_acks.is_empty() => return Ok(fetched.entries),
                // `unstored_acks` has the acknowledgements that were not stored. Only these are
                // repeated.
                Ok(fetched) => {
                    request.acks = fetched.unstored_acks;
                    let text = "failed to remove some letters from the dead-letter stream";

                    Error::new(
                        ErrorKind::Unavailable,
                        self.stream.capability().backend,
                        "ack",
                        text,
                    )
                }
                Err(error) => error,
            };

            pause_or_fail(error, deadline).await?;
        }
    }

    /// Renews the lease. Returns an error if the reader has lost a partition.
    async fn keep_all_partitions(&mut self) -> Result<()> {
        let owned = self.heartbeat().await?;
        if owned < self.stream.capability().partitions as usize {
            return Err(self.conflict());
        }
        Ok(())
    }

    /// Renews the lease, and returns the number of partitions that this member owns. It gives up none of
    /// them, so another reader has to wait.
    async fn heartbeat(&mut self) -> Result<usize> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            // There are ten heartbeats in a lease, so a few may be late.
            self.next_heartbeat = Instant::now() + LEASE / 10;
            match self.member.heartbeat(&[]).await {
                Ok(assignment) => {
                    // `revoked` has the partitions that the group wants this member to hand over.
                    self.is_contested = !assignment.revoked.is_empty();
                    return Ok(assignment.partitions.len());
                }
                Err(error) => pause_or_fail(error, deadline).await?,
            }
        }
    }

    fn conflict(&self) -> Error {
        let text = format!(
            "the dead letters in {} are locked by another reader, which is a member of the group {GROUP}: try again later",
            excerpt(self.stream.name())
        );

        Error::new(
            ErrorKind::Conflict,
            self.stream.capability().backend,
            "take",
            text,
        )
    }
}

/// Pauses before a call is repeated, or returns its error if that is permanent or `deadline` has passed.
async fn pause_or_fail(error: Error, deadline: Instant) -> Result<()> {
    if error.retry() == Retry::Never || Instant::now() >= deadline {
        return Err(error);
    }
    sleep(POLL_INTERVAL).await;
    Ok(())
}
