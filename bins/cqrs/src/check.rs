//! The expected contents of the read models, computed in two ways that share no code with them.
//!
//! The `Oracle` adds up the commands that were acknowledged to clients. `Logs` adds up the events that are in
//! the store. Both give a `Tally`, so they can be compared with each other and with the read models.
//!
//! The store has one *log* of events for each shard. A *stream* is the events of one account or order.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use cqrs::{Checkpoint, Feed, Recorded};
use hashbrown::HashMap;

use crate::{
    account::AccountEvent,
    decimal_key,
    order::{Item, OrderEvent, PRODUCTS, Step},
    read_models::Product,
};

/// The sums over all events.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Tally {
    pub(crate) events: u64,
    /// Balances in cents by account number, without trailing zeros, so that equal tallies have equal lengths.
    pub(crate) accounts: Vec<i64>,
    /// For each product, the number of orders that reached each step, and the revenue.
    pub(crate) products: Vec<Product>,
}

/// The contents of the logs.
#[derive(Debug, Default)]
pub(crate) struct Logs {
    pub(crate) tally: Tally,
    /// The position of the last event in each log.
    pub(crate) end: Checkpoint,
    pub(crate) streams: usize,
    /// The first inconsistency, if there is one.
    pub(crate) fault: Option<String>,
}

/// Counts the responses to clients on many threads.
#[derive(Debug)]
pub(crate) struct Oracle {
    events: AtomicU64,
    accounts: Box<[AtomicI64]>,
    /// For each product, the number of orders that reached each step.
    products: Box<[[AtomicU64; Step::ALL.len()]]>,
    /// For each product, the revenue from shipped orders.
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
    pub(crate) fn open_orders(&self) -> u64 {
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
        let mut reader = LogReader {
            products: vec![Product::default(); PRODUCTS],
            ..LogReader::default()
        };

        for shard in 0..store.capability().shards {
            loop {
                let batch = store.read_shard(shard, reader.logs.end.at(shard), 1_024).await?;
                if batch.is_empty() {
                    break;
                }

                for event in batch.iter() {
                    reader.add(shard, &event);
                }
            }
        }

        let LogReader {
            mut logs,
            versions,
            accounts,
            products,
        } = reader;
        logs.streams = versions.len();
        logs.tally = Tally::new(accounts, products, logs.end.total());
        Ok(logs)
    }
}

/// The sums so far, while the logs are read.
#[derive(Default)]
struct LogReader {
    logs: Logs,
    /// The last version of each stream, by whether it is an account, and by its number.
    versions: HashMap<(bool, u64), u64>,
    accounts: Vec<i64>,
    products: Vec<Product>,
}

impl LogReader {
    fn add(&mut self, shard: u32, event: &Recorded<'_>) {
        // The key of a stream is the number of its account or order.
        let Ok(key) = decimal_key::read(event.key()) else {
            self.logs
                .fault
                .get_or_insert_with(|| format!("{event:?} has a key that is no number"));
            self.logs.end.advance(event.position());
            return;
        };
        let is_account = event.category() == "account";

        // Each event must be the next one both in its log and in its stream.
        let last = self.versions.entry((is_account, key)).or_default();
        if event.position().number != self.logs.end.at(shard) + 1 || event.version() != *last + 1 {
            self.logs
                .fault
                .get_or_insert_with(|| format!("{event:?} after version {last}"));
        }
        *last = event.version();
        self.logs.end.advance(event.position());

        // An event that cannot be decoded adds to no sum.
        if is_account && let Ok(change) = event.decode::<AccountEvent>() {
            self.add_to_account(key as usize, change);
        } else if let Ok(OrderEvent { step, item }) = event.decode() {
            self.add_to_product(step, item);
        }
    }

    fn add_to_account(&mut self, account: usize, event: AccountEvent) {
        if self.accounts.len() <= account {
            self.accounts.resize(account + 1, 0);
        }
        self.accounts[account] += event.change();
    }

    fn add_to_product(&mut self, step: Step, item: Item) {
        let product = &mut self.products[usize::from(item.product)];
        product.steps[step as usize] += 1;
        if step == Step::Ship {
            product.cents += u64::from(item.cents);
        }
    }
}

impl Oracle {
    /// Continues from the existing events.
    pub(crate) fn new(tally: &Tally, accounts: u64) -> Self {
        let balance_of = |account: usize| tally.accounts.get(account).copied().unwrap_or(0);
        let steps = |product: &Product| product.steps.map(AtomicU64::new);

        Self {
            events: AtomicU64::new(tally.events),
            accounts: (0..tally.accounts.len().max(accounts as usize))
                .map(|account| AtomicI64::new(balance_of(account)))
                .collect(),
            products: tally.products.iter().map(steps).collect(),
            cents: tally
                .products
                .iter()
                .map(|product| AtomicU64::new(product.cents))
                .collect(),
        }
    }

    /// Counts an acknowledged command on an account.
    pub(crate) fn record_account_event(&self, account: u64, event: AccountEvent) {
        self.events.fetch_add(1, Ordering::Relaxed);
        self.accounts[account as usize].fetch_add(event.change(), Ordering::Relaxed);
    }

    /// Counts an acknowledged step of an order.
    pub(crate) fn record_order_step(&self, order: u64, step: Step) {
        let Item { product, cents } = Item::of_order(order);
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
