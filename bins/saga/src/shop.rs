//! The accounts of customers, and the stock.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use saga::{Barrier, Fail, Key, StepResult};

use self::disk::OnDisk;
use crate::{args::ShopArgs, order::price};

pub(crate) mod disk;

/// The balance of each customer at the start, in cents.
pub(crate) const PURSE: u64 = 1_000_000;

/// Accounts and stock. Calls with the same key take effect once.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a run has one")]
pub(crate) enum Books {
    Memory(InMemory),
    Disk(OnDisk),
}

/// Calls a method of either kind. The futures of the disk are large, so they are boxed.
macro_rules! either {
    ($books:expr, $($call:tt)*) => {
        match $books {
            Books::Memory(books) => books.$($call)*,
            Books::Disk(books) => Box::pin(books.$($call)*).await,
        }
    };
}

impl Books {
    pub(crate) async fn reserve(&self, key: Key<'_>, item: u64) -> StepResult {
        either!(self, reserve(key, item))
    }

    pub(crate) async fn release(&self, key: Key<'_>, item: u64) -> StepResult {
        either!(self, release(key, item))
    }

    /// Returns the number of the payment.
    pub(crate) async fn charge(&self, key: Key<'_>, customer: u64, cents: u64) -> Result<u64, Fail> {
        either!(self, charge(key, customer, cents))
    }

    pub(crate) async fn refund(&self, key: Key<'_>, customer: u64) -> StepResult {
        either!(self, refund(key, customer))
    }

    pub(crate) async fn sums(&self) -> saga::Result<Sums> {
        match self {
            Self::Memory(books) => Ok(books.sums()),
            Self::Disk(books) => books.sums().await,
        }
    }
}

/// Totals over all customers and items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sums {
    /// The money that customers have left.
    pub(crate) purses: i64,
    /// The money that the shop has.
    pub(crate) till: i64,
    /// The number of pieces that were sold.
    pub(crate) sold: i64,
    /// The price of these pieces.
    pub(crate) worth: i64,
    /// Whether a balance or a stock is below zero.
    pub(crate) is_overdrawn: bool,
}

/// Accounts and stock in memory. Keys are spread over several barriers, as over several servers.
#[derive(Debug)]
pub(crate) struct InMemory {
    stock: Vec<AtomicI64>,
    pieces: i64,
    purses: Vec<AtomicI64>,
    till: AtomicI64,
    payments: AtomicU64,
    reserved: [Barrier; 16],
    paid: [Barrier<(u64, u64)>; 16],
}

impl InMemory {
    pub(crate) fn new(args: &ShopArgs) -> Self {
        let pieces = i64::try_from(args.pieces).unwrap_or(i64::MAX);
        let purse = i64::try_from(PURSE).unwrap_or(i64::MAX);

        // Calls are in flight for moments, so each barrier remembers only a few.
        Self {
            stock: (0..args.items).map(|_| AtomicI64::new(pieces)).collect(),
            pieces,
            purses: (0..args.customers).map(|_| AtomicI64::new(purse)).collect(),
            till: AtomicI64::new(0),
            payments: AtomicU64::new(0),
            reserved: std::array::from_fn(|_| Barrier::remembering(65_536)),
            paid: std::array::from_fn(|_| Barrier::remembering(65_536)),
        }
    }
}

/// The barrier that a saga uses.
fn shard(key: Key<'_>) -> usize {
    // Ids end with a number.
    usize::from(key.saga.bytes().next_back().unwrap_or_default() % 16)
}

/// Takes `count` if there is as much, and else refuses with `otherwise`.
fn take(from: &AtomicI64, count: i64, otherwise: &str) -> Result<(), Fail> {
    let enough = |left: i64| (left >= count).then_some(left - count);
    let taken = from.fetch_update(Ordering::Relaxed, Ordering::Relaxed, enough);
    taken.map(|_| ()).map_err(|_| Fail::refused(otherwise))
}

impl InMemory {
    fn reserve(&self, key: Key<'_>, item: u64) -> StepResult {
        self.reserved[shard(key)].act(key, || take(&self.stock[item as usize], 1, "sold out"))
    }

    fn release(&self, key: Key<'_>, item: u64) -> StepResult {
        self.reserved[shard(key)].undo(key, |()| {
            self.stock[item as usize].fetch_add(1, Ordering::Relaxed);
            Ok(())
        })
    }

    fn charge(&self, key: Key<'_>, customer: u64, cents: u64) -> Result<u64, Fail> {
        let paid = self.paid[shard(key)].act(key, || {
            let amount = cents.cast_signed();
            take(&self.purses[customer as usize], amount, "not enough money")?;
            self.till.fetch_add(amount, Ordering::Relaxed);
            Ok((self.payments.fetch_add(1, Ordering::Relaxed), cents))
        });
        paid.map(|(payment, _)| payment)
    }

    fn refund(&self, key: Key<'_>, customer: u64) -> StepResult {
        self.paid[shard(key)].undo(key, |(_, cents)| {
            self.till.fetch_sub(cents.cast_signed(), Ordering::Relaxed);
            self.purses[customer as usize].fetch_add(cents.cast_signed(), Ordering::Relaxed);
            Ok(())
        })
    }

    fn sums(&self) -> Sums {
        let mut sums = Sums {
            till: self.till.load(Ordering::Relaxed),
            ..Sums::default()
        };

        for purse in &self.purses {
            let cents = purse.load(Ordering::Relaxed);
            sums.purses += cents;
            sums.is_overdrawn |= cents < 0;
        }

        for (item, left) in (0..).zip(&self.stock) {
            let left = left.load(Ordering::Relaxed);
            sums.sold += self.pieces - left;
            sums.worth += (self.pieces - left) * price(item).cast_signed();
            sums.is_overdrawn |= left < 0;
        }

        sums
    }
}
