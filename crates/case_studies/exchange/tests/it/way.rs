//! Gateways and venue over a bus that loses and repeats messages.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::{ErrorKind, Result};
use exchange::{
    Action, Exchange, Gateway, Kind, Order, Outcome, Prices, Side, Venue,
    journal::{Replay, header},
};
use pubsub::{Bus, Memory, Message, Options, Outcomes, Pattern, Subscription, backend::Capability};
use testkit::SplitMix64;
use tokio::time::timeout;

use super::engine::{action, setup};

const TIMEOUT: Duration = Duration::from_millis(3);
const LONG: Duration = Duration::from_secs(30);

/// Of every five messages, it loses one and repeats another.
#[derive(Clone, Debug)]
struct Lossy(Memory, Arc<AtomicU64>);

impl Bus for Lossy {
    fn capability(&self) -> Capability {
        self.0.capability()
    }

    async fn publish(&self, message: Message) -> Result<()> {
        match self.1.fetch_add(1, Ordering::Relaxed) % 5 {
            0 => Ok(()),
            1 => {
                self.0.publish(message.clone()).await?;
                self.0.publish(message).await
            }
            _ => self.0.publish(message).await,
        }
    }

    async fn publish_batch(&self, messages: Vec<Message>) -> Outcomes<()> {
        let mut results = Vec::new();
        for message in messages {
            results.push(self.publish(message).await);
        }
        results.into()
    }

    async fn subscribe(&self, pattern: &Pattern, options: Options) -> Result<Subscription> {
        self.0.subscribe(pattern, options).await
    }

    async fn health(&self) -> Result<()> {
        self.0.health().await
    }

