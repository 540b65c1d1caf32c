//! Appends to the log of one shard of a `CqlStore`. Concurrent appends go into the log as one *batch*.
//!
//! The writer checks the appends against the *heads* of their streams (the last events), and inserts the
//! batch at the next number by a lightweight transaction. If another process took that number, the writer
//! catches up with the log, and checks again. After a success, it writes the index, which finds events by
//! stream and command.
//!
//! Events are numbered from 1 in the log. The *end* of the log is the number of its last event. A *job* is
//! one queued append, and a *plan* is the batch and the responses that follow from checking some jobs.

use std::{collections::VecDeque, sync::atomic::Ordering, time::Duration};

use backends::{Error, ErrorKind, Result, Retry};
use futures_util::future::{try_join_all, try_join3};
use hashbrown::{HashMap, hash_map::Entry};
use tokio::time::{Instant, sleep};

use super::{
    BACKEND, Inner, damaged,
    index::StreamHead,
    large,
    rows::{Rows, Source, segment},
    stored_append,
    streak::Streak,
};
use crate::{
    AppendError, Appended, CommandId, StreamId,
    append_queue::{PendingAppend, Response, fail},
    memory::command_end,
    stream_id::hash_of,
};

/// The maximum number of streams of a shard whose last events are kept in memory.
const MAX_CACHED_HEADS: usize = 8_192;
/// After reading this many batches of other writers, the writer checks whether it can skip some.
const SKIP_CHECK_AFTER: usize = 64;
/// The maximum number of attempts at a transaction whose outcome is unknown.
const MAX_ATTEMPTS: usize = 4;
/// How often an append is retried because other writers were first.
const MAX_CONFLICTS: u32 = 1_000;
/// How many of these retries follow without a pause.
const IMMEDIATE_RETRIES: u32 = 2;
/// The longest pause between these attempts.
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// The writer of a shard, and its knowledge of the log.
pub(super) struct Writer {
    shard: u32,
    /// The last known event. The index is complete up to it.
    end: u64,
    /// Whether `end` is believed to be the end of the log. If not, the writer catches up before its next
    /// write.
    is_current: bool,
    /// The last events of some streams, up to `end`.
    heads: HashMap<StreamId, StreamHead>,
    streak: Streak,
}

/// A batch to insert, and the responses to its jobs. Both are valid only if the log still ends at
/// `Writer::end`.
struct PlannedWrite {
    /// A unique id in the batch, by which this writer recognises it in the log.
    id: u128,
    batch: Vec<u8>,
    /// The end of the log with this batch.
    end: u64,
    responses: Vec<Response>,
    /// The last events of the streams that the batch changes.
    heads: HashMap<StreamId, StreamHead>,
    /// Whether a job builds on an event that the tables do not have.
    has_lost_base: bool,
}

/// A batch that was read from the log.
struct ReadBatch {
    first_number: u64,
    /// The content of its row: the batch itself, or a reference to its pieces.
    stored: Vec<u8>,
    full_batch: Vec<u8>,
}

/// What the jobs of a batch are checked against.
struct KnownState<'a> {
    /// The last event of each of their streams.
    heads: HashMap<&'a StreamId, StreamHead>,
    /// The last event of each of their commands that was appended before.
    commands: HashMap<(&'a StreamId, CommandId), StreamHead>,
    /// For each job, whether the tables have the event that it builds on.
    has_base: Vec<bool>,
}

impl Writer {
    /// Creates a writer for a shard whose index is complete up to `end`.
    pub(super) fn new(shard: u32, end: u64) -> Self {
        Self {
            shard,
            end,
            is_current: true,
            heads: HashMap::new(),
            streak: Streak::default(),
        }
    }

    /// Appends the jobs that pass their checks, and responds to all of them. Returns how long to leave the log to other
    /// processes.
    pub(super) async fn serve(&mut self, inner: &Inner, jobs: Vec<PendingAppend>) -> Duration {
        let responses = match self.append(inner, &jobs).await {
            Ok(responses) => responses,
            Err(error) => {
                self.is_current = false;
                fail(jobs, &error);
                return Duration::ZERO;
            }
        };

        for (job, response) in jobs.into_iter().zip(responses) {
            // The caller may no longer wait.
            let _ = job.response.send(response);
        }
        self.streak.take_pause()
    }

