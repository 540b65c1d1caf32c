//! Rebuilds the Bloom filter on Redis while it is in use.
//!
//! The filter is split into segments. Each has a *head*, the record that names its serving table and the one
//! being built. A writer *announces* a key, which adds it to the filter, before it writes the row to the
//! database. A rebuild takes these steps:
//!
//! 1. Take the lock, which is renewed until the end.
//! 2. *Open* an empty table in each segment. From then on, writers add their keys to both tables. The keys
//!    that were announced recently are carried over, because the scan may miss their rows.
//! 3. Scan the database, and set the bits of its keys in the memory of this process.
//! 4. Send these bits in *pieces* of up to 64 KiB, which the server merges into the new tables.
//! 5. *Swap* the tables of each segment, and store their [origins](super::origin).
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
    __private::redis::{Batch, is_slot_moving},
    Error, ErrorKind, Result, Retry,
};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep, timeout_at},
};

use super::{
    HostedBloom,
    head::{CachedHead, Head, Table},
    origin::Origin,
    script::{Script, eval_command},
};
use crate::{Plan, Rebuilt, Scan, blocked::rule, format};

/// The number of words in a piece. Each piece occupies a server for about 20 us.
const PIECE_WORDS: usize = 8_192;
/// The number of pieces that are sent together.
const PIECES_PER_BATCH: usize = 64;
/// How many attempts `open_tables` makes. Each uses the heads that the previous one has found.
const MAX_ATTEMPTS: usize = 8;

/// How long a slot of a cluster may take to move.
const SLOT_MOVE_TIMEOUT: Duration = Duration::from_mins(1);
/// The pause between attempts while a slot moves.
const SLOT_MOVE_PAUSE: Duration = Duration::from_millis(50);

/// The reply of `lock.lua` to its holder. Others get the remaining time of the lock.
const LOCK_ACQUIRED: i64 = 0;

// The replies of `fill.lua` and `swap.lua`. Another number means that the table was lost.
const DONE: i64 = 1;
const HEAD_CHANGED: i64 = 0;

const OP: &str = "rebuild";

impl HostedBloom {
    pub(super) async fn run_rebuild(&self, plan: Plan, scan: &mut dyn Scan) -> Result<Rebuilt> {
        // The connection is not needed yet. Asking for it makes a closed handle fail before anything starts.
        self.redis.connection()?;
        if self.is_rebuilding.swap(true, Ordering::AcqRel) {
            return Err(self.conflict("cannot start a rebuild: another rebuild is running".to_owned()));
        }

        // The flag excludes other rebuilds of this handle, and the lock on the server those of other handles.
        let guard = RebuildGuard(&self.is_rebuilding);
        let mut lock = Lock::new(self);
        lock.acquire().await?;

        let result = self.rebuild_under_lock(plan, scan, &mut lock).await;
        lock.release().await;
        drop(guard);
        result
    }

    async fn rebuild_under_lock(
        &self,
        plan: Plan,
        scan: &mut dyn Scan,
        lock: &mut Lock<'_>,
    ) -> Result<Rebuilt> {
        self.refresh_heads(OP).await?;
        let epoch = self.last_epoch() + 1;

        let total_bits = plan.table_bits(crate::Kind::Blocked)?;
        let Some(table) = Table::new(
            plan,
            total_bits,
            self.settings.segments,
            epoch,
            self.random_token(),
        ) else {
            let message = format!(
                "a filter of {total_bits} bits is too large for {} segments: each would exceed the server's string limit of 512 MiB",
                self.settings.segments
            );
            return Err(Error::new(ErrorKind::Invalid, self.redis.backend(), OP, message));
        };

        let mut bits = SegmentBits::new(table, self.settings.segments)?;
        // While this is set, releasing or dropping the lock also deletes the unfinished tables.
        lock.building = Some(table);
        let rebuilt = self.fill_and_swap(&mut bits, scan, lock).await?;
        lock.building = None;
        Ok(rebuilt)
    }

