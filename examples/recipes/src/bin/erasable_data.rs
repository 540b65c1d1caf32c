//! Keeps personal data erasable, although you cannot delete events: `erasable_data [STORAGE]`.
//!
//! Personal data lives in an ordinary table, and events refer to it by a number. Keep it out of aggregate keys,
//! command ids and metadata too. A hash of an email address is no substitute, because anyone can recompute it.
//!
//! Needs `cqrs` (features `json`, and `disk` or a server), `anyhow`, `serde` (`derive`) and `tokio` (`full`).

#![expect(clippy::print_stdout, reason = "an example")]

use std::{collections::BTreeMap, convert::Infallible, env, time::Duration};

use cqrs::{Aggregate, Aggregates, Backend, EventError, Projection, Recorded, View};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
enum CustomerEvent {
    Paid { cents: u64 },
}

cqrs::json_event!(CustomerEvent { Paid = "paid" 1 });

/// Stands in for your aggregate. Its key is the customer's number, which you must never reuse.
#[derive(Clone, Default)]
struct Customer;

impl Aggregate for Customer {
    const CATEGORY: &'static str = "customer";
    type Command = u64;
    type Event = CustomerEvent;
    type Error = Infallible;

    fn handle(&self, &cents: &u64) -> Result<Vec<CustomerEvent>, Infallible> {
        Ok(vec![CustomerEvent::Paid { cents }])
    }

    fn apply(&mut self, _: &CustomerEvent) {}
}

/// The read model has no personal data either, so erasing a customer needs no rebuild.
#[derive(Default)]
struct Revenue(BTreeMap<String, u64>);

impl Projection for Revenue {
    fn apply(&mut self, event: &Recorded<'_>) -> Result<(), EventError> {
        if event.category() == Customer::CATEGORY {
            let CustomerEvent::Paid { cents } = event.decode()?;
            *self.0.entry(event.key().to_owned()).or_default() += cents;
        }
        Ok(())
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let storage = env::args().nth(1).unwrap_or("memory:".into());
    let backend = Backend::open(&storage).await?;
    let store = cqrs::open(&backend, "shop").await?;
    let customers = Aggregates::<Customer, _>::new(&store);

    // Stands in for your table. Insert the row before the first event, so that a missing row means "erased".
    let mut emails = BTreeMap::from([("1001", "ann@example.org"), ("1002", "bob@example.org")]);
    customers.execute("1001", 500).await?;
    customers.execute("1002", 300).await?;

    // To erase Ann, delete her row. You can still replay all events.
    emails.remove("1001");
    let revenue = View::follow(&store, Revenue::default());
    revenue.ready(Duration::from_mins(1)).await?;

    // Look personal data up when you answer a query or send a mail, and expect it to be missing.
    for (customer, cents) in revenue.read(|revenue| revenue.0.clone()) {
        let email = emails.get(customer.as_str()).unwrap_or(&"an erased customer");
        println!("{email} paid {cents} cents");
    }
    Ok(backend.close().await?)
}
