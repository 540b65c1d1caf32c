//! A filter on Redis or Valkey that all processes share. Requires the `redis` feature.
//!
//! The filter is a blocked Bloom filter, divided into segments. On a cluster, each segment is stored in one hash
//! slot. Checking a key takes one `GETRANGE` of 64 bytes. A script in the same round trip confirms that the server
//! has lost no keys: once a second for each segment, and on each new connection. That needs the permission `+info`.
//! Adding keys takes one script for each segment, from `src/redis/lua`.
//!
//! The bits of a segment are one string on the server, its *table*. The *head* of a segment is a small record
//! that names the table in use, and the one that a rebuild is filling. A writer *announces* (adds) a key
//! before it writes the row. A *rebuild* fills new tables from a scan of the database. A check answers
//! `Absent` if there is certainly no such row, and otherwise `Maybe`.
//!
//! | | |
//! |---|---|
//! | keys of a segment | `{prefix:0}:head` names its tables. `{prefix:0}:e1:…` holds the bits in use, and `{prefix:0}:origin` says where they were built. `{prefix:0}:b2:…` holds the bits that a rebuild creates, and `{prefix:0}:filled` records which pieces of them were sent. `{prefix:0}:recent:0` and `:1` hold the recently announced keys |
//! | rebuild | While it runs, announcements set their bits in both the old and the new table. The swap is atomic for each segment, so a segment always answers from a complete table |
//! | notification of other processes | A process detects a rebuild when it reads a table that no longer exists, or when it announces keys: an announcement with an outdated head changes nothing. Table names are never reused |
//! | failed or dropped rebuild | The old tables remain in use. If a server fails during the swap, some segments already use their new tables, which are complete as well |
//! | concurrent rebuilds | The second one fails with [`Conflict`](ErrorKind::Conflict). If a rebuild crashes, the next one can start after [`HostedBuilder::lease`] |
//! | missing or truncated data | The affected keys are `Maybe` until the next rebuild. Only the start of a rebuild creates tables |
//! | announcement | It is remembered for [`HostedBuilder::in_doubt`], by the clock of the server, so that rebuilds carry it over. Within that time, the write must be finished or announced again |
//!
//! # Data loss on servers
//!
//! A server that restarts empty, or has lost or evicted keys, answers `Maybe`. A server that comes back with
//! outdated data lacks the keys that were announced since. So a segment also answers `Maybe` until the next rebuild
//! once its server has another replication id: after a restart, a failover or the move of its slot, and when the
//! server begins or ceases to have replicas (which includes `redis-cli --rdb`). This holds with every [`Ack`], and
//! also for a filter that was built without the permission `+info`, or by 0.1.12 or earlier.
//! [`State::expected_rate`] counts such segments with a rate of 1. If the connection stays open, as it can behind a
//! proxy, a handle takes up to a second to notice.
//!
//! After a crash, let running writes finish before you rebuild, because the server may have forgotten their keys.
//! An [`Ack`] keeps those keys, so that the rebuild carries them over:
//!
//! - With [`Ack::Replicas`], they survive the promotion of a replica that has acknowledged them. A primary that is
//!   cut off from its replicas also accepts no keys that its successor would lack.
//! - With [`Ack::Fsync`], they survive a restart from the append-only file.
//!
//! An announcement that is not acknowledged returns an error, and its row must not be written. Rebuilds need
//! no acknowledgement, because a server that loses part of one does not use the incomplete tables.
//!
//! Set the eviction policy to `noeviction`. Other policies, such as `allkeys-lru` and `volatile-lru`, may
//! evict the records of writes in doubt, which are the only keys that expire. A later rebuild may then report
//! the rows of those writes as absent. Policies such as `allkeys-lru` may also evict a table, whose keys are
//! then `Maybe`. If they evict only a head, processes that have already read that head can report new rows as
//! absent for up to a second, or for longer if the head that replaces it is evicted too.
//!
//! # Source code
//!
//! `src/blocked/rule.rs` chooses the bits of a key within its block, and `src/redis/lua/announce.lua` sets
//! them. The types for connections are in `filters::backends`.

