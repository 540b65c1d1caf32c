//! [Jobs](crate::jobs) in memory. Their clock is that of Tokio, which tests can pause.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    ops::RangeInclusive,
    sync::Arc,
    time::Duration,
};

use backends::{__private::in_memory, Backend, BoxFuture, Error, ErrorKind, Result};
use bytes::Bytes;
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::BACKEND;
use crate::{
    Record,
    jobs::{
        import::Legacy,
        local::{Local, Workers},
        rule::{End, Head, Row, Rule, Tables},
        store::{NewJob, Times},
        time::{YEAR, wall_time},
    },
};

/// The most jobs of a kind, and the most that are done or cancelled.
const CAPACITY: usize = 1 << 21;
const MAX_FINISHED: u64 = 100_000;

pub(crate) struct MemoryJobs {
    clock: TokioClock,
    state: Mutex<(Head, Maps)>,
    workers: Workers,
}

/// The time of day at its creation, plus what Tokio's clock has advanced since. A backend has one.
#[derive(Clone, Copy)]
struct TokioClock {
    /// Read before `origin`, so that the clock is never ahead.
    time_at_origin: u64,
    origin: Instant,
}

/// The last number in each entry of an index is the id of its job.
#[derive(Default)]
struct Maps {
    rows: HashMap<u64, Row>,
    bodies: HashMap<u64, Record>,
    /// By lane and turn.
    lanes: BTreeSet<(u8, u64, u64)>,
    /// By key and place.
    lines: BTreeSet<(Bytes, u64, u64)>,
    uniques: BTreeSet<(Bytes, u64)>,
    /// By share and turn.
    shares: BTreeSet<(String, u64, u64)>,
    schedules: BTreeMap<Bytes, (Times, u64)>,
}

impl MemoryJobs {
    pub(crate) async fn open(backend: &Backend, name: &str) -> Result<Arc<Self>> {
        let new_clock = || {
            Ok(TokioClock {
                time_at_origin: wall_time(),
                origin: Instant::now(),
            })
        };
        let clock = in_memory(backend, "jobs", async |_| Ok(()), new_clock).await?;

        let new = || {
            Ok(Arc::new(Self {
                clock,
                state: Mutex::default(),
                workers: Workers::default(),
            }))
        };
        in_memory(backend, name, async |_| Ok(()), new).await
    }
}

impl Local for MemoryJobs {
    type Error = Error;

    /// No ring is lost in memory, so a worker has no reason to poll.
    const POLL_INTERVAL: Duration = YEAR;
    const IS_IN_MEMORY: bool = true;

    /// The step has run when this returns.
    fn write<T: Send + 'static>(
        &self,
        _: &'static str,
        step: impl Fn(&mut Rule<'_, Error>) -> Result<T>,
    ) -> BoxFuture<'_, Result<T>> {
        let (head, maps) = &mut *self.state.lock();
        let now = self.clock.time_at_origin + self.clock.origin.elapsed().as_micros() as u64;

        let mut rule = Rule::new(maps, head, now);
        let result = step(&mut rule);
        if rule.has_news {
            self.workers.ring();
        }
        Box::pin(ready(result))
    }

    fn workers(&self) -> &Workers {
        &self.workers
    }

    fn check(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(ready(Ok(())))
    }

    fn clear(&self) -> BoxFuture<'_, Result<()>> {
        *self.state.lock() = Default::default();
        Box::pin(ready(Ok(())))
    }

    fn old_stream(&self) -> Option<&dyn Legacy> {
        None
    }
}

impl Maps {
    fn remove_row(&mut self, id: u64) {
        let Some(row) = self.rows.remove(&id) else { return };
        self.lanes.remove(&(row.lane, row.turn, id));
        if let Some(share) = row.share() {
            self.shares.remove(&(share, row.turn, id));
        }
        if row.place > 0 {
            self.lines.remove(&(row.key.clone(), row.place, id));
        }
        if row.is_unique {
            self.uniques.remove(&(row.key, id));
        }
    }

