//! Counts successes and rejections without contention. Each thread writes to a *stripe*, a set of counters
//! on cache lines of its own, and readers add up all stripes. There are at most 16, so threads may share one.
//!
//! A counter of successes has a *tag* in its upper bits, which says what it counts. A write with another tag
//! restarts the count, so nothing has to be reset when the circuit changes.
//!
//! ```text
//! total:       tag (16 bits, the epoch)             count (48 bits)
//! buckets[i]:  tag (32 bits, epoch and bucket)      count (32 bits)
//! ```
//!
//! The *epoch* grows with each change of the circuit. A *bucket* is a tenth of the circuit's window of time.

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

/// The number of buckets that a stripe stores. It is more than the [`BUCKETS`] of a window, so that a thread
/// whose time is slightly behind does not overwrite a bucket that still counts. A thread that is suspended for
/// longer than the whole ring can, and the successes of one bucket in its stripe are then lost.
const RING_LEN: u64 = BUCKETS + 2;

/// The width of the count in `Stripe::total`.
const TOTAL_BITS: u32 = 48;
/// The width of the count in each of `Stripe::buckets`.
const BUCKET_BITS: u32 = 32;

#[derive(Debug)]
pub(crate) struct Stripes {
    stripes: Box<[Stripe]>,
}

#[derive(Debug)]
#[repr(align(128))]
struct Stripe {
    /// Successes of one epoch.
    total: AtomicU64,
    /// Successes of earlier epochs.
    earlier_epochs: AtomicU64,
    rejected: AtomicU64,
    /// Successes by bucket of time.
    buckets: [AtomicU64; RING_LEN as usize],
}

impl Stripes {
    pub(crate) fn new() -> Self {
        Self {
            stripes: (0..stripe_count()).map(|_| Stripe::new()).collect(),
        }
    }

    /// Counts a success of `epoch`, and of a bucket of time if there is one. Returns false and counts nothing
    /// if `is_current` shows that the circuit has changed since.
    #[inline]
    pub(crate) fn count_success(
        &self,
        epoch: u64,
        bucket: Option<u64>,
        is_current: impl Fn() -> bool,
    ) -> bool {
        let stripe = self.thread_stripe();
        let Some(replaced_count) = increment(&stripe.total, TOTAL_BITS, epoch, &is_current) else {
            return false;
        };

        // The count of an earlier epoch is kept for the statistics.
        if replaced_count > 0 {
            stripe.earlier_epochs.fetch_add(replaced_count, Ordering::Relaxed);
        }

        // The result is not needed. A replaced count has left the window or is of an earlier epoch,
        // and `total` has the success even if the circuit has changed just now.
        if let Some(bucket) = bucket {
            let _ = increment(
                stripe.bucket_counter(bucket),
                BUCKET_BITS,
                bucket_tag(epoch, bucket),
                &is_current,
            );
        }
        true
    }

    #[inline]
    pub(crate) fn count_rejection(&self) {
        self.thread_stripe().rejected.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn successes_in_epoch(&self, epoch: u64) -> u64 {
        self.sum(|stripe| load_count(&stripe.total, TOTAL_BITS, epoch))
    }

    /// Successes of `epoch` in the window that ends with `last_bucket`.
    pub(crate) fn successes_in_window(&self, epoch: u64, last_bucket: u64) -> u64 {
        let first_bucket = last_bucket.saturating_sub(BUCKETS - 1);
        self.sum(|stripe| {
            let mut successes = 0;
            for bucket in first_bucket..=last_bucket {
                successes += load_count(
                    stripe.bucket_counter(bucket),
                    BUCKET_BITS,
                    bucket_tag(epoch, bucket),
                );
            }
            successes
        })
    }

    /// Successes of all epochs.
    pub(crate) fn all_successes(&self) -> u64 {
        self.sum(|stripe| {
            let earlier_epochs = stripe.earlier_epochs.load(Ordering::Relaxed);
            let latest = stripe.total.load(Ordering::Relaxed) & count_mask(TOTAL_BITS);
            earlier_epochs + latest
        })
    }

    pub(crate) fn rejections(&self) -> u64 {
        self.sum(|stripe| stripe.rejected.load(Ordering::Relaxed))
    }

    fn sum(&self, count: impl Fn(&Stripe) -> u64) -> u64 {
        self.stripes.iter().map(count).sum()
    }

    /// The stripe of the calling thread.
    #[inline]
    fn thread_stripe(&self) -> &Stripe {
        // The length is a power of two, so the mask is a modulo.
        &self.stripes[thread_index() & (self.stripes.len() - 1)]
    }
}

impl Stripe {
    fn new() -> Self {
        Self {
            total: AtomicU64::new(0),
            earlier_epochs: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
            buckets: std::array::from_fn(|_| AtomicU64::new(0)),
        }
    }