use std::{
    fmt,
    hash::{BuildHasher, RandomState},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use ::redis::{Cmd, Value};
use arc_swap::ArcSwap;
use backends::{
    __private::redis::{Batch, KeyedCommand, Routing},
    Error, ErrorKind, Redis, Result,
};
use tokio::time::Instant;

use self::{
    head::{BLOCK_BYTES, CachedHead, FilterSettings, Head, NamedTable, SegmentKeys},
    script::Scripts,
    stats::{Counters, increment},
};
use crate::{
    Announced, Answer, Membership, Plan, Rebuilt, Scan, State, backend::Capability, blocked::rule,
    probes::reduce,
};

mod announce;
mod builder;
mod head;
mod origin;
mod rebuild;
mod script;
mod state;
mod stats;

pub use backends::Ack;
pub use builder::HostedBuilder;
pub use stats::HostedStats;

/// A blocked Bloom filter that all processes share, stored on Redis 7.2 or later, or on Valkey. It works with a
/// single server or a cluster. See the [module documentation](self) for how it behaves during failures.
///
/// While a cluster slot is migrating, commands that create keys must wait. A rebuild waits up to a minute, and the
/// first announcement after a quiet period (three times [`in_doubt`](HostedBuilder::in_doubt)) waits up to the
/// request timeout. Both are safe to retry, and the old filter stays in use.
///
/// ```no_run
/// # async fn f() -> backends::Result<()> {
/// use filters::{Answer, KeyHasher as _, Membership as _, Plan, Xxh3, redis::HostedBloom};
///
/// let config = backends::Config::parse("redis://127.0.0.1:6379")?;
/// let filter = HostedBloom::new(backends::Redis::connect(&config).await?, "users")?;
/// let ann = Xxh3::default().hash(b"ann");
/// assert_eq!(filter.check(&[ann]).await?, [Answer::Maybe], "nothing is known yet");
/// let mut empty_table = filters::scan(async || Ok(Vec::new()));
/// filter.rebuild(Plan::for_rate(1_000_000, 0.01)?, &mut empty_table).await?;
/// assert_eq!(filter.check(&[ann]).await?, [Answer::Absent]);
/// filter.announce(&[ann]).await?.settle();
/// assert_eq!(filter.check(&[ann]).await?, [Answer::Maybe]);
/// # Ok(())
/// # }
/// ```
pub struct HostedBloom {
    redis: Redis,
    settings: FilterSettings,
    /// Whether the user has set the hasher in `settings`. If not, it says nothing about the stored keys.
    is_hasher_configured: bool,
    /// The Redis keys of each segment.
    segment_keys: Box<[SegmentKeys]>,
    /// The head of a segment without a filter.
    empty_head: CachedHead,
    /// The last head that was read for each segment, or `None` if none is known. Every operation detects
    /// outdated heads.
    heads: ArcSwap<Vec<Option<Arc<CachedHead>>>>,
    scripts: Scripts,
    /// The maximum size in bytes of a *window*: a string with the hashes that were announced to a segment in
    /// one period of time.
    window_bytes: u64,
    /// How long the lock for rebuilds lasts unless it is renewed.
    lease_ms: u32,
    ack: Ack,
    ack_timeout: Duration,
    /// Identifies this handle in the lock for rebuilds.
    id: u64,
    is_rebuilding: AtomicBool,
    counters: Counters,
}

/// The maximum number of attempts of a check. Another attempt follows when a table was gone, when a head
/// had to be read first, or when the replies may have come from a server that was not confirmed.
const MAX_ATTEMPTS: usize = 4;

/// What a command of a check reads.
enum Request {
    /// The block of the hash at `index`, which must have all `bits` set.
    Block {
        index: usize,
        segment: u16,
        bits: [u64; rule::WORDS],
        head: Arc<CachedHead>,
    },
    /// The head of a segment whose table is not known.
    Head { segment: u16 },
}

/// The commands for one attempt of a check.
struct CheckBatch {
    commands: Batch,
    /// The meaning of each command.
    requests: Vec<Request>,
    /// The hashes that cannot be checked before the head of their segment is read.
    unchecked: Vec<UncheckedHash>,
}

/// A hash of a check whose segment has no known table.
struct UncheckedHash {
    index: usize,
    segment: u16,
}

impl HostedBloom {
    /// Creates the filter called `prefix` on `redis`, with the default settings of [`builder`](Self::builder).
    /// Handles with the same prefix share one filter, so give the filter of each table its own.
    ///
    /// # Errors
    ///
    /// [`Config`](ErrorKind::Config) if `prefix` contains braces.
    pub fn new(redis: Redis, prefix: impl Into<String>) -> Result<Self> {
        Self::builder().prefix(prefix).build(redis)
    }

    /// Returns a builder, which needs a [`prefix`](HostedBuilder::prefix). By default, there are 64 segments, and
    /// hashes come from [`Xxh3`](crate::Xxh3) without a seed.
    #[must_use]
    pub fn builder() -> HostedBuilder {
        HostedBuilder::new()
    }

    /// Returns a snapshot of this handle's counters, which start at zero when it is built.
    #[must_use]
    pub fn stats(&self) -> HostedStats {
        self.counters.read()
    }

    /// Checks that the servers respond.
    ///
    /// # Errors
    ///
    /// [`Unavailable`](ErrorKind::Unavailable), [`Timeout`](ErrorKind::Timeout) or
    /// [`Closed`](ErrorKind::Closed).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn health(&self) -> Result<()> {
        self.redis.health().await
    }

    /// Deletes the filter from the servers. Afterwards, every check in every process returns `Maybe`. This also
    /// deletes the record of keys that were recently added with [`announce`](crate::Membership::announce), so a
    /// later rebuild contains those keys only if its scan finds them.
    ///
    /// # Errors
    ///
    /// Fails if a server cannot be reached, or returns an error. Some segments may already have been deleted.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, it may have deleted some segments. Call it again.
    pub async fn remove(&self) -> Result<()> {
        // Only the heads have the names of the tables, and the cached ones may be outdated.
        self.refresh_heads("remove").await?;
        let heads = self.heads.load_full();
        let mut batch = Batch::with_capacity(self.segment_keys.len());

        let mut command = Cmd::new();
        for (segment, keys) in self.segment_keys.iter().enumerate() {
            command.clear();

            command
                .arg("UNLINK")
                .arg(&keys.head)
                .arg(&keys.recent)
                .arg(&keys.scratch)
                .arg(&keys.filled)
                .arg(&keys.origin);

            // The lock for rebuilds is one key for the whole filter, which lies in segment 0.
            if segment == 0 {
                command.arg(keys.lock());
            }

            if let Some(head) = &heads[segment] {
                for table in head.tables() {
                    command.arg(&table.name);
                }
            }

            batch.push(&command);
        }

        let replies = self.redis.connection()?.send("remove", &batch).await;
        // The cached heads are forgotten even after an error, because some segments may be deleted.
        self.heads.store(Arc::new(vec![None; self.segment_keys.len()]));
        replies.into_iter().try_for_each(|reply| reply.map(drop))
    }
}

