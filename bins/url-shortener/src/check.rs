//! Checks after a run that the store has each link that it has acknowledged.

use std::slice;

use bench::{__private::format::grouped, Check, Label};
use binkit::part_of;
use clock::Time;

use crate::{
    ledger::{Ledger, url},
    store_access::{StoreAccess, now},
};

/// The number of look-ups in flight on a disk or a server.
const READERS: usize = 64;
/// About this many links are checked after Ctrl-C, so that the report comes soon.
const SAMPLE_AFTER_INTERRUPTION: usize = 10_000;

/// The links of a run.
#[derive(Clone)]
pub(crate) struct Links {
    pub(crate) store: StoreAccess,
    /// Has the code of the link with each number.
    pub(crate) ledger: Ledger,
    /// With the number of a link, it gives the URL.
    pub(crate) seed: u64,
    pub(crate) now: Time,
}

#[derive(Default)]
struct Tally {
    checked: u64,
    wrong: u64,
}

impl Links {
    pub(crate) fn new(store: StoreAccess, ledger: Ledger, seed: u64) -> Self {
        Self {
            store,
            ledger,
            seed,
            now: now(),
        }
    }

    /// Looks up each link. `wrong_visits` is the number of redirects that went wrong during the run.
    pub(crate) fn check(&self, wrong_visits: u64, was_interrupted: bool) -> Check {
        let name = Label::new("codes_resolve", "every code leads to its URL");

        let step = if was_interrupted {
            (self.ledger.end() / SAMPLE_AFTER_INTERRUPTION).max(1)
        } else {
            1
        };

        let Tally { checked, wrong } = match binkit::wait(self.look_up_all(step)) {
            Ok(tally) => tally,
            Err(error) => return Check::new(name, false, format!("the links cannot be read: {error}")),
        };

        let visits = match wrong_visits {
            0 => String::new(),
            count => format!("; {} visits went wrong", grouped(count)),
        };
        let detail = format!(
            "{} codes led to their URL{visits}",
            part_of(checked - wrong, checked)
        );
        Check::new(name, wrong == 0 && wrong_visits == 0, detail)
    }

    /// Looks up one link in `step`.
    async fn look_up_all(&self, step: usize) -> anyhow::Result<Tally> {
        // A cache would still have the links that the store has lost.
        let uncached = Self {
            store: self.store.without_cache(),
            ..self.clone()
        };

        let end = self.ledger.end();
        let share = end.div_ceil(READERS);
        let mut readers = Vec::new();
        for reader in 0..READERS {
            let numbers = (reader * share..end.min((reader + 1) * share)).step_by(step);
            readers.push(binkit::spawn(uncached.clone().look_up(numbers)));
        }

        let mut total = Tally::default();
        for reader in readers {
            let tally = reader.await??;
            total.checked += tally.checked;
            total.wrong += tally.wrong;
        }
        Ok(total)
    }

    async fn look_up(self, numbers: impl Iterator<Item = usize>) -> backends::Result<Tally> {
        let mut tally = Tally::default();
        for number in numbers {
            let Some(code) = self.ledger.get(number as u64) else {
                continue;
            };

            let expected = url(self.seed, number as u64);
            let compare = |_, found: Option<&str>| {
                tally.checked += 1;
                tally.wrong += u64::from(found.map(str::as_bytes) != Some(&expected));
            };
            self.store
                .resolve(slice::from_ref(&code), self.now, compare)
                .await?;
        }

        Ok(tally)
    }
}
