//! Opt-outs and quiet hours, which workers read for each message without a lock.

use std::sync::{
    OnceLock,
    atomic::{AtomicU64, Ordering},
};

use backends::Result;
use clock::Time;
use parking_lot::Mutex;
use tokio::task::yield_now;

use super::{
    invalid,
    notice::{Channel, Channels, Person},
    queue::Unsent,
    quiet::Quiet,
};

/// Recipients in a segment, which is allocated when the first of them makes a choice.
const SEGMENT: usize = 1 << 16;
const SEGMENTS: usize = 1 << 10;
/// Each category has one bit per channel; three more bits mark dead addresses.
pub(super) const CATEGORIES: u8 = 20;
/// The most workers; each has a gate of its own.
pub(super) const GATES: usize = 256;

/// The choices of all recipients, in 16 bytes each.
pub struct Choices {
    segments: Box<[OnceLock<Box<[Row]>>]>,
    /// The categories that recipients cannot opt out of, as bits.
    binding: u64,
    gates: Box<[Gate]>,
    /// The gates that no worker has.
    free: Mutex<Vec<usize>>,
}

#[derive(Debug, Default)]
struct Row {
    /// Opt-outs by category and channel, and dead addresses.
    out: AtomicU64,
    quiet: AtomicU64,
}

/// A counter that is odd while a worker is between reading the choices and handing the message over.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(super) struct Gate(AtomicU64);

/// A worker inside its gate. Opt-outs wait until this is dropped.
#[derive(Debug)]
pub(super) struct GateGuard<'a>(&'a Gate);

impl Gate {
    pub(super) fn enter(&self) -> GateGuard<'_> {
        // The worker writes its gate and then reads the choices; an opt-out writes the choices and then reads
        // the gates. All four are sequentially consistent, so at least one of the two sees the other.
        self.0.fetch_add(1, Ordering::SeqCst);
        GateGuard(self)
    }
}

impl Drop for GateGuard<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_add(1, Ordering::Release);
    }
}

impl Choices {
    /// Recipients cannot opt out of the categories in `binding`.
    pub(super) fn new(binding: impl Iterator<Item = u8>) -> Self {
        Self {
            segments: (0..SEGMENTS).map(|_| OnceLock::new()).collect(),
            binding: binding.fold(0, |bits, category| bits | bits_of(category, Channels::ALL)),
            gates: (0..GATES).map(|_| Gate::default()).collect(),
            free: Mutex::new((0..GATES).rev().collect()),
        }
    }

    /// Reserves gates for `count` workers, one for each; `None` if fewer are free.
    pub(super) fn take_gates(&self, count: usize) -> Option<Vec<usize>> {
        let mut free = self.free.lock();
        let left = free.len().checked_sub(count)?;
        Some(free.split_off(left))
    }

    pub(super) fn give_back(&self, gate: usize) {
        self.free.lock().push(gate);
    }

    /// The gate of a worker, which no other worker may use.
    pub(super) fn gate(&self, worker: usize) -> &Gate {
        &self.gates[worker]
    }

    /// Why `to` must not get messages of `category` on `channel`; `None` if they may.
    #[inline]
    pub(super) fn refusal(&self, to: Person, category: u8, channel: Channel) -> Option<Unsent> {
        let out = self.row(to)?.out.load(Ordering::SeqCst);
        if out & dead(channel.into()) != 0 {
            Some(Unsent::Unreachable)
        } else if out & bits_of(category.min(CATEGORIES - 1), channel.into()) != 0 {
            Some(Unsent::OptedOut)
        } else {
            None
        }
    }

    /// Whether `who` has opted out of `category` on `channel`.
    #[must_use]
    pub fn has_opted_out(&self, who: Person, category: u8, channel: Channel) -> bool {
        self.row(who).is_some_and(|row| {
            row.out.load(Ordering::SeqCst) & bits_of(category.min(CATEGORIES - 1), channel.into()) != 0
        })
    }

