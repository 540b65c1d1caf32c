//! Rebuilds a filter while it is in use.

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
use crate::{Plan, Rebuilt, Scan, blocked::rule, bytes};

/// The number of words in a piece. Each piece occupies a server for about 20 us.
const PIECE: usize = 8_192;
/// The number of pieces that are sent together.
const TOGETHER: usize = 64;
/// How often a segment's head may change while a rebuild starts.
const ROUNDS: usize = 8;

/// How long a slot of a cluster may take to move, and the pause between attempts.
const MOVE: (Duration, Duration) = (Duration::from_secs(60), Duration::from_millis(50));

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
    of: &'a HostedBloom,
    /// Identifies the handle and the rebuild.
    holder: [u8; 16],
    /// The table being built.
    building: Option<Table>,
    renew_at: Instant,
    is_over: bool,
}

/// The bits of all segments, as they will be sent.
struct SegmentBits {
    words: Box<[u64]>,
    table: Table,
}

impl SegmentBits {
    fn new(table: Table, segments: u16) -> Result<Self> {
        Ok(Self {
            words: bytes::zeros(table.blocks * rule::WORDS as u64 * u64::from(segments))?,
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

    /// Returns the pieces of a segment that have any bits set.
    fn pieces(&self, segment: u16) -> impl Iterator<Item = Range<usize>> {
        let len = self.words_of_segment();
        let first = usize::from(segment) * len;
        (first..first + len)
            .step_by(PIECE)
            .map(move |start| start..(first + len).min(start + PIECE))
            .filter(|piece| self.words[piece.clone()].iter().any(|word| *word != 0))
    }
}

impl<'a> Lock<'a> {
    fn new(of: &'a HostedBloom) -> Self {
        let holder = (u128::from(of.id) << 64 | u128::from(of.token())).to_be_bytes();
        Self {
            of,
            holder,
            building: None,
            renew_at: Instant::now(),
            is_over: false,
        }
    }

    /// Acquires or renews the lock.
    async fn hold(&mut self) -> Result<()> {
        let of = self.of;
        let holder = self.holder;

        let arguments = |_, command: &mut Cmd| {
            command.arg(of.names[0].lock()).arg(&holder[..]).arg(of.lease_ms);
        };

        match of.scripts.run(&of.redis, Script::Lock, 1, arguments).await?.pop() {
            Some(Ok(Value::Int(0))) => {}
            Some(Ok(Value::Int(for_ms))) => {
                return Err(of.lost_to_another(format!("another rebuild runs, or died within {for_ms} ms")));
            }
            Some(Err(error)) => return Err(error),
            _ => return Err(of.unlike(OP)),
        }

        self.renew_at = Instant::now() + Duration::from_millis(of.lease_ms.into()) / 3;
        Ok(())
    }

    /// Renews the lock when it is due. If a server does not answer, the rebuild continues: another rebuild
    /// that takes over changes the heads, which this one detects.
    async fn renew(&mut self) -> Result<()> {
        if Instant::now() < self.renew_at {
            return Ok(());
        }

        match self.hold().await {
            Err(error) if error.kind() == ErrorKind::Conflict => Err(error),
            Err(_) => {
                self.renew_at = Instant::now() + Duration::from_millis(self.of.lease_ms.into()) / 10;
                Ok(())
            }
            Ok(()) => Ok(()),
        }
    }

    /// Waits for `work`, and renews the lock in the meantime.
    async fn during<T>(&mut self, work: impl Future<Output = T>) -> Result<T> {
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
        fill: impl Fn(usize, &mut Cmd) + Send + Sync,
    ) -> Result<Vec<Result<Value>>> {
        let of = self.of;
        let until = Instant::now() + MOVE.0;
        let mut results = self
            .during(of.scripts.run(&of.redis, script, count, &fill))
            .await??;

        loop {
            let is_refused =
                |number: &usize| matches!(&results[*number], Err(error) if is_slot_moving(error));

            let refused: Vec<_> = (0..count).filter(is_refused).collect();
            if refused.is_empty() || Instant::now() >= until {
                return Ok(results);
            }

            self.during(sleep(MOVE.1)).await?;
            let fill = |place: usize, command: &mut Cmd| fill(refused[place], command);
            let again = self
                .during(of.scripts.run(&of.redis, script, refused.len(), fill))
                .await??;

            for (number, result) in refused.iter().zip(again) {
                results[*number] = result;
            }
        }
    }

    /// Returns the commands that delete the unfinished table and release the lock.
    fn end(&self) -> Batch {
        let of = self.of;
        let mut batch = Batch::with_capacity(1 + of.names.len());

        let cached = of.cached.load();
        for (names, cached) in of.names.iter().zip(cached.iter()) {
            let Some(table) = self.building else { break };
            // The head differs if the segment was not started, was finished, or was taken over by another
            // rebuild.
            let head = of.next_head(cached.as_deref(), table);

            batch.push(&by_text(Script::Abandon, |command| {
                command
                    .arg(&names.head)
                    .arg(names.building(&table))
                    .arg(&names.filled);

                command.arg(head.encode()).arg(
                    Head {
                        building: None,
                        ..head
                    }
                    .encode(),
                );
            }));
        }

        batch.push(&by_text(Script::Unlock, |command| {
            command.arg(of.names[0].lock()).arg(&self.holder[..]);
        }));
        batch
    }

    /// Releases the lock, and waits for it. If a server does not respond, the next rebuild cleans up.
    async fn release(mut self) {
        if let Ok(connection) = self.of.redis.connection() {
            drop(connection.send(OP, &self.end()).await);
        }
        self.is_over = true;
    }
}

impl Drop for Lock<'_> {
    fn drop(&mut self) {
        if self.is_over {
            return;
        }

        let (Ok(runtime), Ok(connection)) = (Handle::try_current(), self.of.redis.connection()) else {
            return;
        };

        let batch = self.end();
        runtime.spawn(async move { connection.send(OP, &batch).await });
    }
}

impl HostedBloom {
    pub(super) async fn build(&self, plan: Plan, scan: &mut dyn Scan) -> Result<Rebuilt> {
        self.redis.connection()?;
        if self.rebuilds.swap(true, Ordering::AcqRel) {
            return Err(self.lost_to_another("another rebuild runs".to_owned()));
        }

        let only = RebuildGuard(&self.rebuilds);
        let mut lock = Lock::new(self);
        lock.hold().await?;

        let built = self.build_locked(plan, scan, &mut lock).await;
        lock.release().await;
        drop(only);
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
            let more = lock.during(scan.next(&mut batch)).await??;
            scanned += batch.len() as u64;
            batch.iter().for_each(|hash| bits.set(self.segment(*hash), *hash));

            if !more {
                break;
            }
        }

        let pieces: Vec<_> = (0..self.settings.segments)
            .flat_map(|segment| bits.pieces(segment).map(move |piece| (segment, piece)))
            .collect();

        for pieces in pieces.chunks(TOGETHER) {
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
        for _ in 0..ROUNDS {
            let all = self.cached.load_full();
            let with = |segment: u16| self.next_head(all[usize::from(segment)].as_deref(), bits.table);

            let fill = |number: usize, command: &mut Cmd| {
                let names = &self.names[usize::from(pending[number])];
                let cached = all[usize::from(pending[number])].as_deref();
                let stale = cached.and_then(|cached| cached.building.as_ref());
                command
                    .arg(&names.head)
                    .arg(stale.map_or(&names.head, |(_, name)| name));
                command
                    .arg(names.building(&bits.table))
                    .arg(&names.recent[0])
                    .arg(&names.recent[1]);
                command.arg(&names.filled);
                command.arg(cached.map_or(&[][..], |cached| &cached.bytes));
                command
                    .arg(with(pending[number]).encode())
                    .arg(bits.table.bytes());
            };

            let results = lock.run(Script::Open, pending.len(), fill).await?;
            let mut again = Vec::new();
            for (&segment, result) in pending.iter().zip(results) {
                match result? {
                    Value::Array(windows) => {
                        opened[usize::from(segment)] = Some(self.install(segment, with(segment)));

                        for window in windows {
                            let Value::BulkString(window) = window else {
                                return Err(self.unlike(OP));
                            };
                            // The first eight bytes are the mark of the window.
                            let hashes = window.as_chunks().0.iter().skip(1);
                            carried.extend(hashes.map(|hash| (segment, u64::from_be_bytes(*hash))));
                        }
                    }
                    Value::BulkString(head) => {
                        self.learn(segment, &head)?;
                        again.push(segment);
                    }
                    _ => return Err(self.unlike(OP)),
                }
            }

            pending = again;

            if pending.is_empty() {
                carried.sort_unstable();
                carried.dedup();
                carried
                    .iter()
                    .for_each(|(segment, hash)| bits.set(*segment, *hash));
                return Ok((opened.into_iter().flatten().collect(), carried.len() as u64));
            }
        }

        Err(self.lost_to_another("the heads change as fast as they are read".to_owned()))
    }

    async fn send(
        &self,
        bits: &SegmentBits,
        all: &[Arc<CachedHead>],
        pieces: &[(u16, Range<usize>)],
        lock: &mut Lock<'_>,
    ) -> Result<()> {
        let fill = |number: usize, command: &mut Cmd| {
            let (segment, piece) = &pieces[number];
            let names = &self.names[usize::from(*segment)];
            let words = &bits.words[piece.clone()];
            command.arg(&names.head).arg(names.building(&bits.table));
            command.arg(&names.scratch).arg(&names.filled);
            command
                .arg(&all[usize::from(*segment)].bytes[..])
                .arg(bits.table.bytes());

            let first = piece.start - usize::from(*segment) * bits.words_of_segment();
            command.arg(first * 8);

            command.arg(
                words
                    .iter()
                    .flat_map(|word| word.to_le_bytes())
                    .collect::<Vec<u8>>(),
            );

            command.arg(first / PIECE);
        };

        let results = lock.run(Script::Fill, pieces.len(), fill).await?;
        results
            .into_iter()
            .try_for_each(|result| self.went_well(&result?))
    }

    async fn swap(&self, bits: &SegmentBits, all: &[Arc<CachedHead>], lock: &mut Lock<'_>) -> Result<()> {
        let table = bits.table;
        let next = |segment: usize| Head {
            serving: Some(table),
            building: None,
            ..all[segment].head
        };

        let fill = |segment: usize, command: &mut Cmd| {
            let names = &self.names[segment];
            let cached = &all[segment];
            let old = cached.serving.as_ref().map_or(&names.head, |(_, name)| name);

            command
                .arg(&names.head)
                .arg(old)
                .arg(names.building(&table))
                .arg(names.serving(&table));

            command.arg(&names.filled);
            command
                .arg(&cached.bytes[..])
                .arg(next(segment).encode())
                .arg(table.bytes());
            command.arg(bits.pieces(segment as u16).count());
        };

        let results = lock.run(Script::Swap, all.len(), fill).await?;
        let mut swapped = Ok(());
        for (segment, result) in (0..).zip(results) {
            match result.and_then(|value| self.went_well(&value)) {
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

    fn install(&self, segment: u16, head: Head) -> Arc<CachedHead> {
        let cached = Arc::new(CachedHead::new(head, &self.names[usize::from(segment)]));
        self.remember(segment, Some(&cached));
        cached
    }

    fn went_well(&self, reply: &Value) -> Result<()> {
        match reply {
            Value::Int(1) => Ok(()),
            Value::Int(0) => Err(self.taken_over()),
            Value::Int(_) => {
                let message = "a server has lost what was being built";
                let error = Error::new(ErrorKind::Unavailable, self.redis.backend(), OP, message);
                Err(error.with_retry(Retry::Safe))
            }
            _ => Err(self.unlike(OP)),
        }
    }

    fn taken_over(&self) -> Error {
        self.lost_to_another("another rebuild took over, or a server has lost this one".to_owned())
    }

    fn lost_to_another(&self, message: String) -> Error {
        Error::new(ErrorKind::Conflict, self.redis.backend(), OP, message)
    }
}
