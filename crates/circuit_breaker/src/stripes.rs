//! Counters without contention: each thread has its own cache line, and the sum is computed when a decision
//! needs it.
//!
//! A stripe is the set of counters of one thread. Each counter of successes carries a tag in its upper bits:
//! the epoch of the circuit, which grows with each change, or the epoch and a bucket of time. A counter with
//! another tag starts again, so a change of the circuit needs no reset.
//!
//! A *bucket* is a tenth of the circuit's window of time. There are at most 16 stripes, so threads may share
//! one.
//!
//! ```text
//! total:       tag (16 bits, the epoch)             count (48 bits)
//! buckets[i]:  tag (32 bits, epoch and bucket)      count (32 bits)
//! ```

use std::{
    cell::Cell,
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering as StdOrdering},
    },
    thread::available_parallelism,
};

use crate::{
    rule::window::BUCKETS,
    sync::{AtomicU64, Ordering},
};

/// More than [`BUCKETS`], so that a thread whose time is slightly behind does not overwrite a bucket that
/// still counts.
const RING_LEN: u64 = BUCKETS + 2;

/// The width of the count in `Stripe::total`.
const TOTAL_BITS: u32 = 48;
/// The width of the count in each of `Stripe::buckets`.
const BUCKET_BITS: u32 = 32;

#[derive(Debug)]
pub(crate) struct Stripes(Box<[Stripe]>);

#[derive(Debug)]
#[repr(align(128))]
struct Stripe {
    /// Successes of one epoch.
    total: AtomicU64,
    /// Successes of earlier epochs.
    earlier: AtomicU64,
    rejected: AtomicU64,
    /// Successes by bucket of time.
    buckets: [AtomicU64; RING_LEN as usize],
}

impl Stripes {
    pub(crate) fn new() -> Self {
        let stripe = || Stripe {
            total: AtomicU64::new(0),
            earlier: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
            buckets: std::array::from_fn(|_| AtomicU64::new(0)),
        };

        Self((0..stripe_count()).map(|_| stripe()).collect())
    }

    #[inline]
    fn own(&self) -> &Stripe {
        // The length is a power of two, so the mask is a modulo.
        &self.0[thread_index() & (self.0.len() - 1)]
    }

    /// Counts a success of `epoch`, and of a bucket of time if there is one. Returns false and counts nothing
    /// if `is_current` shows that the circuit has changed since.
    #[inline]
    pub(crate) fn count(&self, epoch: u64, bucket: Option<u64>, is_current: impl Fn() -> bool) -> bool {
        let stripe = self.own();
        let Some(earlier) = add(&stripe.total, TOTAL_BITS, epoch, &is_current) else {
            return false;
        };

        // This call has replaced the count of an earlier epoch, which is kept for the statistics.
        if earlier > 0 {
            stripe.earlier.fetch_add(earlier, Ordering::Relaxed);
        }

        if let Some(bucket) = bucket {
            let cell = &stripe.buckets[(bucket % RING_LEN) as usize];
            let _ = add(cell, BUCKET_BITS, tag(epoch, bucket), &is_current);
        }
        true
    }

    /// Successes of `epoch`.
    pub(crate) fn total(&self, epoch: u64) -> u64 {
        self.0
            .iter()
            .map(|stripe| count_of(&stripe.total, TOTAL_BITS, epoch))
            .sum()
    }

    /// Successes of `epoch` in the window that ends with `bucket`.
    pub(crate) fn within(&self, epoch: u64, bucket: u64) -> u64 {
        let first = bucket.saturating_sub(BUCKETS - 1);
        let sum_of = |stripe: &Stripe| -> u64 {
            (first..=bucket)
                .map(|bucket| {
                    let cell = &stripe.buckets[(bucket % RING_LEN) as usize];
                    count_of(cell, BUCKET_BITS, tag(epoch, bucket))
                })
                .sum()
        };

        self.0.iter().map(sum_of).sum()
    }

    #[inline]
    pub(crate) fn reject(&self) {
        self.own().rejected.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn rejected(&self) -> u64 {
        self.0
            .iter()
            .map(|stripe| stripe.rejected.load(Ordering::Relaxed))
            .sum()
    }

    /// Successes of all epochs.
    pub(crate) fn successes(&self) -> u64 {
        let mask = (1 << TOTAL_BITS) - 1;
        let sum_of = |stripe: &Stripe| {
            stripe.earlier.load(Ordering::Relaxed) + (stripe.total.load(Ordering::Relaxed) & mask)
        };
        self.0.iter().map(sum_of).sum()
    }
}

/// The tag of a bucket in an epoch. The large odd factor spreads the epochs over the 32 bits. Different
/// buckets with equal tags are so far apart that the older one was overwritten long ago.
#[inline]
const fn tag(epoch: u64, bucket: u64) -> u64 {
    (epoch.wrapping_mul(0x9e37_79b1)).wrapping_add(bucket)
}

/// Increments the count of `tag` in the lower `bits` of `cell`. If the cell had another tag, starts at 1, and
/// returns the replaced count; otherwise returns 0. Returns `None` and changes nothing if `is_current`
/// returns false.
#[inline]
fn add(cell: &AtomicU64, bits: u32, tag: u64, is_current: impl Fn() -> bool) -> Option<u64> {
    let mask = (1 << bits) - 1;
    let mut seen = cell.load(Ordering::Acquire);
    loop {
        // Checked after the load: if `seen` was written for a newer epoch, this thread now sees that epoch
        // too. So a late call never overwrites a newer count.
        if !is_current() {
            return None;
        }

        let is_same = (seen ^ (tag << bits)) & !mask == 0;
        // The count saturates, so that it does not run into the tag.
        if is_same && seen & mask == mask {
            return Some(0);
        }

        let next = if is_same { seen + 1 } else { (tag << bits) | 1 };
        match cell.compare_exchange_weak(seen, next, Ordering::AcqRel, Ordering::Acquire) {
            Ok(_) => return Some(if is_same { 0 } else { seen & mask }),
            Err(other) => seen = other,
        }
    }
}

/// The count in `cell` if it has `tag`, and otherwise 0.
fn count_of(cell: &AtomicU64, bits: u32, tag: u64) -> u64 {
    let mask = (1 << bits) - 1;
    let seen = cell.load(Ordering::Acquire);
    if (seen ^ (tag << bits)) & !mask == 0 {
        seen & mask
    } else {
        0
    }
}

/// The number of stripes: a power of two, about as many as threads run in parallel.
fn stripe_count() -> usize {
    const MAX_STRIPES: usize = 16;
    static COUNT: OnceLock<usize> = OnceLock::new();

    if cfg!(patterns_loom) {
        return 1;
    }

    *COUNT.get_or_init(|| {
        available_parallelism()
            .map_or(1, usize::from)
            .next_power_of_two()
            .min(MAX_STRIPES)
    })
}

/// The stripe of the calling thread, before the reduction to the number of stripes.
#[inline]
fn thread_index() -> usize {
    static THREADS: AtomicUsize = AtomicUsize::new(0);

    thread_local! {
        static INDEX: Cell<usize> = const { Cell::new(usize::MAX) };
    }

    // `usize::MAX` means that the thread has no index yet. The mask keeps a new index from having that value.
    let get_or_assign = |index: &Cell<usize>| {
        if index.get() == usize::MAX {
            index.set(THREADS.fetch_add(1, StdOrdering::Relaxed) & (usize::MAX >> 1));
        }
        index.get()
    };

    INDEX.try_with(get_or_assign).unwrap_or(0)
}