    async fn close(&self) -> Result<()> {
        self.0.close().await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_order_is_answered_once_though_messages_get_lost_and_the_venue_starts_again() {
    const TRADERS: u32 = 12;
    const ORDERS: u64 = 40;

    let bus = Lossy(Memory::new(), Arc::default());
    let exchange = Exchange::new(setup(TRADERS)).unwrap();
    let mut journal = header(exchange.setup());
    let mut venue = Venue::open(bus.clone(), "test", exchange).await.unwrap();

    let gateways = [0, 1].map(|gateway| {
        let bus = bus.clone();
        async move {
            Arc::new(
                Gateway::open(bus, "test", &format!("g{gateway}"), TIMEOUT)
                    .await
                    .unwrap(),
            )
        }
    });

    let [one, other] = gateways;
    let gateways = [one.await, other.await];

    let trading = (0..TRADERS).map(|number| {
        let gateway = Arc::clone(&gateways[number as usize % 2]);
        tokio::spawn(async move {
            let mut trader = gateway.trader(number).unwrap();
            let mut random = SplitMix64(number.into());

            let mut known = vec![];
            for order in 1..=ORDERS {
                let response = trader
                    .send(number % 3, action(&mut random, &known))
                    .await
                    .unwrap();
                assert_eq!((response.trader, response.number), (number, order));
                if let Outcome::Placed(placed) = response.outcome {
                    known.extend(placed.resting);
                }
            }
        })
    });

    let trading: Vec<_> = trading.collect();
    let mut repeated = 0;
    let mut lives = 1;
    let all = u64::from(TRADERS) * ORDERS;

    let done = |exchange: &Exchange| -> u64 {
        (0..TRADERS)
            .map(|trader| exchange.last(trader).unwrap().number)
            .sum()
    };

    let venue = timeout(LONG, async {
        while !trading.iter().all(tokio::task::JoinHandle::is_finished) {
            let Ok(batch) = timeout(TIMEOUT, venue.receive()).await else {
                continue;
            };

            let batch = batch.unwrap();
            journal.extend_from_slice(&batch.journal);
            repeated += batch.repeated;

            if done(venue.exchange()) > all / 2 && lives == 1 {
                // The venue stops before it publishes this batch, and is rebuilt from its journal.
                let mut replay = Replay::default();
                assert!(replay.read(&journal, |_| {}).unwrap().is_empty());
                drop(venue);
                venue = Venue::open(bus.clone(), "test", replay.into_exchange().unwrap())
                    .await
                    .unwrap();
                lives = 2;
                continue;
            }

            venue.publish(batch).await.unwrap();
            venue.publish_quotes(false).await.unwrap();
        }

        venue
    })
    .await
    .unwrap();

    for trading in trading {
        trading.await.unwrap();
    }

    assert_eq!((done(venue.exchange()), lives), (all, 2));
    assert!(repeated > 0);
    venue.exchange().audit().unwrap();
}

#[tokio::test]
async fn a_slow_reader_of_prices_gets_the_newest() {
    let bus = Memory::new();
    let mut venue = Venue::open(bus.clone(), "test", Exchange::new(setup(2)).unwrap())
        .await
        .unwrap();
    let mut prices = Prices::follow(&bus, "test").await.unwrap();
    let gateway = Gateway::open(bus.clone(), "test", "g", LONG).await.unwrap();

    let trading = tokio::spawn(async move {
        let mut trader = gateway.trader(0).unwrap();
        for price in 1_000..1_050 {
            let order = Order {
                side: Side::Buy,
                kind: Kind::Limit,
                price,
                quantity: 1,
            };
            let _ = trader.send(1, Action::Place(order)).await.unwrap();
        }
    });

    while !trading.is_finished() {
        let Ok(batch) = timeout(TIMEOUT, venue.receive()).await else {
            continue;
        };
        venue.publish(batch.unwrap()).await.unwrap();
        venue.publish_quotes(false).await.unwrap();
    }

    trading.await.unwrap();
    bus.close().await.unwrap();

    // The newest quote of each symbol.
    let mut newest = Vec::new();
    while let Some(quote) = prices.next().await {
        newest.push((quote.symbol, quote.bid));
    }

    newest.sort_unstable();
    assert_eq!(newest, [(0, 0), (1, 1_049), (2, 0)]);
    assert!(prices.skipped() > 40);
}

#[tokio::test]
async fn a_command_that_arrives_before_the_bus_closes_reaches_the_journal() {
    let bus = Memory::new();
    let exchange = Exchange::new(setup(2)).unwrap();
    let mut venue = Venue::open(bus.clone(), "test", exchange).await.unwrap();
    let gateway = Gateway::open(bus.clone(), "test", "g", LONG).await.unwrap();
    let mut trader = gateway.trader(0).unwrap();
    let order = Order {
        side: Side::Buy,
        kind: Kind::Limit,
        price: 1_000,
        quantity: 1,
    };
    tokio::spawn(async move { trader.send(1, Action::Place(order)).await });

    // The trader first asks for its last number, and sends the order after the response.
    let resume = venue.receive().await.unwrap();
    venue.publish(resume).await.unwrap();
    let everything = Pattern::parse(">").unwrap();
    let mut published = bus.subscribe(&everything, Options::new()).await.unwrap();
    timeout(LONG, published.next()).await.unwrap();
    bus.close().await.unwrap();

    let batch = venue.receive().await.unwrap();
    assert!(!batch.journal.is_empty());
    assert!(venue.receive().await.is_none());
}

#[tokio::test]
async fn traders_are_told_when_the_way_is_closed() {
    let bus = Memory::new();
    let gateway = Gateway::open(bus.clone(), "test", "g", TIMEOUT).await.unwrap();
    let mut trader = gateway.trader(0).unwrap();
    assert_eq!(gateway.trader(0).unwrap_err().kind(), ErrorKind::Conflict);

    let waiting = tokio::spawn(async move { trader.send(0, Action::Resume).await });
    // There is no venue to respond.
    tokio::task::yield_now().await;
    bus.close().await.unwrap();

    let error = timeout(LONG, waiting).await.unwrap().unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Closed);
    assert!(gateway.trader(0).is_ok());

    assert_eq!(
        Gateway::open(Memory::new(), "a.b", "g", TIMEOUT)
            .await
            .unwrap_err()
            .kind(),
        ErrorKind::Invalid
    );
}