    /// Plans and inserts a batch, again and again until no other writer is first.
    async fn append(&mut self, inner: &Inner, jobs: &[PendingAppend]) -> Result<Vec<Response>> {
        let mut has_started_over = false;

        for conflicts in 0..MAX_CONFLICTS {
            if conflicts > IMMEDIATE_RETRIES {
                sleep(random_pause(conflicts)).await;
            }

            if !self.is_current {
                self.catch_up(inner).await?;
            }

            let started_at = Instant::now();
            let plan = self.plan(inner, jobs).await?;
            if plan.has_lost_base && !has_started_over {
                has_started_over = true;
                self.start_over(inner).await?;
                continue;
            }

            if plan.end == self.end {
                // There is nothing to insert, so no transaction confirms the checks. The responses are only
                // valid if the log has not grown since it was read.
                let log_end = inner.tables.find_log_end(self.shard, self.end).await?;
                if log_end == self.end {
                    return Ok(plan.responses);
                }
                self.is_current = false;
                continue;
            }

            // `row` is the batch itself. A large batch is first written in pieces, and `row` is a reference
            // to them.
            let row = large::put(&inner.tables, plan.id, plan.batch.clone()).await?;
            let is_inserted = self.insert(inner, plan.end, &row).await?;
            if !is_inserted {
                // Another writer was first, so nothing refers to the pieces of this batch.
                large::discard(&inner.tables, &row).await;
                self.is_current = false;
                continue;
            }

            // The events are in the log, so the append has succeeded. If indexing fails, the next process
            // that needs the entries writes them.
            match inner.tables.index(self.end + 1, &row, &plan.batch).await {
                Ok(()) => {
                    self.cache_heads(plan.heads);
                    self.advance_to(inner, plan.end);
                }
                Err(_) => self.is_current = false,
            }

            self.streak.extend(started_at.elapsed());

            // Wakes the readers of this process.
            inner.observe(self.shard, plan.end);
            return Ok(plan.responses);
        }

        let text = format!("the append failed after it conflicted with other writers {MAX_CONFLICTS} times");
        Err(Error::new(ErrorKind::Conflict, BACKEND, "append", text))
    }

    /// Forgets what is known of the log. Events were lost, so the log may end earlier, or with other batches.
    async fn start_over(&mut self, inner: &Inner) -> Result<()> {
        let end = inner.published_end(self.shard).await?.unwrap_or(0);
        let shard = &inner.shards[self.shard as usize];
        shard.indexed.store(end, Ordering::Release);
        shard.published.store(end, Ordering::Release);

        *self = Self {
            is_current: false,
            ..Self::new(self.shard, end)
        };
        Ok(())
    }

    /// Adds heads to the cache, which is emptied first if they would not fit. The index still has all of
    /// them.
    fn cache_heads(&mut self, heads: HashMap<StreamId, StreamHead>) {
        if self.heads.len() + heads.len() > MAX_CACHED_HEADS {
            self.heads.clear();
        }
        self.heads.extend(heads);
    }

    /// Inserts `row`, a batch whose last event gets the number `last`, at the end of the log. Returns `false`
    /// if another writer was first.
    async fn insert(&self, inner: &Inner, last: u64, row: &[u8]) -> Result<bool> {
        let tables = &inner.tables;
        let first = self.end + 1;
        let count = (last - self.end).cast_signed();
        let shard = self.shard.cast_signed();

        let mut last_error: Option<Error> = None;
        for _ in 0..MAX_ATTEMPTS {
            let values = (
                tables.store,
                shard,
                segment(first),
                first.cast_signed(),
                count,
                row,
            );

            match tables
                .cql
                .transact("append", &tables.statements.add_batch, values)
                .await
            {
                Ok(true) => return Ok(true),
                // The number is taken, perhaps by an earlier attempt that succeeded although it returned an
                // error.
                Ok(false) => {}
                Err(error) if error.retry() == Retry::Ambiguous => last_error = Some(error),
                // An earlier ambiguous error takes precedence, because that attempt may have succeeded.
                Err(error) => return Err(last_error.unwrap_or(error)),
            }

            // Reads the row at this number, to see whose batch it is. A limit of 0 fetches a single row.
            match Rows::new(tables, Source::Log(self.shard), first, 0).next().await {
                Ok(Some(found)) => return Ok(found.batch == row),
                // A node may still be working on it. Inserting the same batch at the same number again is
                // harmless.
                Ok(None) => {}
                Err(error) => last_error = Some(error.with_retry(Retry::Ambiguous)),
            }
        }

        let unknown = || {
            Error::new(
                ErrorKind::Timeout,
                BACKEND,
                "append",
                "the append was not confirmed, so the events may or may not have been stored",
            )
        };
        Err(last_error.unwrap_or_else(unknown))
    }

