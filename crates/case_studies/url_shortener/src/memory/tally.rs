use std::collections::{BTreeMap, HashMap};

use super::{Batch, ClickTotals, Clicks, Code};
use crate::Referrer;

/// Clicks by code, hour and referrer.
#[derive(Debug, Default)]
pub(super) struct Tally {
    clicks: BTreeMap<(Code, u32, Referrer), u64>,
    totals: ClickTotals,
    /// The latest batch of each writer, and whether it is the last one. The batches of a writer arrive in
    /// order.
    writers: HashMap<u64, (u64, bool)>,
}

impl Tally {
    pub(super) fn add(&mut self, batch: &Batch) {
        if self
            .writers
            .get(&batch.writer)
            .is_some_and(|(latest, _)| batch.number <= *latest)
        {
            return;
        }

        self.writers.insert(batch.writer, (batch.number, batch.is_last));

        for (click, count) in &batch.clicks {
            let key = |referrer: &Referrer| (click.code, click.hour, referrer.clone());
            let hour =
                key(&Referrer::direct())..(click.code, click.hour.saturating_add(1), Referrer::direct());
            let own = key(&click.referrer);
            let is_one_too_many = click.referrer.is_limited()
                && !self.clicks.contains_key(&own)
                && self.clicks.range(hour).count() >= Referrer::MOST;

            *self
                .clicks
                .entry(if is_one_too_many {
                    key(&Referrer::other())
                } else {
                    own
                })
                .or_default() += count;
        }

        self.totals.offered += batch.offered;
        self.totals.dropped += batch.dropped;
        self.totals.counted += batch.counted();
    }

    pub(super) fn clicks(&self, code: &Code, hour: u32) -> Vec<Clicks> {
        let from = (*code, hour, Referrer::direct());
        let own = self
            .clicks
            .range(from..)
            .take_while(|((other, ..), _)| other == code);

        own.map(|((_, hour, referrer), &clicks)| Clicks {
            hour: *hour,
            referrer: referrer.clone(),
            clicks,
        })
        .collect()
    }

    pub(super) fn forget(&mut self, code: &Code) {
        let own = self
            .clicks
            .range((*code, 0, Referrer::direct())..)
            .take_while(|((other, ..), _)| other == code);

        let own: Vec<_> = own.map(|(key, _)| key.clone()).collect();
        for key in own {
            self.clicks.remove(&key);
        }
    }

    pub(super) fn totals(&self) -> ClickTotals {
        let open_writers = self.writers.values().filter(|(_, is_last)| !is_last).count() as u64;
        ClickTotals {
            open_writers,
            ..self.totals
        }
    }
}