    #[inline]
    fn bucket_counter(&self, bucket: u64) -> &AtomicU64 {
        &self.buckets[(bucket % RING_LEN) as usize]
    }
}

/// The tag of a bucket in an epoch. The large odd factor spreads the epochs over the 32 bits. Different
/// buckets with equal tags are so far apart that the older one was overwritten long ago.
#[inline]
const fn bucket_tag(epoch: u64, bucket: u64) -> u64 {
    epoch.wrapping_mul(0x9e37_79b1).wrapping_add(bucket)
}

/// Increments the count of `tag` in `counter`. If the counter had another tag, starts at 1, and returns the
/// replaced count; otherwise returns 0. Returns `None` and changes nothing if `is_current` returns false.
#[inline]
fn increment(counter: &AtomicU64, count_bits: u32, tag: u64, is_current: impl Fn() -> bool) -> Option<u64> {
    let max_count = count_mask(count_bits);
    let mut value = counter.load(Ordering::Acquire);
    loop {
        // Checked after the load: if `value` was written for a newer epoch, this thread now sees that epoch
        // too. So a late call never overwrites a newer count.
        if !is_current() {
            return None;
        }

        let count = value & count_mask(count_bits);
        let is_same_tag = has_tag(value, count_bits, tag);
        // The count saturates, so that it does not run into the tag.
        if is_same_tag && count == max_count {
            return Some(0);
        }

        let (new_value, replaced_count) = if is_same_tag {
            (value + 1, 0)
        } else {
            ((tag << count_bits) | 1, count)
        };
        match counter.compare_exchange_weak(value, new_value, Ordering::AcqRel, Ordering::Acquire) {
            Ok(_) => return Some(replaced_count),
            Err(actual) => value = actual,
        }
    }
}

/// The count in `counter` if it has `tag`, and otherwise 0.
fn load_count(counter: &AtomicU64, count_bits: u32, tag: u64) -> u64 {
    let value = counter.load(Ordering::Acquire);
    if has_tag(value, count_bits, tag) {
        value & count_mask(count_bits)
    } else {
        0
    }
}

/// Whether the value of a counter has `tag`. Only the lower bits of `tag` that fit are compared.
#[inline]
const fn has_tag(value: u64, count_bits: u32, tag: u64) -> bool {
    value & !count_mask(count_bits) == tag << count_bits
}

#[inline]
const fn count_mask(count_bits: u32) -> u64 {
    (1 << count_bits) - 1
}

/// The number of stripes: a power of two, about as many as threads run in parallel.
fn stripe_count() -> usize {
    const MAX_STRIPES: usize = 16;
    static COUNT: OnceLock<usize> = OnceLock::new();

    // Under the model checker loom, all threads share one stripe.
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
    const UNASSIGNED: usize = usize::MAX;
    static NEXT_INDEX: AtomicUsize = AtomicUsize::new(0);

    thread_local! {
        static INDEX: Cell<usize> = const { Cell::new(UNASSIGNED) };
    }

    let get_or_assign = |index: &Cell<usize>| {
        if index.get() == UNASSIGNED {
            // The top bit is cleared, so that no index equals `UNASSIGNED`.
            index.set(NEXT_INDEX.fetch_add(1, StdOrdering::Relaxed) & (usize::MAX >> 1));
        }
        index.get()
    };

    // A thread whose locals are destroyed already uses the first stripe.
    INDEX.try_with(get_or_assign).unwrap_or(0)
}