    fn row(&self, id: Option<u64>) -> Option<Row> {
        self.rows.get(&id?).cloned()
    }
}

impl Tables<Error> for Maps {
    fn get(&self, id: u64) -> Result<Option<Row>> {
        Ok(self.row(Some(id)))
    }

    fn put(&mut self, row: &Row) -> Result<()> {
        self.remove_row(row.id);

        self.lanes.insert((row.lane, row.turn, row.id));
        if let Some(share) = row.share() {
            self.shares.insert((share, row.turn, row.id));
        }
        if row.place > 0 {
            self.lines.insert((row.key.clone(), row.place, row.id));
        }
        if row.is_unique {
            self.uniques.insert((row.key.clone(), row.id));
        }
        self.rows.insert(row.id, row.clone());
        Ok(())
    }

    fn delete(&mut self, id: u64) -> Result<()> {
        self.remove_row(id);
        self.set_body(id, None)
    }

    fn body(&self, id: u64) -> Result<Record> {
        Ok(self.bodies.get(&id).cloned().unwrap_or_else(|| Record::new("")))
    }

    fn set_body(&mut self, id: u64, body: Option<&Record>) -> Result<()> {
        match body {
            Some(body) => self.bodies.insert(id, body.clone()),
            None => self.bodies.remove(&id),
        };
        Ok(())
    }

    fn scan(&self, lane: u8, turns: RangeInclusive<u64>, from: End, limit: usize) -> Result<Vec<Row>> {
        let entries = self
            .lanes
            .range((lane, *turns.start(), 0)..=(lane, *turns.end(), u64::MAX));
        let rows = entries.filter_map(|(.., id)| self.row(Some(*id)));

        Ok(match from {
            End::First => rows.take(limit).collect(),
            End::Last => rows.rev().take(limit).collect(),
        })
    }

    fn count(&self, lane: u8, until: u64, limit: u64) -> Result<u64> {
        let entries = self.lanes.range((lane, 0, 0)..=(lane, until, u64::MAX));
        Ok(entries.zip(0..limit).count() as u64)
    }

    fn end_of_line(&self, key: &Bytes, end: End) -> Result<Option<Row>> {
        let mut line = self.lines.range((key.clone(), 0, 0)..(key.clone(), u64::MAX, 0));
        let entry = match end {
            End::First => line.next(),
            End::Last => line.next_back(),
        };
        Ok(self.row(entry.map(|(.., id)| *id)))
    }

    fn latest_unique(&self, key: &Bytes) -> Result<Option<Row>> {
        let mut jobs = self.uniques.range((key.clone(), 0)..(key.clone(), u64::MAX));
        Ok(self.row(jobs.next_back().map(|(_, id)| *id)))
    }

    fn last_turn(&self, share: &str) -> Result<Option<u64>> {
        let mut jobs = self
            .shares
            .range((share.into(), 0, 0)..(share.into(), u64::MAX, 0));
        Ok(jobs.next_back().map(|(_, turn, _)| *turn))
    }

    fn schedule(&self, key: &Bytes) -> Result<Option<(Times, u64)>> {
        Ok(self.schedules.get(key).copied())
    }

    fn put_schedule(&mut self, key: &Bytes, times: Times, run: u64) -> Result<()> {
        self.schedules.insert(key.clone(), (times, run));
        Ok(())
    }

    fn forget_schedules(&mut self, time: u64) -> Result<()> {
        self.schedules
            .retain(|_, (times, _)| times.last.max(times.next) >= time);
        Ok(())
    }

    fn check_room(&self, jobs: &[NewJob]) -> Result<()> {
        if self.rows.len() + jobs.len() <= CAPACITY {
            return Ok(());
        }

        let text = format!("there are too many jobs of this kind: the limit in memory is {CAPACITY}");
        Err(Error::new(ErrorKind::Overloaded, BACKEND, "push", text))
    }

    fn max_finished(&self) -> Option<u64> {
        Some(MAX_FINISHED)
    }
}
