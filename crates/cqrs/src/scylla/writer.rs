//! Writes to a shard. Concurrent appends go into the log in one batch.

use std::{collections::VecDeque, sync::atomic::Ordering, time::Duration};

use backends::{Error, ErrorKind, Result, Retry};
use futures_util::future::{join, try_join_all};
use hashbrown::{HashMap, hash_map::Entry};
use tokio::time::sleep;

use super::{
    BACKEND, Inner,
    index::StreamHead,
    large,
    rows::{Rows, Source, damaged, segment},
    stored_append,
};
use crate::{
    AppendError, Appended, CommandId, StreamId,
    append_queue::{Answer, PendingAppend, fail},
    memory::within,
    stream_id::hash_of,
};

/// The most streams of a shard whose last events are kept in memory.
const HEADS: usize = 8_192;
/// After reading this many batches of other writers, the writer checks whether it can skip some.
const FAR: usize = 64;
/// The most attempts at a transaction whose outcome is unknown.
const ATTEMPTS: usize = 4;
/// How often an append is retried because other writers were first.
const LOSSES: u32 = 1_000;
/// The longest pause between these attempts.
const PAUSE: Duration = Duration::from_millis(50);

/// The writer of a shard, and its knowledge of the log.
pub(super) struct Writer {
    shard: u32,
    /// The last known event. The index is complete up to it.
    end: u64,
    /// Whether `end` is up to date, as far as is known. After an error, the log may have changed.
    is_current: bool,
    /// The last events of some streams, up to `end`.
    heads: HashMap<StreamId, StreamHead>,
}

/// The answers to some appends, valid if the log still ends where it did.
struct PlannedWrite {
    id: u128,
    batch: Vec<u8>,
    end: u64,
    answers: Vec<Answer>,
    /// The last events of the streams that the batch changes.
    heads: HashMap<StreamId, StreamHead>,
}

impl Writer {
    /// Creates a writer for a shard whose index is complete up to `end`.
    pub(super) fn new(shard: u32, end: u64) -> Self {
        Self {
            shard,
            end,
            is_current: true,
            heads: HashMap::new(),
        }
    }

    /// Appends as many jobs as possible, and answers all of them.
    pub(super) async fn serve(&mut self, inner: &Inner, jobs: Vec<PendingAppend>) {
        let answers = match self.append(inner, &jobs).await {
            Ok(answers) => answers,
            Err(error) => {
                self.is_current = false;
                return fail(jobs, BACKEND, &error);
            }
        };

        for (job, answer) in jobs.into_iter().zip(answers) {
            let _ = job.answer.send(answer);
        }
    }

    async fn append(&mut self, inner: &Inner, jobs: &[PendingAppend]) -> Result<Vec<Answer>> {
        for losses in 0..LOSSES {
            if losses > 2 {
                // A random pause lets other writers finish.
                let most = PAUSE.min(Duration::from_millis(1) * losses).as_micros() as u64;
                sleep(Duration::from_micros(hash_of(&CommandId::unique()) % most)).await;
            }

            if !self.is_current {
                self.catch_up(inner).await?;
            }

            let plan = self.plan(inner, jobs).await?;
            if plan.end == self.end {
                // A refusal is only valid if the log has not changed since it was read.
                if inner.tables.end(self.shard, self.end).await? == self.end {
                    return Ok(plan.answers);
                }
                self.is_current = false;
                continue;
            }

            let row = large::put(&inner.tables, plan.id, plan.batch.clone()).await?;
            if !self.insert(inner, plan.end, &row).await? {
                large::discard(&inner.tables, &row).await;
                self.is_current = false;
                continue;
            }

            // The events are in the log, so the append has succeeded. If indexing fails, the next process
            // that needs the entries writes them.
            match inner.tables.index(self.end + 1, &row, &plan.batch).await {
                Ok(()) => {
                    if self.heads.len() + plan.heads.len() > HEADS {
                        self.heads.clear();
                    }
                    self.heads.extend(plan.heads);
                    self.advance_to(inner, plan.end);
                }
                Err(_) => self.is_current = false,
            }

            inner.saw(self.shard, plan.end);
            return Ok(plan.answers);
        }

        let text = format!("{LOSSES} appends of others came first");
        Err(Error::new(ErrorKind::Conflict, BACKEND, "append", text))
    }

    /// Inserts a batch at the end of the log. Returns `false` if another writer was first.
    async fn insert(&self, inner: &Inner, last: u64, row: &[u8]) -> Result<bool> {
        let tables = &inner.tables;
        let first = self.end + 1;
        let count = (last - self.end).cast_signed();
        let shard = self.shard.cast_signed();

        let mut last_error: Option<Error> = None;
        for _ in 0..ATTEMPTS {
            let values = (
                tables.store,
                shard,
                segment(first),
                first.cast_signed(),
                count,
                row,
            );

            match tables.cql.transact("append", &tables.by.add_batch, values).await {
                Ok(true) => return Ok(true),
                // An earlier attempt may have succeeded although it returned an error.
                Ok(false) => {}
                Err(error) if error.retry() == Retry::Ambiguous => last_error = Some(error),
                Err(error) => return Err(last_error.unwrap_or(error)),
            }

            match Rows::new(tables, Source::Log(self.shard), first, 0).next().await {
                Ok(Some(found)) => return Ok(found.batch == row),
                // A node may still be working on it. Inserting the same batch at the same number again is
                // harmless.
                Ok(None) => {}
                Err(error) => last_error = Some(error.with_retry(Retry::Ambiguous)),
            }
        }

        let unknown = || Error::new(ErrorKind::Timeout, BACKEND, "append", "no attempt was decided");
        Err(last_error.unwrap_or_else(unknown))
    }

