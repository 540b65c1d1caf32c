//! The exchange side of a load run: one task that takes orders from the bus, writes the journal, publishes
//! responses and prices, and updates the page.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use bench::format::{grouped, quantity};
use clock::{Clock, PreciseClock, Time};
use exchange::{Exchange, Outcome, Quote, Trade, Venue, journal::Event, page::Page};
use parking_lot::Mutex;
use pubsub::Bus;
use tokio::{
    sync::watch,
    time::{Interval, MissedTickBehavior, interval},
};

use crate::{journal::Journal, prices::FinalQuotes};

/// The engine, and everything that belongs to it.
pub(crate) struct ExchangeTask<B: Bus> {
    pub(crate) bus: B,
    pub(crate) venue: Venue<B>,
    pub(crate) journal: Journal,
    pub(crate) page: Page,
    /// After this time, the engine is dropped and restored from its journal, once.
    pub(crate) restart: Option<Duration>,
    /// Whether all traders have their responses.
    pub(crate) is_over: watch::Receiver<bool>,
    pub(crate) final_quotes: Arc<FinalQuotes>,
    /// Whether all subscribers have the last prices.
    pub(crate) is_delivered: watch::Receiver<bool>,
    pub(crate) counts: Arc<Mutex<Counts>>,
}

/// The exchange and its journal at the end of the run.
pub(crate) type FinalExchange = anyhow::Result<(Exchange, Journal)>;

/// Counts of what has happened so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) orders: u64,
    pub(crate) trades: u64,
    pub(crate) refused: u64,
    /// Commands that came again, and were not executed twice.
    pub(crate) repeated: u64,
    /// How often the engine was started.
    pub(crate) starts: u64,
}

/// The name of the exchange on its bus.
pub(crate) const NAME: &str = "market";
/// How often prices are sent, if they have changed.
const QUOTE_INTERVAL: Duration = Duration::from_millis(10);
/// One time in this many, all prices are sent, changed or not.
const FULL_QUOTE_EVERY: u64 = 50;
const PAGE_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of trades that are kept for the next update of the page.
const MAX_PAGE_TRADES: usize = 4_096;

impl<B: Bus + Clone> ExchangeTask<B> {
    /// Runs until the run is over, and returns what is left.
    pub(crate) async fn run(mut self) -> FinalExchange {
        let clock = PreciseClock::new();
        let began = clock.now();
        let mut quotes = every(QUOTE_INTERVAL);
        let mut page_updates = every(PAGE_INTERVAL);
        let mut quote_rounds = 0_u64;
        let mut trades = Vec::new();
        let mut rates = Rates::new(began);

        let mut is_over = self.is_over.clone();
        loop {
            tokio::select! {
                batch = self.venue.receive() => {
                    let batch = batch.context("the bus was closed")?;
                    self.journal.write(&batch.journal)?;
                    self.journal.events.add(&batch.events);
                    self.count(&batch.events, batch.repeated, &mut trades);
                    if self.restart.is_some_and(|after| clock.now().since(began) >= after) {
                        // Simulates a crash after the journal was written: the responses to this batch are
                        // never sent, so the traders send these orders again.
                        self.restart().await?;
                        continue;
                    }
                    // A trader without a response sends the order again.
                    let _ = self.venue.publish(batch).await;
                }
                _ = quotes.tick() => {
                    // If this fails, a newer price follows.
                    let _ = self.venue.publish_quotes(quote_rounds.is_multiple_of(FULL_QUOTE_EVERY)).await;
                    quote_rounds += 1;
                }
                _ = page_updates.tick() => self.show(&mut trades, &mut rates, clock.now()),
                () = async { drop(is_over.wait_for(|is_over| *is_over).await) } => break,
            }
        }

        // No more orders come, so these prices are final. `true` sends all, changed or not.
        let _ = self.venue.publish_quotes(true).await;
        let last: Arc<[Quote]> = self.venue.quotes().collect();
        self.final_quotes.send_replace(Some(last));

        // The bus may lose them, so they are repeated until every subscriber has them.
        while !*self.is_delivered.borrow() {
            let _ = self.venue.publish_quotes(true).await;
            quotes.tick().await;
        }

        self.show(&mut trades, &mut rates, clock.now());
        Ok((self.venue.into_exchange(), self.journal))
    }

    /// Restores the engine from its journal.
    async fn restart(&mut self) -> anyhow::Result<()> {
        self.restart = None;
        let (exchange, _) = self.journal.replay()?;
        self.venue = Venue::open(self.bus.clone(), NAME, exchange).await?;
        self.counts.lock().starts += 1;
        Ok(())
    }

    /// Counts the events of a batch, and keeps its trades for the page.
    fn count(&self, events: &[Event], repeated: u64, trades: &mut Vec<Trade>) {
        let mut counts = self.counts.lock();
        counts.repeated += repeated;

        for event in events {
            match event {
                Event::Trade(trade) => {
                    counts.trades += 1;
                    trades.push(*trade);
                }
                Event::Answer(response) => {
                    counts.orders += 1;
                    counts.refused += u64::from(matches!(response.outcome, Outcome::Refused(_)));
                }
            }
        }

        trades.drain(..trades.len().saturating_sub(MAX_PAGE_TRADES));
    }

    /// Updates the page, and clears the trades that it has got.
    fn show(&self, trades: &mut Vec<Trade>, rates: &mut Rates, now: Time) {
        let counts = *self.counts.lock();
        rates.update(counts, now);

        let figures = [
            ("Orders a second", quantity(rates.orders_per_s)),
            ("Trades a second", quantity(rates.trades_per_s)),
            ("Orders", grouped(counts.orders)),
            ("Trades", grouped(counts.trades)),
            ("Traders", grouped(self.venue.exchange().setup().traders.into())),
        ];

        // Numbers and names can always be serialized.
        let _ = self
            .page
            .show(self.venue.exchange(), self.venue.quotes(), trades, &figures);
        trades.clear();
    }
}

/// The rates that the page shows, measured over about a second.
struct Rates {
    /// When the current measurement began, and the counts at that time.
    since: Time,
    counts: Counts,
    orders_per_s: f64,
    trades_per_s: f64,
}

impl Rates {
    fn new(now: Time) -> Self {
        Self {
            since: now,
            counts: Counts::default(),
            orders_per_s: 0.0,
            trades_per_s: 0.0,
        }
    }

    fn update(&mut self, counts: Counts, now: Time) {
        let seconds = now.since(self.since).as_secs_f64();
        if seconds < 1.0 {
            return;
        }

        self.orders_per_s = ((counts.orders - self.counts.orders) as f64 / seconds).floor();
        self.trades_per_s = ((counts.trades - self.counts.trades) as f64 / seconds).floor();
        self.since = now;
        self.counts = counts;
    }
}

fn every(period: Duration) -> Interval {
    let mut interval = interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}