    /// Finds the end of the log, and indexes the last batch, whose writer may have died before it could. All
    /// earlier batches are in the index, since writers complete it before they append.
    pub(super) async fn catch_up(&mut self, inner: &Inner) -> Result<()> {
        let tables = &inner.tables;
        let mut end = self.end;
        let mut rows = Rows::new(tables, Source::Log(self.shard), end + 1, usize::MAX);
        let mut newest = None;

        let mut batches = 0;
        while let Some(mut row) = rows.next().await? {
            // The index needs the row as it is stored too, so it is copied before the full batch is taken.
            let stored = row.batch.clone();
            let full_batch = row.take_full_batch(tables).await?;
            self.update_heads(row.number, &full_batch)?;
            end = row.last;
            newest = Some(ReadBatch {
                first_number: row.number,
                stored,
                full_batch,
            });
            batches += 1;

            // Far behind: jump to where another process has completed the index. The cached heads would
            // miss the skipped batches.
            if batches == SKIP_CHECK_AFTER
                && let Some(published) = inner.published_end(self.shard).await?
                && published > end
            {
                self.heads.clear();
                rows.skip_to(published + 1);
                end = published;
                newest = None;
            }
        }

        // Plain writes are cheap to repeat. Before transactions, check whether the batch's writer has finished them.
        let is_synced = tables.statements.add_entry_synced.is_some();
        if let Some(batch) = newest
            && (!is_synced || inner.published_end(self.shard).await? < Some(end))
        {
            tables
                .index(batch.first_number, &batch.stored, &batch.full_batch)
                .await?;
        }

        if end > self.end {
            self.streak = Streak::default();
        }
        self.is_current = true;
        self.advance_to(inner, end);
        inner.observe(self.shard, end);
        Ok(())
    }

    /// Updates the cached heads from a batch of the log, whose first event has the number `first`. Streams
    /// that are not cached stay so.
    fn update_heads(&mut self, first: u64, batch: &[u8]) -> Result<()> {
        let mut number = first - 1;
        for append in stored_append::read(batch).ok_or_else(damaged)? {
            number += append.count;
            // The name of a stream is `category-key`.
            let (category, key) = append.stream.split_once('-').ok_or_else(damaged)?;
            if let Entry::Occupied(mut head) = self.heads.entry(StreamId::new(category, key)?) {
                head.insert(StreamHead {
                    version: append.version_before + append.count,
                    number,
                });
            }
        }

        Ok(())
    }

    /// Records that the index is complete up to `end`.
    fn advance_to(&mut self, inner: &Inner, end: u64) {
        if end > self.end {
            self.end = end;
            inner.shards[self.shard as usize]
                .indexed
                .store(end, Ordering::Release);
        }
    }

    /// Decides the appends one after the other. Each sees the changes of those before it.
    async fn plan(&mut self, inner: &Inner, jobs: &[PendingAppend]) -> Result<PlannedWrite> {
        let mut known = self.look_up(inner, jobs).await?;
        let id = CommandId::unique().0;

        let mut plan = PlannedWrite {
            id,
            batch: stored_append::begin(id),
            end: self.end,
            responses: Vec::new(),
            heads: HashMap::new(),
            has_lost_base: known.has_base.contains(&false),
        };

        for (index, job) in jobs.iter().enumerate() {
            let response = self.plan_append(job, known.has_base[index], &mut known, &mut plan);
            plan.responses.push(response);
        }

        Ok(plan)
    }