    /// Returns the highest *epoch* (number of a rebuild) in the cached heads, or 0 without any table.
    fn last_epoch(&self) -> u64 {
        let heads = self.heads.load();
        let tables = heads.iter().flatten().flat_map(|head| head.tables());
        tables.map(|named| named.table.epoch).max().unwrap_or(0)
    }

    /// Takes steps 2 to 5.
    async fn fill_and_swap(
        &self,
        bits: &mut SegmentBits,
        scan: &mut dyn Scan,
        lock: &mut Lock<'_>,
    ) -> Result<Rebuilt> {
        let (heads, carried) = self.open_tables(bits, lock).await?;

        // These are read before the scan, which makes up for all that the servers have lost until now.
        let segments: Vec<u16> = (0..self.settings.segments).collect();
        let origins = lock.renew_during(self.read_origins(&segments)).await??;
        self.require_histories(OP, &origins)?;
        let scanned = self.scan_into(bits, scan, lock).await?;

        let pieces: Vec<_> = (0..self.settings.segments)
            .flat_map(|segment| bits.pieces(segment))
            .collect();
        for batch in pieces.chunks(PIECES_PER_BATCH) {
            lock.renew_if_due().await?;
            self.send_pieces(bits, &heads, batch, lock).await?;
        }

        lock.renew_if_due().await?;
        self.swap_tables(bits, &heads, &origins, lock).await?;

        // A server may have been replaced during the rebuild, and its tables are then of no use.
        let tables: Vec<_> = segments.iter().map(|segment| (*segment, bits.table)).collect();
        if self.confirm_tables(&tables).await?.contains(&false) {
            return Err(self.data_lost());
        }
        Ok(Rebuilt::new(bits.table.epoch, scanned, carried))
    }

    /// Sets the bits of all keys of `scan`, and returns the number of these keys.
    async fn scan_into(
        &self,
        bits: &mut SegmentBits,
        scan: &mut dyn Scan,
        lock: &mut Lock<'_>,
    ) -> Result<u64> {
        let mut batch = Vec::new();
        let mut scanned = 0;
        loop {
            lock.renew_if_due().await?;
            batch.clear();
            // The outer error is the loss of the lock, and the inner one is the scan's.
            let has_more = lock.renew_during(scan.next(&mut batch)).await??;

            scanned += batch.len() as u64;
            for hash in &batch {
                bits.set(self.segment_of(*hash), *hash);
            }

            if !has_more {
                return Ok(scanned);
            }
        }
    }

