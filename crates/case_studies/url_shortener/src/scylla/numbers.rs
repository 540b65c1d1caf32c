//! Takes the numbers of links in ranges.

use backends::{Error, Result};
use clock::Time;

use super::{BACKEND, Inner};
use crate::system::seconds;

/// A range of numbers that belongs to this process.
#[derive(Debug)]
pub(super) struct Range {
    next: u64,
    end: u64,
    /// The size of the range.
    size: u64,
    /// The second in which the range was taken. Later use would make links look older than those of other
    /// processes.
    second: u64,
}

impl Default for Range {
    fn default() -> Self {
        Self {
            next: 0,
            end: 0,
            size: 8,
            second: 0,
        }
    }
}

impl Range {
    const MOST: u64 = 1 << 16;
}

impl Inner {
    /// Takes a number that no other process gets.
    pub(super) async fn number(&self, now: Time) -> Result<u64> {
        let second = seconds(now);
        let mut range = self.range.lock().await;
        if range.next == range.end || range.second < second {
            // Double the size if the range was used up, and halve it if numbers were left.
            let is_used = range.next == range.end;
            let size = if is_used {
                (2 * range.size).min(Range::MOST)
            } else {
                (range.size / 2).max(1)
            };

            let mut next = range.end;
            loop {
                let [old, new] = [next, next + size].map(u64::cast_signed);
                if self
                    .transact("create", &self.statements.take, (new, &*self.name, old))
                    .await?
                {
                    break;
                }

                // Another process has taken numbers meanwhile.
                let found = self
                    .cql
                    .row::<(i64,)>("create", &self.statements.next, (&*self.name,))
                    .await?;
                next = found
                    .ok_or_else(|| Error::unlike(BACKEND, "create"))?
                    .0
                    .cast_unsigned();
            }

            *range = Range {
                next,
                end: next + size,
                size,
                second,
            };
        }

        range.next += 1;
        Ok(range.next - 1)
    }
}
