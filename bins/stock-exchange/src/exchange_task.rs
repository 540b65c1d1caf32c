//! Runs the engine: takes orders, writes the journal, sends answers and prices, and shows the market.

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

use crate::{journal::Journal, prices::Close};

/// The engine, and everything that belongs to it.
pub(crate) struct ExchangeTask<B: Bus> {
    pub(crate) bus: B,
    pub(crate) venue: Venue<B>,
    pub(crate) journal: Journal,
    pub(crate) page: Page,
    pub(crate) restart: Option<Duration>,
    /// Whether all traders have their answers.
    pub(crate) is_over: watch::Receiver<bool>,
    pub(crate) close: Arc<Close>,
    /// Whether all followers have the last prices.
    pub(crate) is_delivered: watch::Receiver<bool>,
    pub(crate) tally: Arc<Mutex<Tally>>,
}

/// The exchange and its journal at the end of the run.
pub(crate) type FinalExchange = anyhow::Result<(Exchange, Journal)>;

/// Counts of what has happened so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    pub(crate) orders: u64,
    pub(crate) trades: u64,
    pub(crate) refused: u64,
    /// Commands that came again, and were not carried out twice.
    pub(crate) repeated: u64,
    pub(crate) lives: u64,
}

/// The name of the exchange on its bus.
pub(crate) const NAME: &str = "market";
/// How often prices are sent, if they have changed.
const QUOTES: Duration = Duration::from_millis(10);
/// One time in this many, all prices are sent, changed or not.
const ALL: u64 = 50;
const FRAMES: Duration = Duration::from_millis(100);
/// The most trades that a page can still show.
const KEPT: usize = 4_096;

impl<B: Bus + Clone> ExchangeTask<B> {
    /// Runs until the run is over, and returns what is left.
    pub(crate) async fn run(mut self) -> FinalExchange {
        let clock = PreciseClock::new();
        let began = clock.now();
        let mut quotes = every(QUOTES);
        let mut frames = every(FRAMES);
        let mut told = 0_u64;
        let mut trades = Vec::new();
        let mut second = (clock.now(), Tally::default(), Tally::default());

        let mut is_over = self.is_over.clone();
        loop {
            tokio::select! {
                batch = self.venue.receive() => {
                    let batch = batch.context("the bus was closed")?;
                    self.journal.write(&batch.journal)?;
                    self.journal.events.add(&batch.events);
                    self.count(&batch.events, batch.repeated, &mut trades);
                    if self.restart.is_some_and(|after| clock.now().since(began) >= after) {
                        // No trader got an answer to these orders, so all of them come again.
                        self.restart().await?;
                        continue;
                    }
                    // A trader without an answer sends the order again.
                    let _ = self.venue.tell(batch).await;
                }
                _ = quotes.tick() => {
                    // If this fails, a newer price follows.
                    let _ = self.venue.quote(told.is_multiple_of(ALL)).await;
                    told += 1;
                }
                _ = frames.tick() => self.show(&mut trades, &mut second, clock.now()),
                () = async { drop(is_over.wait_for(|is_over| *is_over).await) } => break,
            }
        }

        // Prices are final once they have been sent.
        let _ = self.venue.quote(true).await;
        let last: Arc<[Quote]> = self.venue.quotes().collect();
        self.close.send_replace(Some(last));

        while !*self.is_delivered.borrow() {
            let _ = self.venue.quote(true).await;
            quotes.tick().await;
        }

        self.show(&mut trades, &mut second, clock.now());
        Ok((self.venue.into_exchange(), self.journal))
    }

    /// Restores the engine from its journal.
    async fn restart(&mut self) -> anyhow::Result<()> {
        self.restart = None;
        let (exchange, _) = self.journal.replay()?;
        self.venue = Venue::open(self.bus.clone(), NAME, exchange).await?;
        self.tally.lock().lives += 1;
        Ok(())
    }

    fn count(&self, events: &[Event], repeated: u64, trades: &mut Vec<Trade>) {
        let mut tally = self.tally.lock();
        tally.repeated += repeated;

        for event in events {
            match event {
                Event::Trade(trade) => {
                    tally.trades += 1;
                    trades.push(*trade);
                }
                Event::Answer(answer) => {
                    tally.orders += 1;
                    tally.refused += u64::from(matches!(answer.outcome, Outcome::Refused(_)));
                }
            }
        }

        trades.drain(..trades.len().saturating_sub(KEPT));
    }

    fn show(&self, trades: &mut Vec<Trade>, second: &mut (Time, Tally, Tally), now: Time) {
        let tally = *self.tally.lock();
        let (since, before, rate) = second;

        let passed = now.since(*since).as_secs_f64();
        if passed >= 1.0 {
            let per_s = |now: u64, before: u64| ((now - before) as f64 / passed) as u64;
            let orders = per_s(tally.orders, before.orders);
            let trades = per_s(tally.trades, before.trades);

            *rate = Tally {
                orders,
                trades,
                ..tally
            };

            *since = now;
            *before = tally;
        }

        let figures = [
            ("Orders a second", quantity(rate.orders as f64)),
            ("Trades a second", quantity(rate.trades as f64)),
            ("Orders", grouped(tally.orders)),
            ("Trades", grouped(tally.trades)),
            ("Traders", grouped(self.venue.exchange().setup().traders.into())),
        ];

        // Numbers and names can always be serialized.
        let _ = self
            .page
            .show(self.venue.exchange(), self.venue.quotes(), trades, &figures);
        trades.clear();
    }
}

fn every(time: Duration) -> Interval {
    let mut interval = interval(time);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}
