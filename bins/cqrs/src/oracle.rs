//! The expected contents of the read models, computed from the answers to clients and from the logs, without
//! any code of the read side.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use cqrs::{Feed, Position, Token};
use hashbrown::HashMap;

use crate::{
    account::AccountEvent,
    digits,
    models::Product,
    order::{Item, OrderEvent, PRODUCTS, Step},
};

/// The sums over all events.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Tally {
    pub(crate) events: u64,
    /// Balances in cents by account number; later accounts are empty.
    pub(crate) accounts: Vec<i64>,
    pub(crate) products: Vec<Product>,
}

/// The contents of the logs.
#[derive(Debug, Default)]
pub(crate) struct Logs {
    pub(crate) tally: Tally,
    pub(crate) end: Token,
    pub(crate) streams: usize,
    /// The first inconsistency, if there is one.
    pub(crate) fault: Option<String>,
}

/// Counts the answers to clients on many threads.
#[derive(Debug)]
pub(crate) struct Oracle {
    events: AtomicU64,
    accounts: Box<[AtomicI64]>,
    products: Box<[[AtomicU64; Step::ALL.len()]]>,
    cents: Box<[AtomicU64]>,
}

impl Tally {
    pub(crate) fn new(accounts: Vec<i64>, products: Vec<Product>, events: u64) -> Self {
        let mut tally = Self {
            events,
            accounts,
            products,
        };

        let used = tally
            .accounts
            .iter()
            .rposition(|cents| *cents != 0)
            .map_or(0, |last| last + 1);

        tally.accounts.truncate(used);
        tally
    }

    /// The number of orders that were placed, and neither shipped nor cancelled.
    pub(crate) fn open(&self) -> u64 {
        let count = |step: Step| {
            self.products
                .iter()
                .map(|product| product.steps[step as usize])
                .sum::<u64>()
        };

        count(Step::Place) - count(Step::Ship) - count(Step::Cancel)
    }
}

impl Logs {
    /// Reads all logs.
    pub(crate) async fn read(store: &impl Feed) -> cqrs::Result<Self> {
        let mut logs = Self::default();
        let mut versions = HashMap::<(bool, u64), u64>::new();
        let mut accounts = Vec::new();

        let mut products = vec![Product::default(); PRODUCTS];
        for shard in 0..store.capability().shards {
            loop {
                let batch = store.read_shard(shard, logs.end.at(shard), 1_024).await?;
                if batch.is_empty() {
                    break;
                }

                for event in batch.iter() {
                    let Position { number, .. } = event.position();
                    let is_account = event.category() == "account";

                    let Ok(key) = digits::read(event.key()) else {
                        continue;
                    };

                    let last = versions.entry((is_account, key)).or_default();
                    if number != logs.end.at(shard) + 1 || event.version() != *last + 1 {
                        logs.fault
                            .get_or_insert_with(|| format!("{event:?} after version {last}"));
                    }

                    *last = event.version();
                    logs.end.see(event.position());

                    if let (true, Ok(happened)) = (is_account, event.decode::<AccountEvent>()) {
                        let key = key as usize;
                        if accounts.len() <= key {
                            accounts.resize(key + 1, 0);
                        }
                        accounts[key] += happened.change();
                    } else if let Ok(OrderEvent { step, item }) = event.decode() {
                        let product: &mut Product = &mut products[usize::from(item.product)];
                        product.steps[step as usize] += 1;

                        product.cents += if step == Step::Ship {
                            u64::from(item.cents)
                        } else {
                            0
                        };
                    }
                }
            }
        }

        logs.streams = versions.len();
        logs.tally = Tally::new(accounts, products, logs.end.total());
        Ok(logs)
    }
}

impl Oracle {
    /// Continues from the existing events.
    pub(crate) fn new(tally: &Tally, accounts: u64) -> Self {
        let known = |account: usize| tally.accounts.get(account).copied().unwrap_or(0);
        let steps = |product: &Product| product.steps.map(AtomicU64::new);

        Self {
            events: AtomicU64::new(tally.events),
            accounts: (0..tally.accounts.len().max(accounts as usize))
                .map(|n| AtomicI64::new(known(n)))
                .collect(),
            products: tally.products.iter().map(steps).collect(),
            cents: tally
                .products
                .iter()
                .map(|product| AtomicU64::new(product.cents))
                .collect(),
        }
    }

    pub(crate) fn account(&self, account: u64, event: AccountEvent) {
        self.events.fetch_add(1, Ordering::Relaxed);
        self.accounts[account as usize].fetch_add(event.change(), Ordering::Relaxed);
    }

    pub(crate) fn order(&self, order: u64, step: Step) {
        let Item { product, cents } = Item::of(order);
        let product = usize::from(product);
        self.events.fetch_add(1, Ordering::Relaxed);
        self.products[product][step as usize].fetch_add(1, Ordering::Relaxed);

        if step == Step::Ship {
            self.cents[product].fetch_add(cents.into(), Ordering::Relaxed);
        }
    }

    pub(crate) fn tally(&self) -> Tally {
        let accounts = self
            .accounts
            .iter()
            .map(|cents| cents.load(Ordering::Relaxed))
            .collect();

        let products = self
            .products
            .iter()
            .zip(&self.cents)
            .map(|(steps, cents)| Product {
                steps: steps.each_ref().map(|count| count.load(Ordering::Relaxed)),
                cents: cents.load(Ordering::Relaxed),
            });

        Tally::new(accounts, products.collect(), self.events.load(Ordering::Relaxed))
    }
}
