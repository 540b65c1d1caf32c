//! Sums of the clicks on a link, for the API, the pages and exports. A store returns one row of [`Clicks`]
//! for each hour and referrer; the requests of bots are a referrer of their own.

use std::{cmp::Reverse, collections::BTreeMap};

use service::Problem;

use super::Service;
use crate::{Clicks, Code, Referrer};

/// All clicks that a link has ever had.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClickCounts {
    /// The clicks of people, including imported ones.
    pub(super) people: u64,
    /// The clicks that another service has counted.
    pub(super) imported: u64,
    pub(super) bots: u64,
}

impl Service {
    pub(super) async fn click_counts(&self, code: &Code) -> Result<ClickCounts, Problem> {
        // The last `u32::MAX` hours are all of them.
        let (rows, bots) = without_bots(self.shortener.clicks(code, u32::MAX).await?);
        let imported = Referrer::imported();

        Ok(ClickCounts {
            people: rows.iter().map(|row| row.clicks).sum(),
            imported: rows
                .iter()
                .filter(|row| row.referrer == imported)
                .map(|row| row.clicks)
                .sum(),
            bots,
        })
    }
}

/// Splits rows into those of people, and the number of requests by bots.
pub(super) fn without_bots(mut rows: Vec<Clicks>) -> (Vec<Clicks>, u64) {
    let bot = Referrer::bot();
    let bots = rows
        .extract_if(.., |row| row.referrer == bot)
        .map(|row| row.clicks)
        .sum();
    (rows, bots)
}

/// Sums the clicks by referrer, the highest first.
pub(super) fn by_referrer(rows: &[Clicks]) -> Vec<(&Referrer, u64)> {
    let mut sums = BTreeMap::new();
    for row in rows {
        *sums.entry(&row.referrer).or_insert(0) += row.clicks;
    }

    let mut sums: Vec<_> = sums.into_iter().collect();
    sums.sort_by_key(|(_, clicks)| Reverse(*clicks));
    sums
}
