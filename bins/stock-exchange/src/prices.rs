//! Prices in a load run: what the simulated traders think that symbols are worth, and the subscribers that
//! read the prices which the exchange publishes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use bench::Rng;
use exchange::{Prices, Quote};
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval, sleep},
};

/// What the traders think that each symbol is worth, by the index of the symbol.
pub(crate) struct Values(Box<[Value]>);

struct Value {
    /// The value in ticks, the unit of prices.
    ticks: AtomicU32,
    /// How often traders have read the value since it last changed.
    decisions: AtomicU32,
}

/// The last quote of each symbol, by its index; `None` until the market has closed.
pub(crate) type FinalQuotes = watch::Sender<Option<Arc<[Quote]>>>;

/// The pause of the slow reader after each price.
const SLOW_READ_DELAY: Duration = Duration::from_millis(20);
/// How often values change.
const DRIFT_INTERVAL: Duration = Duration::from_millis(50);
/// The minimum number of decisions on a symbol between two changes of its value. So its book keeps up with
/// the value, however few orders there are.
const MIN_DECISIONS: u32 = 1_000;

impl Values {
    pub(crate) fn new(symbols: usize) -> Self {
        let value = |symbol| Value {
            // Arbitrary initial values, which differ between symbols.
            ticks: AtomicU32::new(2_000 + 3_700 * (symbol % 16) as u32),
            decisions: AtomicU32::new(0),
        };
        Self((0..symbols as u64).map(value).collect())
    }

    /// The value of a symbol in ticks. Counts the call as a decision of a trader.
    pub(crate) fn consult(&self, symbol: u32) -> u32 {
        let value = &self.0[symbol as usize];
        value.decisions.fetch_add(1, Ordering::Relaxed);
        value.ticks.load(Ordering::Relaxed)
    }

    /// Changes the values at intervals, until the future is dropped.
    pub(crate) async fn drift(self: Arc<Self>, seed: u64) {
        let mut timer = interval(DRIFT_INTERVAL);
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);

        // The second argument is the index of an operation. No operation has this one.
        let mut rng = Rng::new(seed, u64::MAX);
        loop {
            timer.tick().await;
            self.change(&mut rng);
        }
    }

    /// Moves each value that traders have used often enough up or down, by at most 0.2 % plus 2 ticks.
    fn change(&self, rng: &mut Rng) {
        for value in &self.0 {
            if value.decisions.load(Ordering::Relaxed) < MIN_DECISIONS {
                continue;
            }

            value.decisions.store(0, Ordering::Relaxed);
            let current = u64::from(value.ticks.load(Ordering::Relaxed));
            let max_step = current / 500 + 2;
            let next = current + rng.below(2 * max_step + 1) - max_step;
            value
                .ticks
                .store(next.clamp(1_000, 200_000) as u32, Ordering::Relaxed);
        }
    }
}

/// What a subscriber has seen of the prices.
pub(crate) struct ReadCounts {
    pub(crate) read: u64,
    /// The quotes that newer ones replaced before they were read.
    pub(crate) skipped: u64,
}

/// How quickly a subscriber reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    Fast,
    /// Pauses after each price.
    Slow,
}

/// Reads prices until it has the final ones.
pub(crate) async fn follow(
    mut prices: Prices,
    symbols: usize,
    pace: Pace,
    final_quotes: Arc<FinalQuotes>,
) -> ReadCounts {
    let mut newest_quotes = vec![Quote::default(); symbols];
    let mut read = 0;
    let final_quotes = final_quotes.subscribe();

    while let Some(quote) = prices.next().await {
        read += 1;
        if let Some(newest) = newest_quotes.get_mut(quote.symbol as usize) {
            *newest = quote;
        }

        if final_quotes.borrow().as_deref() == Some(&newest_quotes[..]) {
            break;
        }

        if pace == Pace::Slow {
            sleep(SLOW_READ_DELAY).await;
        }
    }

    ReadCounts {
        read,
        skipped: prices.skipped(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_changes_only_after_enough_decisions() {
        let values = Values::new(2);
        let mut rng = Rng::new(1, 0);
        let ticks = |symbol: usize| values.0[symbol].ticks.load(Ordering::Relaxed);
        for _ in 0..MIN_DECISIONS {
            values.consult(1);
        }
        values.change(&mut rng);

        // Symbol 1 began at 5,700, so its largest step is 5,700 / 500 + 2 = 13.
        let moved = ticks(1);
        assert!(moved != 5_700 && moved.abs_diff(5_700) <= 13, "{moved}");
        // Symbol 0 has had no decisions, and symbol 1 none since its change, so neither moves.
        for _ in 0..100 {
            values.change(&mut rng);
        }
        assert_eq!([ticks(0), ticks(1)], [2_000, moved]);
    }
}
