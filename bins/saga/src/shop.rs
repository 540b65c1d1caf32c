//! The accounts of customers and the stock, which the steps of an order change.
//!
//! A step may be called twice, and its compensation may come first. A [`Barrier`] remembers the keys of
//! calls, so that each has its effect once.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use saga::{Barrier, Key, StepError, StepResult};

use self::disk::OnDisk;
use crate::{args::ShopArgs, order::price};

pub(crate) mod disk;

/// The balance of each customer at the start, in cents.
pub(crate) const INITIAL_BALANCE: u64 = 1_000_000;

/// Accounts and stock. Calls with the same key take effect once.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a run has one")]
pub(crate) enum Ledger {
    Memory(InMemory),
    Disk(OnDisk),
}

/// Calls a method of either kind. The futures of the disk are large, so they are boxed.
macro_rules! either {
    ($ledger:expr, $($call:tt)*) => {
        match $ledger {
            Ledger::Memory(ledger) => ledger.$($call)*,
            Ledger::Disk(ledger) => Box::pin(ledger.$($call)*).await,
        }
    };
}

impl Ledger {
    pub(crate) async fn reserve(&self, key: Key<'_>, item: u64) -> StepResult {
        either!(self, reserve(key, item))
    }

    pub(crate) async fn release(&self, key: Key<'_>, item: u64) -> StepResult {
        either!(self, release(key, item))
    }

    /// Returns the number of the payment.
    pub(crate) async fn charge(&self, key: Key<'_>, customer: u64, cents: u64) -> Result<u64, StepError> {
        either!(self, charge(key, customer, cents))
    }

    pub(crate) async fn refund(&self, key: Key<'_>, customer: u64) -> StepResult {
        either!(self, refund(key, customer))
    }

    pub(crate) async fn totals(&self) -> saga::Result<Totals> {
        match self {
            Self::Memory(ledger) => Ok(ledger.totals()),
            Self::Disk(ledger) => ledger.totals().await,
        }
    }
}

/// Totals over all customers and items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    /// The money that customers have left.
    pub(crate) balances: i64,
    /// The money that the shop has.
    pub(crate) revenue: i64,
    /// The number of pieces that were sold.
    pub(crate) sold: i64,
    /// The price of these pieces.
    pub(crate) sold_value: i64,
    /// Whether a balance or a stock is below zero.
    pub(crate) is_overdrawn: bool,
}

/// Accounts and stock in memory. Keys are spread over several barriers, as over several servers.
#[derive(Debug)]
pub(crate) struct InMemory {
    /// The pieces that are left of each item.
    stock: Vec<AtomicI64>,
    /// The stock of each item at the start.
    initial_stock: i64,
    balances: Vec<AtomicI64>,
    revenue: AtomicI64,
    /// The number of the next payment.
    payments: AtomicU64,
    reserved: [Barrier; 16],
    /// Remembers the number and the cents of each payment.
    paid: [Barrier<(u64, u64)>; 16],
}

impl InMemory {
    pub(crate) fn new(args: &ShopArgs) -> Self {
        let initial_stock = i64::try_from(args.pieces).unwrap_or(i64::MAX);
        let balance = i64::try_from(INITIAL_BALANCE).unwrap_or(i64::MAX);

        // A barrier needs to remember only recent keys, since a call is repeated or undone within moments.
        Self {
            stock: (0..args.items).map(|_| AtomicI64::new(initial_stock)).collect(),
            initial_stock,
            balances: (0..args.customers).map(|_| AtomicI64::new(balance)).collect(),
            revenue: AtomicI64::new(0),
            payments: AtomicU64::new(0),
            reserved: std::array::from_fn(|_| Barrier::with_capacity(65_536)),
            paid: std::array::from_fn(|_| Barrier::with_capacity(65_536)),
        }
    }
}

/// The index of the barrier for a saga.
fn shard(key: Key<'_>) -> usize {
    // Ids end with a counter, so their last byte varies most.
    usize::from(key.saga.bytes().next_back().unwrap_or_default() % 16)
}

/// Takes `count` if there is as much, and else refuses with `otherwise`.
fn take(from: &AtomicI64, count: i64, otherwise: &str) -> Result<(), StepError> {
    let enough = |left: i64| (left >= count).then_some(left - count);
    let taken = from.fetch_update(Ordering::Relaxed, Ordering::Relaxed, enough);
    taken.map(|_| ()).map_err(|_| StepError::refused(otherwise))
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

    fn charge(&self, key: Key<'_>, customer: u64, cents: u64) -> Result<u64, StepError> {
        let paid = self.paid[shard(key)].act(key, || {
            let amount = cents.cast_signed();
            take(&self.balances[customer as usize], amount, "not enough money")?;
            self.revenue.fetch_add(amount, Ordering::Relaxed);
            Ok((self.payments.fetch_add(1, Ordering::Relaxed), cents))
        });
        paid.map(|(payment, _)| payment)
    }

    fn refund(&self, key: Key<'_>, customer: u64) -> StepResult {
        self.paid[shard(key)].undo(key, |(_, cents)| {
            self.revenue.fetch_sub(cents.cast_signed(), Ordering::Relaxed);
            self.balances[customer as usize].fetch_add(cents.cast_signed(), Ordering::Relaxed);
            Ok(())
        })
    }

    fn totals(&self) -> Totals {
        let mut totals = Totals {
            revenue: self.revenue.load(Ordering::Relaxed),
            ..Totals::default()
        };

        for balance in &self.balances {
            let cents = balance.load(Ordering::Relaxed);
            totals.balances += cents;
            totals.is_overdrawn |= cents < 0;
        }

        for (item, left) in (0..).zip(&self.stock) {
            let left = left.load(Ordering::Relaxed);
            totals.sold += self.initial_stock - left;
            totals.sold_value += (self.initial_stock - left) * price(item).cast_signed();
            totals.is_overdrawn |= left < 0;
        }

        totals
    }
}
