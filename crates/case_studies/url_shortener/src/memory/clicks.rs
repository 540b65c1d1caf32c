//! The clicks of the store in memory. Each process is a *writer* that sends numbered batches of clicks in
//! order, and may repeat one.

use std::collections::{BTreeMap, HashMap};

use crate::{
    ClickTotals, Clicks, Code, Referrer,
    backend::{Batch, Click},
};

#[derive(Debug, Default)]
pub(super) struct ClickTable {
    /// Sorted by code, hour and referrer, so that the clicks on a link are adjacent.
    counts: BTreeMap<Click, u64>,
    totals: ClickTotals,
    /// The latest batch of each writer.
    writers: HashMap<u64, LatestBatch>,
}

#[derive(Debug)]
struct LatestBatch {
    number: u64,
    /// Whether the writer has ended.
    is_last: bool,
}

impl ClickTable {
    /// Adds a batch, unless it was added before.
    pub(super) fn add(&mut self, batch: &Batch) {
        if let Some(latest) = self.writers.get(&batch.writer)
            && batch.number <= latest.number
        {
            return;
        }

        self.writers.insert(
            batch.writer,
            LatestBatch {
                number: batch.number,
                is_last: batch.is_last,
            },
        );

        for (click, count) in &batch.clicks {
            let mut click = click.clone();
            // Referrers beyond the limit share one row, which bounds the rows of a link for each hour.
            if self.exceeds_referrer_limit(&click) {
                click.referrer = Referrer::other();
            }
            *self.counts.entry(click).or_default() += count;
        }

        self.totals.offered += batch.offered;
        self.totals.dropped += batch.dropped;
        self.totals.counted += batch.counted();
    }

    /// The clicks on a link from `first_hour` on, in hours since 1970.
    pub(super) fn of_link(&self, code: &Code, first_hour: u32) -> Vec<Clicks> {
        self.rows(*code, first_hour)
            .map(|(click, &clicks)| Clicks {
                hour: click.hour,
                referrer: click.referrer.clone(),
                clicks,
            })
            .collect()
    }

    pub(super) fn delete(&mut self, code: &Code) {
        let keys: Vec<Click> = self.rows(*code, 0).map(|(click, _)| click.clone()).collect();
        for key in keys {
            self.counts.remove(&key);
        }
    }

    pub(super) fn totals(&self) -> ClickTotals {
        let open_writers = self.writers.values().filter(|latest| !latest.is_last).count() as u64;
        ClickTotals {
            open_writers,
            ..self.totals
        }
    }

    /// Whether a click has a new referrer, and its hour has all the referrers that it may have.
    fn exceeds_referrer_limit(&self, click: &Click) -> bool {
        if !click.referrer.is_limited() || self.counts.contains_key(click) {
            return false;
        }

        let same_hour = self
            .rows(click.code, click.hour)
            .take_while(|(other, _)| other.hour == click.hour);
        same_hour.count() >= Referrer::MAX_PER_HOUR
    }

    fn rows(&self, code: Code, first_hour: u32) -> impl Iterator<Item = (&Click, &u64)> {
        // The referrer of direct clicks is empty, so it sorts first.
        let first = Click {
            code,
            hour: first_hour,
            referrer: Referrer::direct(),
        };
        self.counts
            .range(first..)
            .take_while(move |(click, _)| click.code == code)
    }
}
