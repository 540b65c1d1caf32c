//! The read models of the load test, which are built from events: the balances of accounts, and the sales of
//! products.

use cqrs::{EventError, Projection, Recorded};
use hashbrown::HashMap;

use crate::{
    account::AccountEvent,
    args::MAX_ACCOUNTS,
    decimal_key,
    order::{OrderEvent, PRODUCTS, Step},
};

/// The balance of each account, by number.
#[derive(Debug, Default)]
pub(crate) struct Balances {
    pub(crate) accounts: Vec<Balance>,
    /// An injected fault, which the checks must find: the read model skips the event with this number,
    /// counted from 1 among the events of accounts.
    pub(crate) skipped_event: Option<u64>,
    /// The number of events of accounts so far.
    events: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Balance {
    pub(crate) cents: i64,
    /// The version of the account at this balance.
    pub(crate) version: u64,
}

impl Balances {
    pub(crate) fn skipping(skipped_event: Option<u64>) -> Self {
        Self {
            skipped_event,
            ..Self::default()
        }
    }
}

impl Projection for Balances {
    fn apply(&mut self, event: &Recorded<'_>) -> Result<(), EventError> {
        if event.category() != "account" {
            return Ok(());
        }

        let account = decimal_key::read(event.key())?;
        let change = event.decode::<AccountEvent>()?.change();

        if account >= MAX_ACCOUNTS {
            return Err(EventError::new("there is no such account"));
        }

        let account = account as usize;
        if self.accounts.len() <= account {
            self.accounts.resize(account + 1, Balance::default());
        }

        self.events += 1;

        if self.skipped_event != Some(self.events) {
            let balance = &mut self.accounts[account];
            balance.cents += change;
            balance.version = event.version();
        }

        Ok(())
    }
}

/// The number of orders of each product by step, and the open orders.
#[derive(Debug)]
pub(crate) struct Sales {
    pub(crate) products: Vec<Product>,
    /// The last step of each order that is neither shipped nor cancelled.
    open: HashMap<u64, Step>,
}

/// The number of orders that reached each step, and the revenue from shipped ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Product {
    pub(crate) steps: [u64; Step::ALL.len()],
    pub(crate) cents: u64,
}

impl Default for Sales {
    fn default() -> Self {
        Self {
            products: vec![Product::default(); PRODUCTS],
            open: HashMap::new(),
        }
    }
}

impl Sales {
    pub(crate) fn open_orders(&self) -> u64 {
        self.open.len() as u64
    }
}

impl Projection for Sales {
    fn apply(&mut self, event: &Recorded<'_>) -> Result<(), EventError> {
        if event.category() != "order" {
            return Ok(());
        }

        let order = decimal_key::read(event.key())?;
        let OrderEvent { step, item } = event.decode()?;
        let product = self.products.get_mut(usize::from(item.product));
        let product = product.ok_or_else(|| EventError::new("there is no such product"))?;
        product.steps[step as usize] += 1;

        match step {
            Step::Ship | Step::Cancel => _ = self.open.remove(&order),
            Step::Place | Step::Pay | Step::Pack => _ = self.open.insert(order, step),
        }

        if step == Step::Ship {
            product.cents += u64::from(item.cents);
        }
        Ok(())
    }
}
