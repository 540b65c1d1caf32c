//! Opt-outs and quiet hours, which workers read for each message without a lock.
//!
//! Each recipient has two atomic words: [`Flags`] and the quiet hours. An opt-out must not return while a
//! worker has read the old flags and not yet handed its message over. So each worker has a [`Gate`] that it
//! enters for that time, and an opt-out waits until all workers that are inside have left.

use std::{
    collections::BTreeSet,
    ops::Bound,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use backends::Result;
use clock::Time;
use parking_lot::Mutex;
use tokio::task::yield_now;

use crate::{
    invalid,
    notification::{Channel, Channels, RecipientId},
    quiet::Quiet,
};

/// Rows are allocated in segments, each when the first of its recipients needs one. All segments together
/// hold 2^26 recipients.
const ROWS_PER_SEGMENT: usize = 1 << 16;
const SEGMENTS: usize = 1 << 10;

pub(crate) const MAX_RECIPIENTS: usize = SEGMENTS * ROWS_PER_SEGMENT;
pub(crate) const MAX_CATEGORIES: u8 = 20;
/// Each worker has a gate of its own.
pub(crate) const MAX_WORKERS: usize = 256;

/// The opt-outs and quiet hours of all recipients, in 16 bytes each.
pub struct Preferences {
    segments: Box<[OnceLock<Box<[Row]>>]>,
    /// The opt-out bits of the categories that recipients cannot opt out of.
    mandatory_bits: u64,
    gates: Box<[Gate]>,
    /// The indexes of the gates that no worker has.
    free_gates: Mutex<Vec<usize>>,
    /// The recipients with an address that is gone, so that listing them does not read all rows.
    unreachable: Mutex<BTreeSet<RecipientId>>,
}

/// The two words of one recipient. The number of the recipient is the index of the row.
#[derive(Debug, Default)]
struct Row {
    flags: AtomicU64,
    /// `Quiet::to_bits`; zero if no quiet hours were set.
    quiet: AtomicU64,
}

/// The flags of a recipient.
///
/// | bits | meaning |
/// |---|---|
/// | 0 to 59 | opt-outs: three bits for each category, one for each channel |
/// | 60 to 62 | the address on a channel is gone |
/// | 63 | another recipient has, or had, the same address; this bit is not stored |
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flags(u64);

const BITS_PER_CATEGORY: u8 = 3;
const SHARED_ADDRESS: u64 = 1 << 63;

impl Flags {
    #[inline]
    pub(crate) fn has_opted_out(self, category: u8, channel: Channel) -> bool {
        self.0 & opt_out_bits(category, channel.into()) != 0
    }

    #[inline]
    pub(crate) fn is_unreachable(self, channel: Channel) -> bool {
        self.0 & unreachable_bits(channel.into()) != 0
    }

    pub(crate) const fn may_share_address(self) -> bool {
        self.0 & SHARED_ADDRESS != 0
    }

    /// The flags as a store keeps them, without the bit for a shared address.
    pub(crate) const fn to_stored(self) -> u64 {
        self.0 & !SHARED_ADDRESS
    }
}

/// A counter that is odd while a worker is between reading the flags and handing the message over to its
/// provider.
#[derive(Debug, Default)]
// Each gate has a cache line of its own, since its worker writes it for each message.
#[repr(align(128))]
pub(crate) struct Gate {
    counter: AtomicU64,
}

/// A worker inside its gate. Opt-outs wait until this is dropped.
#[derive(Debug)]
pub(crate) struct GateGuard<'a>(&'a Gate);

impl Gate {
    pub(crate) fn enter(&self) -> GateGuard<'_> {
        // The worker writes its gate and then reads the flags; an opt-out writes the flags and then reads the
        // gates. All four are sequentially consistent, so at least one of the two sees the other.
        self.counter.fetch_add(1, Ordering::SeqCst);
        GateGuard(self)
    }

    /// Waits until the worker that is inside now has left.
    async fn wait_for_exit(&self) {
        let initial = self.counter.load(Ordering::SeqCst);
        let is_worker_inside = initial % 2 == 1;

        while is_worker_inside && self.counter.load(Ordering::SeqCst) == initial {
            yield_now().await;
        }
    }
}

impl Drop for GateGuard<'_> {
    fn drop(&mut self) {
        self.0.counter.fetch_add(1, Ordering::Release);
    }
}