    /// Opts `who` out of `category` on `channels`. Once this returns, no such message leaves.
    ///
    /// # Errors
    ///
    /// `Invalid` for a category that recipients cannot opt out of, and for a recipient's number of 2^26 or
    /// more.
    ///
    /// # Cancel safety
    ///
    /// The choice takes effect at once, but a message that was being handed to a provider may still leave
    /// after a dropped call.
    pub async fn opt_out(&self, who: Person, category: u8, channels: Channels) -> Result<()> {
        let bits = bits_of(category.min(CATEGORIES - 1), channels);
        if bits & self.binding != 0 {
            return Err(invalid("opt out", "recipients cannot opt out of this category"));
        }
        self.set(who, bits).await
    }

    /// Opts `who` in to `category` on `channels` again.
    ///
    /// # Errors
    ///
    /// `Invalid` for a recipient's number of 2^26 or more.
    pub fn opt_in(&self, who: Person, category: u8, channels: Channels) -> Result<()> {
        let bits = bits_of(category.min(CATEGORIES - 1), channels);
        self.row_for(who)?.out.fetch_and(!bits, Ordering::SeqCst);
        Ok(())
    }

    /// Marks the address on `channel` as dead, so that nothing is sent there.
    pub(super) async fn mark_unreachable(&self, who: Person, channel: Channel) -> Result<()> {
        self.set(who, dead(channel.into())).await
    }

    /// Marks the addresses on `channels` as valid again.
    pub(super) fn revive(&self, who: Person, channels: Channels) -> Result<()> {
        self.row_for(who)?
            .out
            .fetch_and(!dead(channels), Ordering::SeqCst);
        Ok(())
    }

    /// Sets the quiet hours, in which only CRITICAL messages are sent.
    ///
    /// # Errors
    ///
    /// `Invalid` for a recipient's number of 2^26 or more.
    pub fn set_quiet(&self, who: Person, quiet: Quiet) -> Result<()> {
        self.row_for(who)?.quiet.store(quiet.to_bits(), Ordering::Release);
        Ok(())
    }

    /// The quiet hours of `who`.
    #[must_use]
    pub fn quiet(&self, who: Person) -> Quiet {
        self.row(who).map_or_else(Quiet::default, |row| {
            Quiet::from_bits(row.quiet.load(Ordering::Acquire))
        })
    }

    /// When the quiet hours of `who` end, if `now` is within them.
    #[inline]
    pub(super) fn quiet_until(&self, who: Person, now: Time) -> Option<Time> {
        match self.row(who)?.quiet.load(Ordering::Acquire) {
            0 => None,
            bits => Quiet::from_bits(bits).until(now),
        }
    }

    /// The opt-outs and the dead addresses of `who`, as they are stored.
    pub(super) fn bits(&self, who: Person) -> u64 {
        self.row(who).map_or(0, |row| row.out.load(Ordering::SeqCst))
    }

    pub(super) fn restore(&self, who: Person, bits: u64) -> Result<()> {
        self.row_for(who)?.out.store(bits, Ordering::SeqCst);
        Ok(())
    }

    async fn set(&self, who: Person, bits: u64) -> Result<()> {
        self.row_for(who)?.out.fetch_or(bits, Ordering::SeqCst);

        for gate in &self.gates {
            let seen = gate.0.load(Ordering::SeqCst);
            // A worker that enters its gate from now on sees the choice.
            while seen % 2 == 1 && gate.0.load(Ordering::SeqCst) == seen {
                yield_now().await;
            }
        }

        Ok(())
    }

    #[inline]
    fn row(&self, who: Person) -> Option<&Row> {
        let place = who.0 as usize;
        self.segments.get(place / SEGMENT)?.get()?.get(place % SEGMENT)
    }

    fn row_for(&self, who: Person) -> Result<&Row> {
        let place = who.0 as usize;
        let segment = self.segments.get(place / SEGMENT);
        let segment = segment.ok_or_else(|| invalid("choose", format!("there is no person {place}")))?;
        Ok(&segment.get_or_init(|| (0..SEGMENT).map(|_| Row::default()).collect())[place % SEGMENT])
    }
}

backends::impl_debug!(Choices {});

fn bits_of(category: u8, channels: Channels) -> u64 {
    channels
        .iter()
        .fold(0, |bits, channel| bits | 1 << (category * 3 + channel as u8))
}

fn dead(channels: Channels) -> u64 {
    channels
        .iter()
        .fold(0, |bits, channel| bits | 1 << (CATEGORIES * 3 + channel as u8))
}