impl Membership for HostedBloom {
    fn capability(&self) -> Capability {
        Capability::new(self.redis.backend()).shared(true).durable(true)
    }

    /// Always returns `None`, because every answer needs a round trip. Use `check` instead.
    fn try_check(&self, _: u64) -> Option<Answer> {
        None
    }

    /// Compares `hasher` with [`HostedBuilder::hasher`]. If you have not set that, every hasher is accepted.
    fn check_hasher(&self, hasher: u64) -> Result<()> {
        if !self.is_hasher_configured || hasher == self.settings.hasher {
            return Ok(());
        }

        let message = "HostedBuilder::hasher names another hasher or seed, so the filter would report existing rows \
                       as absent";
        Err(Error::new(
            ErrorKind::Config,
            self.redis.backend(),
            "build",
            message,
        ))
    }

    async fn check(&self, hashes: &[u64]) -> Result<Vec<Answer>> {
        let mut answers = vec![Answer::Maybe; hashes.len()];
        let mut pending: Vec<_> = (0..hashes.len()).collect();
        increment(&self.counters.checked, hashes.len());

        for _ in 0..MAX_ATTEMPTS {
            pending = self.check_once(hashes, &pending, &mut answers).await?;
            if pending.is_empty() {
                return Ok(answers);
            }
        }

        // All attempts are used up, as when rebuilds replace the tables as fast as they are read. The
        // remaining answers stay `Maybe`.
        increment(&self.counters.unknown, pending.len());
        Ok(answers)
    }

    async fn announce(&self, hashes: &[u64]) -> Result<Announced> {
        // A closed handle fails even without hashes.
        self.redis.connection()?;
        self.add_hashes(hashes).await?;
        // The servers remember every announced key for `in_doubt`, whether or not its write is settled.
        Ok(Announced::fire_and_forget())
    }

    async fn state(&self) -> Result<State> {
        self.read_state().await
    }

