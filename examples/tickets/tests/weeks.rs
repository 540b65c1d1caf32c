//! Orders that are repeated or recovered long after they began, when the bank has forgotten their idempotency keys.

use std::{future::pending, sync::Arc, time::Duration};

use axum::{Router, http::Uri};
use circuit_breaker::CircuitBreaker;
use cqrs::{Aggregates, Backend};
use parking_lot::Mutex;
use saga::ManualClock;
use testkit::Failed;
use tokio::{net::TcpListener, task::yield_now, time::timeout};

use sale::{Sale, Sales, Shop};

#[expect(dead_code, reason = "the tests need no read model")]
#[path = "../src/concert.rs"]
mod concert;
#[expect(dead_code, reason = "the tests need no routes")]
#[path = "../src/sale.rs"]
mod sale;

const ORDER: &str = "abba.ann.1";
const HOUR: Duration = Duration::from_hours(1);

#[tokio::test]
async fn an_order_that_is_repeated_after_a_year_is_not_charged_again() -> Result<(), Failed> {
    let world = World::new().await?;
    let sales = world.open_shop(Bank::Responds).await?;
    assert!(sales.execute(ORDER, order()).await?.is_completed());

    // This removes the orders whose retention has passed.
    world.clock.advance(365 * 24 * HOUR);
    testkit::fast_forward(timeout(HOUR, sales.watch(HOUR)))
        .await
        .unwrap_err();

    assert!(sales.execute_or_join(ORDER, order()).await?.is_completed());
    assert_eq!(*world.requests.lock(), ["/charge"]);
    Ok(())
}

#[tokio::test]
async fn an_interrupted_charge_is_repeated_only_while_the_bank_remembers_its_key() -> Result<(), Failed> {
    for (hours, second_request) in [(11, "/charge"), (24, "/refund")] {
        let world = World::new().await?;
        let stuck = world.open_shop(Bank::Hangs).await?;
        stuck.start(ORDER, order()).await?;
        while world.requests.lock().is_empty() {
            yield_now().await;
        }

        let successor = world.open_shop(Bank::Responds).await?;
        world.clock.advance(hours * HOUR);
        let _ = successor.take_over().await?;
        assert_eq!(*world.requests.lock(), ["/charge", second_request]);
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq)]
enum Bank {
    Responds,
    Hangs,
}

/// What the replicas of a shop share.
struct World {
    backend: Backend,
    clock: ManualClock,
    /// The paths of the requests to the bank.
    requests: Arc<Mutex<Vec<String>>>,
}

impl World {
    async fn new() -> Result<Self, Failed> {
        Ok(Self {
            backend: Backend::open("memory:").await?,
            clock: ManualClock::new(),
            requests: Arc::default(),
        })
    }

    async fn open_shop(&self, bank: Bank) -> Result<Sales, Failed> {
        let requests = Arc::clone(&self.requests);
        let router = Router::new().fallback(move |uri: Uri| async move {
            requests.lock().push(uri.to_string());
            if bank == Bank::Hangs {
                pending::<()>().await;
            }
        });
        let listener = TcpListener::bind("127.0.0.1:0").await?;

        let shop = Shop {
            concerts: Aggregates::new(&cqrs::open(&self.backend, "shop").await?),
            paid: streams::open(&self.backend, "paid").await?,
            http: reqwest::Client::builder().no_proxy().build()?,
            bank: format!("http://{}", listener.local_addr()?),
            breaker: CircuitBreaker::new(10, HOUR),
        };
        tokio::spawn(axum::serve(listener, router).into_future());

        let log = saga::open(&self.backend, "shop").await?;
        Ok(sale::engine(shop, log).clock(self.clock.clone()).build()?)
    }
}

fn order() -> Sale {
    Sale {
        order: ORDER.into(),
        concert: "abba".into(),
        customer: "ann".into(),
        seat: 0,
    }
}
