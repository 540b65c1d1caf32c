//! Rebuilds the Bloom filter on Redis while it is in use.
//!
//! The filter is split into segments. Each has a *head*, the record that names its serving table and the one
//! being built. A rebuild takes these steps:
//!
//! 1. Take the lock, which is renewed until the end.
//! 2. *Open* an empty table in each segment. From then on, writers add their keys to both tables. The keys
//!    that were announced recently are carried over, because the scan may miss their rows.
//! 3. Scan the database, and set the bits of its keys in the memory of this process.
//! 4. Send these bits in *pieces* of up to 64 KiB, which the server merges into the new tables.
//! 5. *Swap* the tables of each segment.
//!
//! The scripts in `lua/` document the order of their arguments.

use std::{
    ops::Range,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ::redis::{Cmd, Value};
use backends::{
    Error, ErrorKind, Result, Retry,
    redis_1::{Batch, is_slot_moving},
};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep, timeout_at},
};

use super::{
    HostedBloom,
    head::{CachedHead, Head, Table},
    script::{Script, by_text},
};
use crate::{Plan, Rebuilt, Scan, blocked::rule, format};

/// The number of words in a piece. Each piece occupies a server for about 20 us.
const PIECE_WORDS: usize = 8_192;
/// The number of pieces that are sent together.
const PIECES_PER_BATCH: usize = 64;
/// How often a segment's head may change while a rebuild starts.
const MAX_ATTEMPTS: usize = 8;

/// How long a slot of a cluster may take to move.
const SLOT_MOVE_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between attempts while a slot moves.
const SLOT_MOVE_PAUSE: Duration = Duration::from_millis(50);

/// The reply of `lock.lua` to its holder. Others get the remaining time of the lock.
const LOCK_ACQUIRED: i64 = 0;

// The replies of `fill.lua` and `swap.lua`. Another number means that the table was lost.
const DONE: i64 = 1;
const HEAD_CHANGED: i64 = 0;

const OP: &str = "rebuild";

/// Ensures that a handle runs only one rebuild. Dropping it allows the next one.
struct RebuildGuard<'a>(&'a AtomicBool);

impl Drop for RebuildGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// The lock for rebuilds. Dropping it releases the lock in the background.
struct Lock<'a> {
    filter: &'a HostedBloom,
    /// Identifies the handle and the rebuild.
    holder: [u8; 16],
    /// The table being built.
    building: Option<Table>,
    renew_at: Instant,
    is_released: bool,
}

/// The bits of all segments, as they will be sent. `words` holds the table of segment 0, then that of segment
/// 1, and so on. `table` describes each of them.
struct SegmentBits {
    words: Box<[u64]>,
    table: Table,
}

impl SegmentBits {
    fn new(table: Table, segments: u16) -> Result<Self> {
        Ok(Self {
            words: format::zeros(table.blocks * rule::WORDS as u64 * u64::from(segments))?,
            table,
        })
    }

    fn words_of_segment(&self) -> usize {
        self.table.blocks as usize * rule::WORDS
    }

    fn set(&mut self, segment: u16, hash: u64) {
        let block = self.table.block(hash);
        let first = usize::from(segment) * self.words_of_segment() + block.index as usize * rule::WORDS;
        for (word, bits) in self.words[first..first + rule::WORDS].iter_mut().zip(block.bits) {
            *word |= bits;
        }
    }

    /// Returns the pieces of a segment that have any bits set, as ranges of `words`.
    fn pieces(&self, segment: u16) -> impl Iterator<Item = Range<usize>> {
        let len = self.words_of_segment();
        let first = usize::from(segment) * len;
        (first..first + len)
            .step_by(PIECE_WORDS)
            .map(move |start| start..(first + len).min(start + PIECE_WORDS))
            .filter(|piece| self.words[piece.clone()].iter().any(|word| *word != 0))
    }
}

impl<'a> Lock<'a> {
    fn new(filter: &'a HostedBloom) -> Self {
        let holder = (u128::from(filter.id) << 64 | u128::from(filter.token())).to_be_bytes();
        Self {
            filter,
            holder,
            building: None,
            renew_at: Instant::now(),
            is_released: false,
        }
    }

    /// Acquires or renews the lock.
    async fn acquire(&mut self) -> Result<()> {
        let filter = self.filter;
        let holder = self.holder;

        let arguments = |_, command: &mut Cmd| {
            command
                .arg(filter.keys[0].lock())
                .arg(&holder[..])
                .arg(filter.lease_ms);
        };

        match filter
            .scripts
            .run(&filter.redis, Script::Lock, 1, arguments)
            .await?
            .pop()
        {
            Some(Ok(Value::Int(LOCK_ACQUIRED))) => {}
            Some(Ok(Value::Int(for_ms))) => {
                return Err(filter.conflict(format!("another rebuild runs, or died within {for_ms} ms")));
            }
            Some(Err(error)) => return Err(error),
            _ => return Err(filter.unexpected_reply(OP)),
        }

        // Renew after a third of the lease, which leaves time for further attempts.
        self.renew_at = Instant::now() + Duration::from_millis(filter.lease_ms.into()) / 3;
        Ok(())
    }