    /// Rebuilds the filter from `scan`. While it runs, this needs memory for the whole table in this process, and
    /// twice as much on the servers.
    ///
    /// # Cancel safety
    ///
    /// Same as [`Membership::rebuild`]. If you drop the future, its unfinished tables are deleted in the
    /// background. If the runtime has shut down, the next rebuild deletes them.
    async fn rebuild(&self, plan: Plan, scan: &mut dyn Scan) -> Result<Rebuilt> {
        self.run_rebuild(plan, scan).await
    }

    async fn close(&self) -> Result<()> {
        self.redis.close().await;
        Ok(())
    }
}

impl HostedBloom {
    /// Returns the segment of a key. The high bits of the hash already select the block, so the hash is mixed
    /// first. Otherwise the keys of a segment would use only a few of its blocks.
    fn segment_of(&self, hash: u64) -> u16 {
        // The finalizer of MurmurHash3.
        let mixed = (hash ^ hash >> 33).wrapping_mul(0xFF51_AFD7_ED55_8CCD);
        let mixed = (mixed ^ mixed >> 33).wrapping_mul(0xC4CE_B9FE_1A85_EC53);
        let mixed = mixed ^ mixed >> 33;

        // Scale it to the number of segments.
        reduce(mixed, self.settings.segments.into()) as u16
    }

    /// Decodes the head of a segment as read from a server, and caches it. Empty bytes mean that there is
    /// none.
    fn update_head(&self, segment: u16, bytes: &[u8]) -> Result<()> {
        increment(&self.counters.heads, 1);

        let cached = if bytes.is_empty() {
            None
        } else {
            let head = Head::decode(bytes, self.settings, self.redis.backend())?;
            Some(Arc::new(CachedHead::new(
                head,
                &self.segment_keys[usize::from(segment)],
            )))
        };

        self.cache_head(segment, cached.as_ref());
        Ok(())
    }

    /// Like `update_head`, but only counts a corrupt head. The keys of its segment are then `Maybe`.
    fn update_head_unless_corrupt(&self, segment: u16, bytes: &[u8]) -> Result<()> {
        match self.update_head(segment, bytes) {
            Err(error) if error.kind() == ErrorKind::Corrupt => {
                increment(&self.counters.undecodable, 1);
                Ok(())
            }
            result => result,
        }
    }

    /// Replaces the cached head of a segment.
    fn cache_head(&self, segment: u16, cached: Option<&Arc<CachedHead>>) {
        let index = usize::from(segment);
        self.heads.rcu(|heads| {
            let is_same = match (&heads[index], cached) {
                (None, None) => true,
                // Keep the old value, which may record that its table is lost.
                (Some(old), Some(new)) => old.bytes == new.bytes,
                _ => false,
            };

            if is_same {
                return Arc::clone(heads);
            }

            let mut heads = Vec::clone(heads);
            heads[index] = cached.cloned();
            Arc::new(heads)
        });
    }

    /// Checks those of `hashes` at the indices `pending`. Returns the indices that must be checked again.
    async fn check_once(
        &self,
        hashes: &[u64],
        pending: &[usize],
        answers: &mut [Answer],
    ) -> Result<Vec<usize>> {
        let connection = self.redis.connection()?;
        let batch = self.check_commands(hashes, pending);

        let (routing, now) = (Routing::of(&connection), Instant::now());
        let unconfirmed = Self::unconfirmed_heads(&batch, routing, now);
        let (replies, confirmation) = tokio::join!(
            connection.send("check", &batch.commands),
            self.confirm_heads(&unconfirmed, routing, now),
        );
        let is_same_routing = Routing::of(&connection) == routing;

        let mut retry = Vec::new();
        let mut absent_count = 0;
        let mut lacks_confirmation = false;
        for (request, reply) in batch.requests.into_iter().zip(replies) {
            match (request, reply?.into_value()) {
                (
                    Request::Block {
                        index, bits, head, ..
                    },
                    Value::BulkString(bytes),
                ) => {
                    match has_bits(&bytes, &bits) {
                        Some(true) => {}
                        Some(false) if is_same_routing && head.confirmations.hold(routing, now) => {
                            answers[index] = Answer::Absent;
                            absent_count += 1;
                        }
                        Some(false) => {
                            lacks_confirmation = true;
                            retry.push(index);
                        }
                        None => {
                            // The table is gone. The next attempt reads the head again.
                            head.is_lost.store(true, Relaxed);
                            increment(&self.counters.missing, 1);
                            retry.push(index);
                        }
                    }
                }
                (Request::Head { segment }, Value::BulkString(bytes)) => {
                    self.update_head_unless_corrupt(segment, &bytes)?;
                }
                (Request::Head { segment }, Value::Nil) => self.cache_head(segment, None),
                _ => return Err(self.unexpected_reply("check")),
            }
        }

        increment(&self.counters.absent, absent_count);
        if lacks_confirmation {
            confirmation?;
        }

        // The heads were just read. A hash whose segment now has a table is checked in the next attempt. The
        // others stay `Maybe`.
        let heads = self.heads.load();
        for UncheckedHash { index, segment } in batch.unchecked {
            let head = heads[usize::from(segment)].as_ref();
            if head.is_some_and(|head| head.usable_table().is_some()) {
                retry.push(index);
            } else {
                increment(&self.counters.unknown, 1);
            }
        }

        Ok(retry)
    }