    /// Finds the end of the log, and indexes the last batch, whose writer may have died before it could. All
    /// earlier batches are in the index, since writers complete it before they append.
    pub(super) async fn catch_up(&mut self, inner: &Inner) -> Result<()> {
        let tables = &inner.tables;
        let mut end = self.end;
        let mut rows = Rows::new(tables, Source::Log(self.shard), end + 1, usize::MAX);
        let mut last = None;

        let mut batches = 0;
        while let Some(mut row) = rows.next().await? {
            let stored = row.batch.clone();
            let whole = row.whole(tables).await?;
            self.update_heads(row.number, &whole)?;
            end = row.last;
            last = Some((row.number, stored, whole));
            batches += 1;

            if batches == FAR
                && let Some(noted) = inner.noted_end(self.shard).await?
                && noted > end
            {
                self.heads.clear();
                rows.skip_to(noted + 1);
                end = noted;
                last = None;
            }
        }

        if let Some((first, row, whole)) = last {
            tables.index(first, &row, &whole).await?;
        }

        self.is_current = true;
        self.advance_to(inner, end);
        inner.saw(self.shard, end);
        Ok(())
    }

    /// Updates the known streams from a batch of another writer.
    fn update_heads(&mut self, first: u64, batch: &[u8]) -> Result<()> {
        let mut number = first - 1;
        for append in stored_append::read(batch).ok_or_else(damaged)? {
            number += append.count;
            let (category, key) = append.stream.split_once('-').ok_or_else(damaged)?;
            if let Entry::Occupied(mut head) = self.heads.entry(StreamId::new(category, key)?) {
                head.insert(StreamHead {
                    version: append.before + append.count,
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
        let (mut heads, mut commands) = self.look_up(inner, jobs).await?;
        let id = CommandId::unique().0;

        let mut plan = PlannedWrite {
            id,
            batch: stored_append::begin(id),
            end: self.end,
            answers: Vec::new(),
            heads: HashMap::new(),
        };

        for PendingAppend {
            stream,
            expected,
            events,
            ..
        } in jobs
        {
            let head = heads.entry(stream).or_default();
            let repeated = events
                .commands()
                .find_map(|(command, _)| Some((command, *commands.get(&(stream, command))?)));

            plan.answers.push(if let Some((command, first)) = repeated {
                Err(AppendError::Repeated {
                    command,
                    first: first.of_shard(self.shard),
                })
            } else if head.version != *expected {
                Err(AppendError::Conflict {
                    version: head.version,
                })
            } else {
                if !events.is_empty() {
                    stored_append::add(&mut plan.batch, stream, *expected, events);
                    plan.end += events.len() as u64;
                    *head = StreamHead {
                        version: expected + events.len() as u64,
                        number: plan.end,
                    };
                    plan.heads.insert(stream.clone(), *head);
                }

                let appended = head.of_shard(self.shard);
                for (command, count) in events.commands() {
                    let Appended { version, position } = within(appended, events.len(), count);
                    commands.insert(
                        (stream, command),
                        StreamHead {
                            version,
                            number: position.number,
                        },
                    );
                }

                Ok(appended)
            });
        }

        Ok(plan)
    }

    /// Returns the last events of the streams of these appends, and those of their commands that were
    /// appended before.
    async fn look_up<'a>(
        &mut self,
        inner: &Inner,
        jobs: &'a [PendingAppend],
    ) -> Result<(
        HashMap<&'a StreamId, StreamHead>,
        HashMap<(&'a StreamId, CommandId), StreamHead>,
    )> {
        let mut heads: HashMap<&StreamId, StreamHead> = HashMap::new();
        let mut unknown = Vec::new();
        for PendingAppend { stream, .. } in jobs {
            if let Entry::Vacant(head) = heads.entry(stream) {
                match self.heads.get(stream) {
                    Some(known) => _ = head.insert(*known),
                    None => {
                        head.insert(StreamHead::default());
                        unknown.push(stream);
                    }
                }
            }
        }

        let find_heads = unknown
            .into_iter()
            .map(async |stream| Ok::<_, Error>((stream, inner.tables.head(stream.as_str()).await?)));
        let asked = jobs
            .iter()
            .flat_map(|job| job.events.commands().map(|(command, _)| (&job.stream, command)));
        let find_commands = asked.map(async |(stream, command)| {
            let found = inner.tables.command(stream.as_str(), command).await?;
            Ok::<_, Error>(found.map(|head| ((stream, command), head)))
        });

        let (found, commands) = join(try_join_all(find_heads), try_join_all(find_commands)).await;
        heads.extend(found?);
        Ok((heads, commands?.into_iter().flatten().collect()))
    }
}

/// The number of waiting appends that fit into one row, and at least one.
pub(super) fn batch_size(waiting: &VecDeque<PendingAppend>) -> usize {
    let mut bytes = 0;
    let fits = |job: &&PendingAppend| {
        bytes += 64 + job.stream.as_str().len() + job.events.stored_bytes();
        bytes < large::INLINE
    };
    waiting.iter().take_while(fits).count().max(1)
}
