//! Sums of the clicks on a link, for the API and the pages. A store returns one row of [`Clicks`]
//! for each hour and referrer; the requests of bots are a referrer of their own.

use std::{cmp::Reverse, collections::BTreeMap};

use crate::{Clicks, Referrer};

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