    /// Renews the lock when it is due. If a server does not respond, the rebuild continues: another rebuild
    /// that takes over changes the heads, which this one detects.
    async fn renew(&mut self) -> Result<()> {
        if Instant::now() < self.renew_at {
            return Ok(());
        }

        match self.acquire().await {
            Err(error) if error.kind() == ErrorKind::Conflict => Err(error),
            Err(_) => {
                // Try again after a tenth of the lease.
                self.renew_at = Instant::now() + Duration::from_millis(self.filter.lease_ms.into()) / 10;
                Ok(())
            }
            Ok(()) => Ok(()),
        }
    }

    /// Waits for `work`, and renews the lock in the meantime.
    async fn renew_during<T>(&mut self, work: impl Future<Output = T>) -> Result<T> {
        let mut work = pin!(work);
        loop {
            match timeout_at(self.renew_at, &mut work).await {
                Ok(done) => return Ok(done),
                Err(_) => self.renew().await?,
            }
        }
    }

    /// Runs `script` like [`Hashes::run`](super::script::Hashes::run). While a slot moves, a cluster refuses
    /// scripts that name a missing key; they are repeated until the slot has moved.
    async fn run(
        &mut self,
        script: Script,
        count: usize,
        add_arguments: impl Fn(usize, &mut Cmd) + Send + Sync,
    ) -> Result<Vec<Result<Value>>> {
        let filter = self.filter;
        let deadline = Instant::now() + SLOT_MOVE_TIMEOUT;
        let mut results = self
            .renew_during(filter.scripts.run(&filter.redis, script, count, &add_arguments))
            .await??;

        loop {
            let is_refused = |index: &usize| matches!(&results[*index], Err(error) if is_slot_moving(error));

            let refused: Vec<_> = (0..count).filter(is_refused).collect();
            if refused.is_empty() || Instant::now() >= deadline {
                return Ok(results);
            }

            self.renew_during(sleep(SLOT_MOVE_PAUSE)).await?;
            let add_arguments =
                |retry_index: usize, command: &mut Cmd| add_arguments(refused[retry_index], command);
            let retry = self
                .renew_during(
                    filter
                        .scripts
                        .run(&filter.redis, script, refused.len(), add_arguments),
                )
                .await??;

            for (index, result) in refused.iter().zip(retry) {
                results[*index] = result;
            }
        }
    }

    /// Returns the commands that delete the unfinished table and release the lock.
    fn cleanup_commands(&self) -> Batch {
        let filter = self.filter;
        let mut batch = Batch::with_capacity(1 + filter.keys.len());

        let cached = filter.cached.load();
        for (keys, cached) in filter.keys.iter().zip(cached.iter()) {
            let Some(table) = self.building else { break };

            // The script acts only if the server has exactly this head. It has another one if the segment was
            // not opened, was already swapped, or was taken over by another rebuild.
            let head = filter.next_head(cached.as_deref(), table);

            batch.push(&by_text(Script::Abandon, |command| {
                command
                    .arg(&keys.head)
                    .arg(keys.building(&table))
                    .arg(&keys.filled);

                let without_table = Head {
                    building: None,
                    ..head
                };
                command.arg(head.encode()).arg(without_table.encode());
            }));
        }

        batch.push(&by_text(Script::Unlock, |command| {
            command.arg(filter.keys[0].lock()).arg(&self.holder[..]);
        }));
        batch
    }

    /// Releases the lock, and waits for it. If a server does not respond, the next rebuild cleans up.
    async fn release(mut self) {
        if let Ok(connection) = self.filter.redis.connection() {
            drop(connection.send(OP, &self.cleanup_commands()).await);
        }
        self.is_released = true;
    }
}

impl Drop for Lock<'_> {
    fn drop(&mut self) {
        if self.is_released {
            return;
        }

        let (Ok(runtime), Ok(connection)) = (Handle::try_current(), self.filter.redis.connection()) else {
            return;
        };

        let batch = self.cleanup_commands();
        runtime.spawn(async move { connection.send(OP, &batch).await });
    }
}

impl HostedBloom {
    pub(super) async fn build(&self, plan: Plan, scan: &mut dyn Scan) -> Result<Rebuilt> {
        // A closed handle fails here.
        self.redis.connection()?;
        if self.is_rebuilding.swap(true, Ordering::AcqRel) {
            return Err(self.conflict("another rebuild runs".to_owned()));
        }

        let guard = RebuildGuard(&self.is_rebuilding);
        let mut lock = Lock::new(self);
        lock.acquire().await?;

        let built = self.build_locked(plan, scan, &mut lock).await;
        lock.release().await;
        drop(guard);
        built
    }