    /// Checks one append, and adds it to `plan` and `known` if it passes.
    fn plan_append<'a>(
        &self,
        job: &'a PendingAppend,
        has_base: bool,
        known: &mut KnownState<'a>,
        plan: &mut PlannedWrite,
    ) -> Response {
        let PendingAppend {
            stream,
            expected,
            events,
            ..
        } = job;

        // Repeated commands are checked first: a repeat carries an outdated version, and would be reported as
        // a conflict.
        for (command, _) in events.commands() {
            if let Some(last_event) = known.commands.get(&(stream, command)) {
                let first = last_event.to_appended(self.shard);
                return Err(AppendError::Repeated { command, first });
            }
        }

        let head = known.heads.entry(stream).or_default();
        if head.version != *expected || !has_base {
            return Err(AppendError::Conflict {
                version: head.version,
            });
        }

        if !events.is_empty() {
            stored_append::add(&mut plan.batch, stream, *expected, events);
            plan.end += events.len() as u64;
            *head = StreamHead {
                version: expected + events.len() as u64,
                number: plan.end,
            };
            plan.heads.insert(stream.clone(), *head);
        }

        // Notes the last event of each command, so that a repeat later in this batch is recognised.
        let appended = head.to_appended(self.shard);
        for (command, count) in events.commands() {
            let Appended { version, position } = command_end(appended, events.len(), count);
            let last_event = StreamHead {
                version,
                number: position.number,
            };
            known.commands.insert((stream, command), last_event);
        }

        Ok(appended)
    }

    /// Finds the streams and commands of these appends in the cache or in the index.
    async fn look_up<'a>(&mut self, inner: &Inner, jobs: &'a [PendingAppend]) -> Result<KnownState<'a>> {
        let mut heads: HashMap<&StreamId, StreamHead> = HashMap::new();
        let mut uncached = Vec::new();
        for PendingAppend { stream, .. } in jobs {
            if let Entry::Vacant(head) = heads.entry(stream) {
                match self.heads.get(stream) {
                    Some(known) => _ = head.insert(*known),
                    None => {
                        // A placeholder, so that the stream is looked up only once. The result replaces it
                        // below.
                        head.insert(StreamHead::default());
                        uncached.push(stream);
                    }
                }
            }
        }

        let find_heads = uncached
            .into_iter()
            .map(async |stream| Ok::<_, Error>((stream, inner.tables.head(stream.as_str()).await?)));
        let command_ids = jobs
            .iter()
            .flat_map(|job| job.events.commands().map(|(command, _)| (&job.stream, command)));
        let find_commands = command_ids.map(async |(stream, command)| {
            let found = inner.tables.command(stream.as_str(), command).await?;
            Ok::<_, Error>(found.map(|head| ((stream, command), head)))
        });

        // The bases are read from the tables, because the cache would still have lost events. All of these
        // requests run together.
        let find_bases = jobs.iter().map(|job| has_base(inner, self.shard, job));

        let (found, commands, has_base) = try_join3(
            try_join_all(find_heads),
            try_join_all(find_commands),
            try_join_all(find_bases),
        )
        .await?;
        heads.extend(found);
        Ok(KnownState {
            heads,
            commands: commands.into_iter().flatten().collect(),
            has_base,
        })
    }
}

/// Returns whether the index has the event that `job` builds on, if it names one.
async fn has_base(inner: &Inner, shard: u32, job: &PendingAppend) -> Result<bool> {
    let Some(base) = job.events.base() else {
        return Ok(true);
    };
    let Some(before) = job.expected.checked_sub(1) else {
        return Ok(false);
    };

    let stream = job.stream.as_str();
    let batch = inner
        .tables
        .read_stream(shard, stream, before, 1, u64::MAX)
        .await?;
    Ok(batch
        .get(0)
        .is_some_and(|event| event.position().number == base.number && event.stamp() == Some(base.stamp)))
}

/// A pause that lets other writers finish. Its limit grows by 1 ms with each conflict.
fn random_pause(conflicts: u32) -> Duration {
    let max_micros = MAX_PAUSE.min(Duration::from_millis(1) * conflicts).as_micros() as u64;
    // The hash of a new unique id serves as a random number.
    let random = hash_of(&CommandId::unique());
    Duration::from_micros(random % max_micros)
}

/// The number of waiting appends that fit into one row, and at least one.
pub(super) fn batch_size(waiting: &VecDeque<PendingAppend>) -> usize {
    let mut bytes = 0;
    for (index, job) in waiting.iter().enumerate() {
        // 64 bytes are an upper bound for the headers of the append and of the batch.
        bytes += 64 + job.stream.as_str().len() + job.events.stored_bytes();
        if bytes >= large::MAX_INLINE_BYTES {
            return index.max(1);
        }
    }

    waiting.len().max(1)
}
