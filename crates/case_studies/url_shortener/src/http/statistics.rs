//! Sums of the clicks on a link, for the API and the pages. A store returns one row of [`Clicks`]
//! for each hour and referrer; the requests of bots are a referrer of their own.

use std::{cmp::Reverse, collections::BTreeMap};

use backends::Result;

use super::Service;
use crate::{Clicks, Code, Referrer};

/// The clicks on a link in a period.
pub(super) struct Statistics {
    /// The clicks of people.
    pub(super) rows: Vec<Clicks>,
    pub(super) bots: u64,
    /// The clicks of all imports. They are stored in the hour of the import, but belong to no period.
    pub(super) imported: u64,
}

impl Service {
    /// The clicks on a link in the last `hours`.
    pub(super) async fn statistics(&self, code: &Code, hours: u32) -> Result<Statistics> {
        let mut rows = self.shortener.clicks(code, hours).await?;
        let counts = self.shortener.store().click_counts(&[*code]).await?;

        let (bot, imported) = (Referrer::bot(), Referrer::imported());
        rows.retain(|row| row.referrer != imported);
        let of_bots = rows.extract_if(.., |row| row.referrer == bot);

        Ok(Statistics {
            bots: of_bots.map(|row| row.clicks).sum(),
            imported: counts.first().map_or(0, |counts| counts.imported),
            rows,
        })
    }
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