impl Preferences {
    /// Recipients cannot opt out of the categories in `mandatory`.
    pub(crate) fn new(mandatory: impl Iterator<Item = u8>) -> Self {
        Self {
            segments: (0..SEGMENTS).map(|_| OnceLock::new()).collect(),
            mandatory_bits: mandatory.fold(0, |bits, category| bits | opt_out_bits(category, Channels::ALL)),
            gates: (0..MAX_WORKERS).map(|_| Gate::default()).collect(),
            free_gates: Mutex::new((0..MAX_WORKERS).rev().collect()),
            unreachable: Mutex::default(),
        }
    }

    /// Whether `recipient` has opted out of `category` on `channel`.
    /// [`Recipients::has_opted_out`](crate::Recipients::has_opted_out) also considers others with the same
    /// address.
    #[must_use]
    pub fn has_opted_out(&self, recipient: RecipientId, category: u8, channel: Channel) -> bool {
        self.flags(recipient).has_opted_out(category, channel)
    }

    /// Opts `recipient` out of `category` on `channels`. Once this returns, no such message leaves.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) for a category that recipients cannot opt out of, and for a
    /// recipient's number of 2^26 or more.
    ///
    /// # Cancel safety
    ///
    /// The opt-out takes effect at once, but a message that was being handed to a provider may still leave
    /// after a dropped call.
    pub async fn opt_out(&self, recipient: RecipientId, category: u8, channels: Channels) -> Result<()> {
        let bits = opt_out_bits(category, channels);
        if bits & self.mandatory_bits != 0 {
            return Err(invalid("opt out", "recipients cannot opt out of this category"));
        }
        self.set_and_wait_for_workers(recipient, bits).await
    }

    /// Opts `recipient` in to `category` on `channels` again.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) for a recipient's number of 2^26 or more.
    pub fn opt_in(&self, recipient: RecipientId, category: u8, channels: Channels) -> Result<()> {
        self.clear(recipient, opt_out_bits(category, channels))
    }

    /// Sets the quiet hours, in which only critical messages are sent.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) for a recipient's number of 2^26 or more.
    pub fn set_quiet(&self, recipient: RecipientId, quiet: Quiet) -> Result<()> {
        self.row_or_allocate(recipient)?
            .quiet
            .store(quiet.to_bits(), Ordering::Release);
        Ok(())
    }

    /// The quiet hours of `recipient`.
    #[must_use]
    pub fn quiet(&self, recipient: RecipientId) -> Quiet {
        let bits = self.row(recipient).map(|row| row.quiet.load(Ordering::Acquire));
        bits.map(Quiet::from_bits).unwrap_or_default()
    }

    /// When the quiet hours of `recipient` end, if `time` is within them.
    #[inline]
    pub(crate) fn quiet_until(&self, recipient: RecipientId, time: Time) -> Option<Time> {
        match self.row(recipient)?.quiet.load(Ordering::Acquire) {
            0 => None,
            bits => Quiet::from_bits(bits).until(time),
        }
    }

    #[inline]
    pub(crate) fn flags(&self, recipient: RecipientId) -> Flags {
        Flags(
            self.row(recipient)
                .map_or(0, |row| row.flags.load(Ordering::SeqCst)),
        )
    }

    /// Sets all flags of a recipient to those that were stored.
    pub(crate) fn restore(&self, recipient: RecipientId, stored: u64) -> Result<()> {
        self.row_or_allocate(recipient)?
            .flags
            .store(stored, Ordering::SeqCst);
        self.index_unreachable(recipient);
        Ok(())
    }

    /// Sets an opt-out that another recipient has. Its category may have become mandatory since.
    pub(crate) async fn copy_opt_out(
        &self,
        recipient: RecipientId,
        category: u8,
        channel: Channel,
    ) -> Result<()> {
        self.set_and_wait_for_workers(recipient, opt_out_bits(category, channel.into()))
            .await
    }

    /// Marks the address on `channel` as gone, so that nothing is sent there.
    pub(crate) async fn mark_unreachable(&self, recipient: RecipientId, channel: Channel) -> Result<()> {
        self.set(recipient, unreachable_bits(channel.into()))?;
        self.index_unreachable(recipient);
        self.wait_for_workers().await;
        Ok(())
    }