    async fn build_locked(&self, plan: Plan, scan: &mut dyn Scan, lock: &mut Lock<'_>) -> Result<Rebuilt> {
        self.read_heads(OP).await?;
        let cached = self.cached.load_full();
        let last = cached
            .iter()
            .flatten()
            .flat_map(|cached| [cached.head.serving, cached.head.building]);
        let epoch = last.flatten().map(|table| table.epoch).max().unwrap_or(0) + 1;

        let total_bits = plan.table_bits(crate::Kind::Blocked)?;
        let Some(table) = Table::new(plan, total_bits, self.settings.segments, epoch, self.token()) else {
            let message = format!(
                "{total_bits} bits in {} segments: each would be longer than a string of the server, 512 MiB",
                self.settings.segments
            );
            return Err(Error::new(ErrorKind::Invalid, self.redis.backend(), OP, message));
        };

        let mut bits = SegmentBits::new(table, self.settings.segments)?;
        // While this is set, releasing or dropping the lock also deletes the unfinished tables.
        lock.building = Some(table);
        let built = self.fill_and_swap(&mut bits, scan, lock).await?;
        lock.building = None;
        Ok(built)
    }

    async fn fill_and_swap(
        &self,
        bits: &mut SegmentBits,
        scan: &mut dyn Scan,
        lock: &mut Lock<'_>,
    ) -> Result<Rebuilt> {
        let (segments, carried) = self.open(bits, lock).await?;
        let mut batch = Vec::new();

        let mut scanned = 0;
        loop {
            lock.renew().await?;
            batch.clear();
            let has_more = lock.renew_during(scan.next(&mut batch)).await??;
            scanned += batch.len() as u64;
            for hash in &batch {
                bits.set(self.segment(*hash), *hash);
            }

            if !has_more {
                break;
            }
        }

        let pieces: Vec<_> = (0..self.settings.segments)
            .flat_map(|segment| bits.pieces(segment).map(move |piece| (segment, piece)))
            .collect();

        for pieces in pieces.chunks(PIECES_PER_BATCH) {
            lock.renew().await?;
            self.send(bits, &segments, pieces, lock).await?;
        }

        lock.renew().await?;
        self.swap(bits, &segments, lock).await?;
        Ok(Rebuilt::new(bits.table.epoch, scanned, carried))
    }

    /// Creates the new table of each segment, and carries over the recently announced keys. From then on,
    /// announcements add their keys to the new table as well.
    ///
    /// Returns the current head of each segment, and the number of carried keys.
    async fn open(&self, bits: &mut SegmentBits, lock: &mut Lock<'_>) -> Result<(Vec<Arc<CachedHead>>, u64)> {
        let mut pending: Vec<u16> = (0..self.settings.segments).collect();
        let mut opened = vec![None; pending.len()];

        let mut carried = Vec::new();
        for _ in 0..MAX_ATTEMPTS {
            let heads = self.cached.load_full();
            let new_head = |segment: u16| self.next_head(heads[usize::from(segment)].as_deref(), bits.table);

            let add_arguments = |index: usize, command: &mut Cmd| {
                let keys = &self.keys[usize::from(pending[index])];
                let cached = heads[usize::from(pending[index])].as_deref();
                // An earlier rebuild may have left an unfinished table. If not, the head stands in for its
                // key.
                let stale = cached.and_then(|cached| cached.building.as_ref());
                command
                    .arg(&keys.head)
                    .arg(stale.map_or(&keys.head, |(_, name)| name));
                command
                    .arg(keys.building(&bits.table))
                    .arg(&keys.recent[0])
                    .arg(&keys.recent[1]);
                command.arg(&keys.filled);
                command.arg(cached.map_or(&[][..], |cached| &cached.bytes));
                command
                    .arg(new_head(pending[index]).encode())
                    .arg(bits.table.bytes());
            };

            let results = lock.run(Script::Open, pending.len(), add_arguments).await?;
            let mut retry = Vec::new();
            for (&segment, result) in pending.iter().zip(results) {
                match result? {
                    // The table is open. The reply has the *windows*: strings of recently announced hashes.
                    Value::Array(windows) => {
                        opened[usize::from(segment)] = Some(self.install(segment, new_head(segment)));

                        for window in windows {
                            let Value::BulkString(window) = window else {
                                return Err(self.unexpected_reply(OP));
                            };

                            // The first eight bytes are the mark of the window.
                            let hashes = window.as_chunks().0.iter().skip(1);
                            carried.extend(hashes.map(|hash| (segment, u64::from_be_bytes(*hash))));
                        }
                    }
                    // The cached head was outdated, and this is the current one.
                    Value::BulkString(head) => {
                        self.update_head(segment, &head)?;
                        retry.push(segment);
                    }
                    _ => return Err(self.unexpected_reply(OP)),
                }
            }

            pending = retry;

            if pending.is_empty() {
                carried.sort_unstable();
                carried.dedup();
                for (segment, hash) in &carried {
                    bits.set(*segment, *hash);
                }
                return Ok((opened.into_iter().flatten().collect(), carried.len() as u64));
            }
        }

        Err(self.conflict("the heads change as fast as they are read".to_owned()))
    }

