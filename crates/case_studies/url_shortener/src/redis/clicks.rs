//! Clicks on Redis. Each link has a hash for each day with clicks, and a sorted set of these days. The script
//! `clicks.lua` adds a batch, and ignores one that it has added before. A *writer* is a process that sends
//! numbered batches; it is *open* until it has sent its last one.

use std::collections::BTreeMap;

use ::redis::{Cmd, cmd};
use backends::{Error, Result};

use super::client::Client;
use crate::{
    ClickTotals, Clicks, Code, Referrer,
    backend::{Batch, ClickCounts},
    concurrent::run_all,
};

/// The maximum number of rows in one call of the script, since the server blocks other clients meanwhile. A
/// larger batch is added in *parts*.
const ROWS_PER_PART: usize = 1_000;

impl Client {
    pub(super) async fn add_clicks(&self, batch: &Batch) -> Result<()> {
        // A batch without clicks has one part, too: it still reports the writer and its totals.
        let parts = batch.clicks.len().div_ceil(ROWS_PER_PART).max(1);
        for part in 0..parts {
            let is_last_part = part + 1 == parts;
            self.add_part(batch, part, is_last_part).await?;
        }
        Ok(())
    }

    /// Adds one part of a batch by `clicks.lua`. The script takes three keys and ten arguments for the batch,
    /// and then two keys and four arguments for each row.
    async fn add_part(&self, batch: &Batch, part: usize, is_last_part: bool) -> Result<()> {
        self.check_open("add clicks")?;

        let mut keys = vec![
            self.keys.added_batches(batch.writer),
            self.keys.click_totals(),
            self.keys.open_writers(),
        ];
        // `is_last_part` ends this batch, while `batch.is_last` marks the writer's last batch.
        let mut arguments = vec![
            batch.writer.to_string(),
            batch.number.to_string(),
            part.to_string(),
            u8::from(is_last_part).to_string(),
            u8::from(batch.is_last).to_string(),
            Batch::REMEMBERED.to_string(),
            Referrer::MAX_PER_HOUR.to_string(),
            batch.offered.to_string(),
            batch.counted().to_string(),
            batch.dropped.to_string(),
        ];

        for (click, count) in batch.clicks.iter().skip(part * ROWS_PER_PART).take(ROWS_PER_PART) {
            let day = click.hour / 24;
            let referrer = click.referrer.as_str().to_owned();
            keys.extend([
                self.keys.clicked_days(&click.code),
                self.keys.clicks_of_day(&click.code, day),
            ]);
            arguments.extend([
                day.to_string(),
                click.hour.to_string(),
                referrer,
                count.to_string(),
            ]);
        }

        self.scripts
            .clicks
            .run(&self.redis, &keys, &arguments)
            .await
            .map(drop)
    }

    /// The clicks on a link from `first_hour` on, in hours since 1970.
    pub(super) async fn clicks(&self, code: &Code, first_hour: u32) -> Result<Vec<Clicks>> {
        let commands = self
            .command_for_each_day("HGETALL", code, first_hour / 24)
            .await?;
        let replies = self
            .send_all("clicks", &commands)
            .await
            .map_err(Error::mark_idempotent)?;

        let mut rows = Vec::new();
        for reply in replies {
            let fields: BTreeMap<String, u64> = self.decode("clicks", reply)?;
            rows.extend(
                fields
                    .into_iter()
                    .filter_map(|(field, clicks)| parse_row(&field, clicks)),
            );
        }

        // The hash of the first day also has the hours before `first_hour`.
        rows.retain(|row| row.hour >= first_hour);
        rows.sort_unstable();
        Ok(rows)
    }

    /// The sums of all clicks on each code. One round trip shows which links have any.
    pub(super) async fn click_counts(&self, codes: &[Code]) -> Result<Vec<ClickCounts>> {
        let commands: Vec<Cmd> = codes
            .iter()
            .map(|code| cmd("EXISTS").arg(self.keys.clicked_days(code)).take())
            .collect();
        let replies = self
            .send_all("clicks", &commands)
            .await
            .map_err(Error::mark_idempotent)?;

        let mut clicked = Vec::new();
        for (index, reply) in replies.into_iter().enumerate() {
            if self.decode("clicks", reply)? {
                clicked.push(index);
            }
        }

        let sum = |index: &usize| self.sum_clicks(&codes[*index]);
        let sums = run_all(clicked.iter().map(sum).collect()).await?;

        let mut counts = vec![ClickCounts::default(); codes.len()];
        for (index, sum) in clicked.into_iter().zip(sums) {
            counts[index] = sum;
        }
        Ok(counts)
    }

    async fn sum_clicks(&self, code: &Code) -> Result<ClickCounts> {
        Ok(ClickCounts::of(&self.clicks(code, 0).await?))
    }

    pub(super) async fn delete_clicks(&self, code: &Code) -> Result<()> {
        let mut commands = self.command_for_each_day("DEL", code, 0).await?;
        commands.push(cmd("DEL").arg(self.keys.clicked_days(code)).take());
        self.send_all("remove", &commands).await.map(drop)
    }

    pub(super) async fn click_totals(&self) -> Result<ClickTotals> {
        let commands = [
            cmd("HMGET")
                .arg(self.keys.click_totals())
                .arg(&["offered", "counted", "dropped"])
                .take(),
            cmd("SCARD").arg(self.keys.open_writers()).take(),
        ];
        let [totals, open_writers] = self
            .send("totals", commands)
            .await
            .map_err(Error::mark_idempotent)?;

        let totals: [Option<u64>; 3] = self.decode("totals", totals)?;
        // A field is missing until the first batch is added.
        let [offered, counted, dropped] = totals.map(Option::unwrap_or_default);
        Ok(ClickTotals {
            offered,
            counted,
            dropped,
            waiting: 0,
            open_writers: self.decode("totals", open_writers)?,
        })
    }

    /// The command `name` for the hash of each day on which a link was clicked, from `first_day` on.
    async fn command_for_each_day(&self, name: &str, code: &Code, first_day: u32) -> Result<Vec<Cmd>> {
        let mut range = cmd("ZRANGEBYSCORE");
        range.arg(self.keys.clicked_days(code)).arg(first_day).arg("+inf");

        let days: Vec<u32> = self.read("clicks", &mut range).await?;
        Ok(days
            .into_iter()
            .map(|day| cmd(name).arg(self.keys.clicks_of_day(code, day)).take())
            .collect())
    }
}

/// Parses a field `HOUR REFERRER`. `None` for a field `HOUR`, in which the script counts the referrers.
fn parse_row(field: &str, clicks: u64) -> Option<Clicks> {
    let (hour, referrer) = field.split_once(' ')?;
    Some(Clicks {
        hour: hour.parse().ok()?,
        referrer: Referrer::from_stored(referrer.to_owned()),
        clicks,
    })
}