    /// Marks the addresses on `channels` as valid again.
    pub(crate) fn mark_reachable(&self, recipient: RecipientId, channels: Channels) -> Result<()> {
        self.clear(recipient, unreachable_bits(channels))?;
        self.index_unreachable(recipient);
        Ok(())
    }

    /// Up to `max` recipients after `after` who have an address that is gone, by number.
    pub(crate) fn unreachable(&self, after: Option<RecipientId>, max: usize) -> Vec<RecipientId> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let index = self.unreachable.lock();
        index
            .range((start, Bound::Unbounded))
            .take(max)
            .copied()
            .collect()
    }

    pub(crate) fn unreachable_count(&self) -> usize {
        self.unreachable.lock().len()
    }

    /// Updates the index after the flags have changed.
    fn index_unreachable(&self, recipient: RecipientId) {
        // The flags are read under the lock, so the last of several concurrent calls sees all their changes.
        let mut index = self.unreachable.lock();
        if self.flags(recipient).0 & unreachable_bits(Channels::ALL) == 0 {
            index.remove(&recipient);
        } else {
            index.insert(recipient);
        }
    }

    /// Notes that another recipient has the same address, so that workers also check the opt-outs of that
    /// one. [`restore`](Self::restore) must have allocated the row.
    pub(crate) fn mark_address_as_shared(&self, recipient: RecipientId) {
        if let Some(row) = self.row(recipient) {
            row.flags.fetch_or(SHARED_ADDRESS, Ordering::SeqCst);
        }
    }

    /// Reserves gates for `count` workers, and returns their indexes; `None` if fewer are free.
    pub(crate) fn reserve_gates(&self, count: usize) -> Option<Vec<usize>> {
        let mut free = self.free_gates.lock();
        let remaining = free.len().checked_sub(count)?;
        Some(free.split_off(remaining))
    }

    pub(crate) fn release_gate(&self, index: usize) {
        self.free_gates.lock().push(index);
    }

    /// A gate that the caller has reserved.
    pub(crate) fn gate(&self, index: usize) -> &Gate {
        &self.gates[index]
    }

    /// Sets `bits` in the flags, and waits for all workers that may have read the flags before that.
    async fn set_and_wait_for_workers(&self, recipient: RecipientId, bits: u64) -> Result<()> {
        self.set(recipient, bits)?;
        self.wait_for_workers().await;
        Ok(())
    }

    async fn wait_for_workers(&self) {
        // A worker that enters its gate from now on sees the new flags.
        for gate in &self.gates {
            gate.wait_for_exit().await;
        }
    }

    fn set(&self, recipient: RecipientId, bits: u64) -> Result<()> {
        self.row_or_allocate(recipient)?
            .flags
            .fetch_or(bits, Ordering::SeqCst);
        Ok(())
    }

    fn clear(&self, recipient: RecipientId, bits: u64) -> Result<()> {
        self.row_or_allocate(recipient)?
            .flags
            .fetch_and(!bits, Ordering::SeqCst);
        Ok(())
    }

    #[inline]
    fn row(&self, recipient: RecipientId) -> Option<&Row> {
        let number = recipient.0 as usize;
        let segment = self.segments.get(number / ROWS_PER_SEGMENT)?.get()?;
        segment.get(number % ROWS_PER_SEGMENT)
    }

    fn row_or_allocate(&self, recipient: RecipientId) -> Result<&Row> {
        let number = recipient.0 as usize;
        let Some(segment) = self.segments.get(number / ROWS_PER_SEGMENT) else {
            return Err(invalid("choose", format!("there is no recipient {number}")));
        };

        let rows = segment.get_or_init(|| (0..ROWS_PER_SEGMENT).map(|_| Row::default()).collect());
        Ok(&rows[number % ROWS_PER_SEGMENT])
    }
}

backends::impl_debug!(Preferences {});

/// The bits of `Flags` for opting out of `category` on `channels`.
#[inline]
fn opt_out_bits(category: u8, channels: Channels) -> u64 {
    // An index beyond the last category must not reach the other flags.
    let category = category.min(MAX_CATEGORIES - 1);
    u64::from(channels.bits()) << (category * BITS_PER_CATEGORY)
}

/// The bits of `Flags` that mark the addresses on `channels` as gone. They follow those of the last category.
#[inline]
fn unreachable_bits(channels: Channels) -> u64 {
    u64::from(channels.bits()) << (MAX_CATEGORIES * BITS_PER_CATEGORY)
}