    /// Creates the new table of each segment, and carries over the recently announced keys. From then on,
    /// announcements add their keys to the new table as well.
    ///
    /// Returns the current head of each segment, and the number of carried keys.
    async fn open_tables(
        &self,
        bits: &mut SegmentBits,
        lock: &mut Lock<'_>,
    ) -> Result<(Vec<Arc<CachedHead>>, u64)> {
        // `pending` has the segments that are not open yet, and `opened` the new head of each that is.
        let mut pending: Vec<u16> = (0..self.settings.segments).collect();
        let mut opened = vec![None; pending.len()];

        let mut carried = Vec::new();
        for _ in 0..MAX_ATTEMPTS {
            let heads = self.heads.load_full();
            let head_of = |segment: u16| heads[usize::from(segment)].as_deref();
            let add_arguments = |index: usize, command: &mut Cmd| {
                let segment = pending[index];
                self.append_open_arguments(segment, head_of(segment), bits.table, command);
            };

            let results = lock
                .run_script(Script::Open, pending.len(), add_arguments)
                .await?;
            let mut retry = Vec::new();
            for (&segment, result) in pending.iter().zip(results) {
                match result? {
                    // The table is open. The reply has the *windows*: strings of recently announced hashes.
                    Value::Array(windows) => {
                        let new_head = self.head_while_building(head_of(segment), bits.table);
                        opened[usize::from(segment)] = Some(self.cache_new_head(segment, new_head));

                        let hashes = self.decode_windows(windows)?;
                        carried.extend(hashes.into_iter().map(|hash| (segment, hash)));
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
                // A key may have been announced several times, and is counted once.
                carried.sort_unstable();
                carried.dedup();
                for (segment, hash) in &carried {
                    bits.set(*segment, *hash);
                }
                return Ok((opened.into_iter().flatten().collect(), carried.len() as u64));
            }
        }

        Err(self.conflict(
            "cannot start the rebuild: the filter's metadata keeps changing while it is read".to_owned(),
        ))
    }

    /// Appends the keys and arguments of `open.lua`.
    fn append_open_arguments(
        &self,
        segment: u16,
        cached: Option<&CachedHead>,
        table: Table,
        command: &mut Cmd,
    ) {
        let keys = &self.segment_keys[usize::from(segment)];
        // An earlier rebuild may have left an unfinished table.
        let unfinished_table = cached.and_then(|cached| cached.building.as_ref());
        let expected_head: &[u8] = match cached {
            Some(cached) => &cached.bytes,
            None => &[],
        };
        let new_head = self.head_while_building(cached, table);

        command
            .arg(&keys.head)
            .arg(keys.name_or_placeholder(unfinished_table))
            .arg(keys.building(&table));
        command
            .arg(&keys.recent[0])
            .arg(&keys.recent[1])
            .arg(&keys.filled);
        command
            .arg(expected_head)
            .arg(new_head.encode())
            .arg(table.bytes());
    }

    /// Returns the hashes in the `windows` of a segment. Each has 8 bytes, after a header of the same size.
    fn decode_windows(&self, windows: Vec<Value>) -> Result<Vec<u64>> {
        let mut hashes = Vec::new();
        for window in windows {
            let Value::BulkString(bytes) = window else {
                return Err(self.unexpected_reply(OP));
            };

            let (words, _) = bytes.as_chunks::<8>();
            hashes.extend(words.iter().skip(1).map(|word| u64::from_be_bytes(*word)));
        }

        Ok(hashes)
    }

    /// Merges `pieces` into the new tables of their segments.
    async fn send_pieces(
        &self,
        bits: &SegmentBits,
        heads: &[Arc<CachedHead>],
        pieces: &[Piece],
        lock: &mut Lock<'_>,
    ) -> Result<()> {
        let add_arguments = |index: usize, command: &mut Cmd| {
            let piece = &pieces[index];
            let segment = usize::from(piece.segment);
            let keys = &self.segment_keys[segment];

            let words = &bits.words[piece.words.clone()];
            let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
            let word_offset = piece.words.start - segment * bits.words_per_segment();
            let byte_offset = word_offset * 8;
            let piece_number = word_offset / PIECE_WORDS;

            command.arg(&keys.head).arg(keys.building(&bits.table));
            command.arg(&keys.scratch).arg(&keys.filled);
            command.arg(&heads[segment].bytes[..]).arg(bits.table.bytes());
            command.arg(byte_offset).arg(bytes).arg(piece_number);
        };

        let results = lock.run_script(Script::Fill, pieces.len(), add_arguments).await?;
        results
            .into_iter()
            .try_for_each(|result| self.check_reply(&result?))
    }

    /// Puts the new table of each segment into use.
    async fn swap_tables(
        &self,
        bits: &SegmentBits,
        heads: &[Arc<CachedHead>],
        origins: &[Origin],
        lock: &mut Lock<'_>,
    ) -> Result<()> {
        let table = bits.table;
        let swapped_head = |segment: usize| Head {
            serving: Some(table),
            building: None,
            ..heads[segment].head
        };

        let add_arguments = |segment: usize, command: &mut Cmd| {
            let keys = &self.segment_keys[segment];
            let cached = &heads[segment];
            let old_table = keys.name_or_placeholder(cached.serving.as_ref());

            command
                .arg(&keys.head)
                .arg(old_table)
                .arg(keys.building(&table))
                .arg(keys.serving(&table));

            command.arg(&keys.filled).arg(&keys.origin);
            command
                .arg(&cached.bytes[..])
                .arg(swapped_head(segment).encode())
                .arg(table.bytes());
            // The script compares this with the number of pieces that have arrived.
            command.arg(bits.pieces(segment as u16).count());
            command.arg(origins[segment].encode_for(&table));
        };

        let results = lock.run_script(Script::Swap, heads.len(), add_arguments).await?;
        // Cache the head of every segment that was swapped, even if another segment failed.
        let mut outcome = Ok(());
        for (segment, result) in (0..).zip(results) {
            match result.and_then(|value| self.check_reply(&value)) {
                Ok(()) => {
                    self.cache_new_head(segment, swapped_head(usize::from(segment)));
                }
                Err(error) => outcome = Err(error),
            }
        }

        outcome
    }

    /// Returns the head of a segment while `table` is being built.
    fn head_while_building(&self, cached: Option<&CachedHead>, table: Table) -> Head {
        let head = cached.map_or(self.empty_head.head, |cached| cached.head);
        Head {
            building: Some(table),
            ..head
        }
    }

    /// Caches a head that this rebuild has written.
    fn cache_new_head(&self, segment: u16, head: Head) -> Arc<CachedHead> {
        let cached = Arc::new(CachedHead::new(head, &self.segment_keys[usize::from(segment)]));
        self.cache_head(segment, Some(&cached));
        cached
    }

    /// Turns a reply of `fill.lua` or `swap.lua` into a result.
    fn check_reply(&self, reply: &Value) -> Result<()> {
        match reply {
            Value::Int(DONE) => Ok(()),
            Value::Int(HEAD_CHANGED) => Err(self.taken_over()),
            Value::Int(_) => Err(self.data_lost()),
            _ => Err(self.unexpected_reply(OP)),
        }
    }

    fn data_lost(&self) -> Error {
        let message = "the rebuild failed, because a server may have lost some of the new filter; retry it";
        Error::new(ErrorKind::Unavailable, self.redis.backend(), OP, message).with_retry(Retry::Safe)
    }

    fn taken_over(&self) -> Error {
        self.conflict(
            "the rebuild was aborted: another rebuild took over, or a server has lost this rebuild's data"
                .to_owned(),
        )
    }

    fn conflict(&self, message: String) -> Error {
        Error::new(ErrorKind::Conflict, self.redis.backend(), OP, message)
    }
}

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

/// A range of `SegmentBits::words` within one segment, which one call of a script sends.
struct Piece {
    segment: u16,
    words: Range<usize>,
}

impl SegmentBits {
    fn new(table: Table, segments: u16) -> Result<Self> {
        Ok(Self {
            words: format::zeros(table.blocks * rule::WORDS as u64 * u64::from(segments))?,
            table,
        })
    }

    fn words_per_segment(&self) -> usize {
        self.table.blocks as usize * rule::WORDS
    }

    fn set(&mut self, segment: u16, hash: u64) {
        let block = self.table.block(hash);
        let first = usize::from(segment) * self.words_per_segment() + block.index as usize * rule::WORDS;
        for (word, bits) in self.words[first..first + rule::WORDS].iter_mut().zip(block.bits) {
            *word |= bits;
        }
    }

    /// Returns the pieces of a segment that have any bits set.
    fn pieces(&self, segment: u16) -> impl Iterator<Item = Piece> {
        let segment_start = usize::from(segment) * self.words_per_segment();
        let segment_end = segment_start + self.words_per_segment();

        (segment_start..segment_end)
            .step_by(PIECE_WORDS)
            .map(move |start| Piece {
                segment,
                words: start..segment_end.min(start + PIECE_WORDS),
            })
            .filter(|piece| !self.is_blank(piece))
    }

    fn is_blank(&self, piece: &Piece) -> bool {
        self.words[piece.words.clone()].iter().all(|word| *word == 0)
    }
}

impl<'a> Lock<'a> {
    fn new(filter: &'a HostedBloom) -> Self {
        let holder = (u128::from(filter.id) << 64 | u128::from(filter.random_token())).to_be_bytes();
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

        // The whole filter has one lock, which is stored with the first segment.
        let arguments = |_, command: &mut Cmd| {
            command
                .arg(filter.segment_keys[0].lock())
                .arg(&holder[..])
                .arg(filter.lease_ms);
        };

        let mut results = filter
            .scripts
            .run(&filter.redis, Script::Lock, 1, arguments)
            .await?;
        match results.pop() {
            Some(Ok(Value::Int(LOCK_ACQUIRED))) => {}
            Some(Ok(Value::Int(remaining_ms))) => {
                return Err(filter.conflict(format!(
                    "cannot start a rebuild: another rebuild is running or has crashed; its lease expires in {remaining_ms} ms"
                )));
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
    async fn renew_if_due(&mut self) -> Result<()> {
        if Instant::now() < self.renew_at {
            return Ok(());
        }

        match self.acquire().await {
            // Another rebuild holds the lock now.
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
                Err(_) => self.renew_if_due().await?,
            }
        }
    }

    /// Runs `script` like [`Scripts::run`](super::script::Scripts::run). While a slot moves, a cluster
    /// refuses scripts that name a missing key; they are repeated until the slot has moved.
    async fn run_script(
        &mut self,
        script: Script,
        count: usize,
        add_arguments: impl Fn(usize, &mut Cmd) + Send + Sync,
    ) -> Result<Vec<Result<Value>>> {
        let filter = self.filter;
        let deadline = Instant::now() + SLOT_MOVE_TIMEOUT;
        let calls = filter.scripts.run(&filter.redis, script, count, &add_arguments);
        let mut results = self.renew_during(calls).await??;

        loop {
            let is_refused = |index: &usize| matches!(&results[*index], Err(error) if is_slot_moving(error));

            let refused_calls: Vec<_> = (0..count).filter(is_refused).collect();
            if refused_calls.is_empty() || Instant::now() >= deadline {
                return Ok(results);
            }

            self.renew_during(sleep(SLOT_MOVE_PAUSE)).await?;
            let add_arguments =
                |retry_index: usize, command: &mut Cmd| add_arguments(refused_calls[retry_index], command);
            let calls = filter
                .scripts
                .run(&filter.redis, script, refused_calls.len(), add_arguments);
            let retry_results = self.renew_during(calls).await??;

            for (index, result) in refused_calls.iter().zip(retry_results) {
                results[*index] = result;
            }
        }
    }

    /// Returns the commands that delete the unfinished table and release the lock.
    fn cleanup_commands(&self) -> Batch {
        let filter = self.filter;
        let mut batch = Batch::with_capacity(1 + filter.segment_keys.len());

        if let Some(table) = self.building {
            let heads = filter.heads.load();
            for (keys, cached) in filter.segment_keys.iter().zip(heads.iter()) {
                // The script acts only if the server has exactly this head. It has another one if the segment
                // was not opened, was already swapped, or was taken over by another rebuild.
                let expected_head = filter.head_while_building(cached.as_deref(), table);
                let new_head = Head {
                    building: None,
                    ..expected_head
                };

                batch.push(&eval_command(Script::Abandon, |command| {
                    command
                        .arg(&keys.head)
                        .arg(keys.building(&table))
                        .arg(&keys.filled);
                    command.arg(expected_head.encode()).arg(new_head.encode());
                }));
            }
        }

        batch.push(&eval_command(Script::Unlock, |command| {
            command.arg(filter.segment_keys[0].lock()).arg(&self.holder[..]);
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

        // `drop` cannot wait, so a task sends the commands. If they never arrive, the lock expires with its
        // lease.
        let batch = self.cleanup_commands();
        runtime.spawn(async move { connection.send(OP, &batch).await });
    }
}