    /// Merges `pieces` into the new tables of their segments.
    async fn send(
        &self,
        bits: &SegmentBits,
        heads: &[Arc<CachedHead>],
        pieces: &[(u16, Range<usize>)],
        lock: &mut Lock<'_>,
    ) -> Result<()> {
        let add_arguments = |index: usize, command: &mut Cmd| {
            let (segment, piece) = &pieces[index];
            let keys = &self.keys[usize::from(*segment)];
            let words = &bits.words[piece.clone()];
            command.arg(&keys.head).arg(keys.building(&bits.table));
            command.arg(&keys.scratch).arg(&keys.filled);
            command
                .arg(&heads[usize::from(*segment)].bytes[..])
                .arg(bits.table.bytes());

            // The remaining arguments: the offset of the piece in its table in bytes, its bits, and its
            // number.
            let first = piece.start - usize::from(*segment) * bits.words_of_segment();
            command.arg(first * 8);

            command.arg(
                words
                    .iter()
                    .flat_map(|word| word.to_le_bytes())
                    .collect::<Vec<u8>>(),
            );

            command.arg(first / PIECE_WORDS);
        };

        let results = lock.run(Script::Fill, pieces.len(), add_arguments).await?;
        results
            .into_iter()
            .try_for_each(|result| self.check_reply(&result?))
    }

    /// Puts the new table of each segment into use.
    async fn swap(&self, bits: &SegmentBits, heads: &[Arc<CachedHead>], lock: &mut Lock<'_>) -> Result<()> {
        let table = bits.table;
        let next = |segment: usize| Head {
            serving: Some(table),
            building: None,
            ..heads[segment].head
        };

        let add_arguments = |segment: usize, command: &mut Cmd| {
            let keys = &self.keys[segment];
            let cached = &heads[segment];
            // The head stands in for the key of a table that does not exist.
            let old = cached.serving.as_ref().map_or(&keys.head, |(_, name)| name);

            command
                .arg(&keys.head)
                .arg(old)
                .arg(keys.building(&table))
                .arg(keys.serving(&table));

            command.arg(&keys.filled);
            command
                .arg(&cached.bytes[..])
                .arg(next(segment).encode())
                .arg(table.bytes());
            // The script compares this with the number of pieces that have arrived.
            command.arg(bits.pieces(segment as u16).count());
        };

        let results = lock.run(Script::Swap, heads.len(), add_arguments).await?;
        // Cache the head of every segment that was swapped, even if another segment failed.
        let mut swapped = Ok(());
        for (segment, result) in (0..).zip(results) {
            match result.and_then(|value| self.check_reply(&value)) {
                Ok(()) => drop(self.install(segment, next(usize::from(segment)))),
                Err(error) => swapped = Err(error),
            }
        }

        swapped
    }

    /// Returns the head of a segment while `table` is being built.
    fn next_head(&self, cached: Option<&CachedHead>, table: Table) -> Head {
        let head = cached.map_or(self.empty.head, |cached| cached.head);
        Head {
            building: Some(table),
            ..head
        }
    }

    /// Caches a head that this rebuild has written.
    fn install(&self, segment: u16, head: Head) -> Arc<CachedHead> {
        let cached = Arc::new(CachedHead::new(head, &self.keys[usize::from(segment)]));
        self.cache_head(segment, Some(&cached));
        cached
    }

    /// Turns a reply of `fill.lua` or `swap.lua` into a result.
    fn check_reply(&self, reply: &Value) -> Result<()> {
        match reply {
            Value::Int(DONE) => Ok(()),
            Value::Int(HEAD_CHANGED) => Err(self.taken_over()),
            Value::Int(_) => {
                let message = "a server has lost what was being built";
                let error = Error::new(ErrorKind::Unavailable, self.redis.backend(), OP, message);
                Err(error.with_retry(Retry::Safe))
            }
            _ => Err(self.unexpected_reply(OP)),
        }
    }

    fn taken_over(&self) -> Error {
        self.conflict("another rebuild took over, or a server has lost this one".to_owned())
    }

    fn conflict(&self, message: String) -> Error {
        Error::new(ErrorKind::Conflict, self.redis.backend(), OP, message)
    }
}
