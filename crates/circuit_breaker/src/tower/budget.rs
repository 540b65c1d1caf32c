use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// Limits retries to a percentage of the calls. Clones share the budget.
///
/// Each call adds a fraction of a retry to the balance, and each retry takes a whole one. The additional load
/// on a failing service is therefore limited to that percentage, however many attempts each caller would
/// make.
#[derive(Clone, Debug)]
pub struct Budget {
    shared: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    /// In hundredths of a retry.
    balance: AtomicU64,
    most: u64,
    each: u64,
}

const WHOLE: u64 = 100;

impl Budget {
    /// Allows `percent` retries for 100 calls. Up to `reserve` retries can accumulate. They are available
    /// from the start, which helps clients with few calls.
    #[must_use]
    pub fn new(percent: u32, reserve: u32) -> Self {
        let most = u64::from(reserve) * WHOLE;
        Self {
            shared: Arc::new(Inner {
                balance: AtomicU64::new(most),
                most,
                each: percent.into(),
            }),
        }
    }

    /// Number of retries that are available now.
    #[must_use]
    pub fn left(&self) -> u64 {
        self.shared.balance.load(Ordering::Relaxed) / WHOLE
    }

    /// Adds the contribution of a call.
    pub(super) fn pay_in(&self) {
        let Inner { balance, most, each } = &*self.shared;
        // The balance is usually full, and then not written.
        let more = |now: u64| (now < *most).then(|| (now + each).min(*most));
        let _ = balance.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more);
    }

    /// Takes a retry from the balance, if there is one.
    pub(super) fn take(&self) -> bool {
        let less = |now: u64| now.checked_sub(WHOLE);
        self.shared
            .balance
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, less)
            .is_ok()
    }
}

impl Default for Budget {
    /// A retry for every 5 calls, and up to 10 at once.
    fn default() -> Self {
        Self::new(20, 10)
    }
}