    /// Returns the segments and heads of those tables in `batch` that need a confirmation to rule out keys.
    fn unconfirmed_heads(batch: &CheckBatch, routing: Routing, now: Instant) -> Vec<(u16, Arc<CachedHead>)> {
        let mut heads = Vec::new();
        for request in &batch.requests {
            if let Request::Block { segment, head, .. } = request
                && !head.confirmations.hold(routing, now)
            {
                heads.push((*segment, Arc::clone(head)));
            }
        }

        // One attempt reads all blocks of a segment from the same table.
        heads.sort_unstable_by_key(|(segment, _)| *segment);
        heads.dedup_by_key(|(segment, _)| *segment);
        heads
    }

    /// Creates a command for the block of each pending hash, or for the head of its segment if no table is
    /// known.
    fn check_commands(&self, hashes: &[u64], pending: &[usize]) -> CheckBatch {
        let heads = self.heads.load_full();
        let mut commands = Batch::with_capacity(pending.len());
        let mut requests = Vec::with_capacity(pending.len());
        let mut unchecked = Vec::new();

        let mut command = Cmd::new();
        for &index in pending {
            let segment = self.segment_of(hashes[index]);
            let Some(head) = &heads[usize::from(segment)] else {
                unchecked.push(UncheckedHash { index, segment });
                continue;
            };
            let Some(NamedTable { table, name }) = head.usable_table() else {
                unchecked.push(UncheckedHash { index, segment });
                continue;
            };

            let block = table.block(hashes[index]);
            let offset = block.index * BLOCK_BYTES;
            command.clear();
            command
                .arg("GETRANGE")
                .arg(name)
                .arg(offset)
                .arg(offset + BLOCK_BYTES - 1);

            commands.push(&command);
            requests.push(Request::Block {
                index,
                segment,
                bits: block.bits,
                head: Arc::clone(head),
            });
        }

        // Read the head of each segment with unchecked hashes, once.
        let mut segments: Vec<u16> = unchecked.iter().map(|hash| hash.segment).collect();
        segments.sort_unstable();
        segments.dedup();

        let get = KeyedCommand::new(["GET"]);
        for segment in segments {
            commands.push_keyed(&get, self.segment_keys[usize::from(segment)].head.as_bytes());
            requests.push(Request::Head { segment });
        }

        CheckBatch {
            commands,
            requests,
            unchecked,
        }
    }

    #[cold]
    fn unexpected_reply(&self, op: &'static str) -> Error {
        Error::unexpected_reply(self.redis.backend(), op)
    }

    /// Returns a random token that is unique in practice.
    fn random_token(&self) -> u64 {
        RandomState::new().hash_one(self.id)
    }
}

/// Returns whether the bits of `masks` are set in the words of `block`, or `None` if the block is incomplete.
fn has_bits(block: &[u8], masks: &[u64; rule::WORDS]) -> Option<bool> {
    if block.len() as u64 != BLOCK_BYTES {
        return None;
    }

    let (words, _) = block.as_chunks::<8>();
    for (word, mask) in words.iter().zip(masks) {
        if u64::from_le_bytes(*word) & mask != *mask {
            return Some(false);
        }
    }

    Some(true)
}

impl fmt::Debug for HostedBloom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HostedBloom")
            .field("redis", &self.redis)
            .field("head", &self.segment_keys[0].head)
            .finish_non_exhaustive()
    }
}
