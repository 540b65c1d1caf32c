//! The exchange side of a load run: one task that takes orders from the bus, writes the journal, publishes
//! responses and prices, and updates the page.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use bench::__private::format::{grouped, quantity};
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
    /// The matching engine, connected to the bus.
    pub(crate) venue: Venue<B>,
    pub(crate) journal: Journal,
    pub(crate) page: Page,
    /// After this time, the engine is dropped and restored from its journal, once.
    pub(crate) restart_after: Option<Duration>,
    /// Whether all traders have their responses.
    pub(crate) traders_done: watch::Receiver<bool>,
    /// Gets the prices after the last order, so that subscribers know which prices to wait for.
    pub(crate) final_quotes: Arc<FinalQuotes>,
    /// Whether all subscribers have the last prices.
    pub(crate) prices_delivered: watch::Receiver<bool>,
    pub(crate) counts: Arc<Mutex<Counts>>,
}

/// The exchange and its journal at the end of the run.
pub(crate) type FinalExchange = anyhow::Result<(Exchange, Journal)>;

/// Counts of what has happened so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) orders: u64,
    /// How often the engine has taken orders from the bus. It takes all that wait.
    pub(crate) round_trips: u64,
    pub(crate) trades: u64,
    pub(crate) refused: u64,
    /// Commands that came again, and were not executed twice.
    pub(crate) repeated: u64,
    /// How often the engine was started.
    pub(crate) starts: u64,
}

/// The name of the exchange on its bus.
pub(crate) const EXCHANGE_NAME: &str = "market";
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
        let start = clock.now();
        let mut quote_timer = every(QUOTE_INTERVAL);
        let mut page_timer = every(PAGE_INTERVAL);
        let mut quote_rounds = 0_u64;
        let mut trades = Vec::new();
        let mut rates = Rates::new(start);

        let mut traders_done = self.traders_done.clone();
        loop {
            tokio::select! {
                batch = self.venue.receive() => {
                    let batch = batch.context("the bus was closed")?;
                    self.journal.write(&batch.journal)?;
                    self.journal.events.add(&batch.events);
                    self.count(&batch.events, batch.repeated, &mut trades);
                    if self.restart_after.is_some_and(|after| clock.now().since(start) >= after) {
                        // Simulates a crash after the journal was written: the responses to this batch are
                        // never sent, so the traders send these orders again.
                        self.restart().await?;
                        continue;
                    }
                    // An error is ignored, because a trader without a response sends the order again.
                    let _ = self.venue.publish(batch).await;
                }
                _ = quote_timer.tick() => {
                    let include_unchanged = quote_rounds.is_multiple_of(FULL_QUOTE_EVERY);
                    // If this fails, a newer price follows.
                    let _ = self.venue.publish_quotes(include_unchanged).await;
                    quote_rounds += 1;
                }
                _ = page_timer.tick() => self.update_page(&mut trades, &mut rates, clock.now()),
                // `wait_for` returns a lock guard, which must not be held across the awaits of the other
                // branches.
                () = async { drop(traders_done.wait_for(|done| *done).await) } => break,
            }
        }

        self.deliver_final_quotes(&mut quote_timer).await;
        self.update_page(&mut trades, &mut rates, clock.now());
        Ok((self.venue.into_exchange(), self.journal))
    }

    /// Announces the prices after the last order, and repeats them until every subscriber has them: the bus
    /// may lose messages.
    async fn deliver_final_quotes(&mut self, timer: &mut Interval) {
        self.publish_all_quotes().await;
        // The call above has also updated the best prices in the venue's quotes, so these are final.
        let quotes: Arc<[Quote]> = self.venue.quotes().collect();
        self.final_quotes.send_replace(Some(quotes));

        while !*self.prices_delivered.borrow() {
            self.publish_all_quotes().await;
            timer.tick().await;
        }
    }

    /// Publishes the prices of all symbols. An error is ignored, because the caller repeats the call.
    async fn publish_all_quotes(&mut self) {
        let include_unchanged = true;
        let _ = self.venue.publish_quotes(include_unchanged).await;
    }

    /// Restores the engine from its journal.
    async fn restart(&mut self) -> anyhow::Result<()> {
        self.restart_after = None;
        let (exchange, _) = self.journal.replay()?;
        self.venue = Venue::open(self.bus.clone(), EXCHANGE_NAME, exchange).await?;
        self.counts.lock().starts += 1;
        Ok(())
    }

    /// Counts the events of a batch, and keeps its trades for the page.
    fn count(&self, events: &[Event], repeated: u64, trades: &mut Vec<Trade>) {
        let mut counts = self.counts.lock();
        counts.repeated += repeated;
        counts.round_trips += 1;

        for event in events {
            match event {
                Event::Trade(trade) => {
                    counts.trades += 1;
                    trades.push(*trade);
                }
                Event::Response(response) => {
                    counts.orders += 1;
                    counts.refused += u64::from(matches!(response.outcome, Outcome::Refused(_)));
                }
            }
        }

        trades.drain(..trades.len().saturating_sub(MAX_PAGE_TRADES));
    }

    /// Updates the page, and clears the trades that it has got.
    fn update_page(&self, trades: &mut Vec<Trade>, rates: &mut Rates, now: Time) {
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
    start: Time,
    start_counts: Counts,
    orders_per_s: f64,
    trades_per_s: f64,
}

impl Rates {
    fn new(now: Time) -> Self {
        Self {
            start: now,
            start_counts: Counts::default(),
            orders_per_s: 0.0,
            trades_per_s: 0.0,
        }
    }

    fn update(&mut self, counts: Counts, now: Time) {
        let seconds = now.since(self.start).as_secs_f64();
        if seconds < 1.0 {
            return;
        }

        self.orders_per_s = ((counts.orders - self.start_counts.orders) as f64 / seconds).floor();
        self.trades_per_s = ((counts.trades - self.start_counts.trades) as f64 / seconds).floor();
        self.start = now;
        self.start_counts = counts;
    }
}

fn every(period: Duration) -> Interval {
    let mut interval = interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}
