//! [Timers](crate::timers) in memory. Their clock is that of Tokio, which tests can pause.

use std::{
    collections::{BTreeMap, HashMap},
    future::ready,
    sync::Arc,
    time::Duration,
};

use backends::{__private::in_memory, Backend, Error, ErrorKind, Result};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{BACKEND, CAPACITY, Memory};
use crate::{
    backend::BoxFuture,
    notifier::Notifier,
    timers::{MAX_MOVED, Moved, Request, Timer, TimerCounts, Timers, unique_id, wall_time},
};

/// No signal is lost in memory, so a mover has no reason to poll.
const MAX_PAUSE: Duration = Duration::from_hours(365 * 24);

pub(crate) struct MemoryTimers {
    stream: Memory,
    clock: TokioClock,
    shared: Arc<Shared>,
}

/// The time of day at its creation, plus what Tokio's clock has advanced since. A backend has one.
#[derive(Clone, Copy)]
struct TokioClock {
    /// Read before `origin`, so that the clock is never ahead.
    time_at_origin: u64,
    origin: Instant,
}

/// What all handles of a stream's timers share.
#[derive(Default)]
struct Shared {
    table: Mutex<Table>,
    changes: Arc<Notifier>,
}

#[derive(Default)]
struct Table {
    /// By due time and id.
    timers: BTreeMap<(u64, Vec<u8>), Timer>,
    due_by_id: HashMap<Vec<u8>, u64>,
}

impl MemoryTimers {
    pub(crate) async fn open(backend: &Backend, stream: &Memory) -> Result<Self> {
        let new_clock = || {
            Ok(TokioClock {
                time_at_origin: wall_time(),
                origin: Instant::now(),
            })
        };

        stream.0.spread.enable();
        Ok(Self {
            stream: stream.clone(),
            clock: in_memory(backend, "timers", async |_| Ok(()), new_clock).await?,
            shared: in_memory(backend, &stream.0.name, async |_| Ok(()), || Ok(Arc::default())).await?,
        })
    }

    /// Calls `change` with the locked table and the time, unless the stream is closed.
    fn with_table<T: Send + 'static>(
        &self,
        op: &'static str,
        change: impl FnOnce(&mut Table, u64) -> Result<T>,
    ) -> BoxFuture<'static, Result<T>> {
        let mut table = self.shared.table.lock();
        let now = self.clock.time_at_origin + self.clock.origin.elapsed().as_micros() as u64;

        let result = self
            .stream
            .0
            .check_open(op)
            .and_then(|()| change(&mut table, now));
        Box::pin(ready(result))
    }
}

impl Table {
    fn first_due(&self) -> Option<u64> {
        self.timers.values().next().map(|timer| timer.due)
    }

    fn remove(&mut self, id: Vec<u8>) -> bool {
        let due = self.due_by_id.remove(&id);
        due.and_then(|due| self.timers.remove(&(due, id))).is_some()
    }
}

impl Timers for MemoryTimers {
    fn set(&self, request: Request) -> BoxFuture<'_, Result<Option<u64>>> {
        self.with_table("push", |table, now| {
            let first_due = table.first_due();
            let waiting_due = table.due_by_id.get(&request.timer.id).copied();
            let Some(due) = request.decide(now, first_due, waiting_due) else {
                return Ok(waiting_due);
            };

            let timer = Timer { due, ..request.timer };
            if !table.remove(timer.id.clone()) && table.timers.len() >= CAPACITY {
                let text =
                    format!("too many jobs of this kind are scheduled: the limit in memory is {CAPACITY}");
                return Err(Error::new(ErrorKind::Overloaded, BACKEND, "push", text));
            }
            table.due_by_id.insert(timer.id.clone(), due);
            table.timers.insert((due, timer.id.clone()), timer);

            if first_due.is_none_or(|first| due < first) {
                self.shared.changes.notify();
            }
            Ok(Some(due))
        })
    }

    fn cancel<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<bool>> {
        self.with_table("cancel", |table, _| Ok(table.remove(unique_id(key))))
    }

    fn move_due(&self) -> BoxFuture<'_, Result<Moved>> {
        self.with_table("move", |table, now| {
            let mut count = 0;
            while count < MAX_MOVED as u64
                && let Some(timer) = table.timers.values().next().filter(|timer| timer.due <= now)
            {
                // If the stream is full, the timer stays.
                self.stream.try_append(timer.to_appended())?;
                let id = timer.id.clone();
                table.remove(id);
                count += 1;
            }

            Ok(Moved {
                count,
                now,
                next_due: table.first_due(),
                failure: None,
            })
        })
    }

    fn count(&self) -> BoxFuture<'_, Result<TimerCounts>> {
        self.with_table("counts", |table, now| {
            Ok(TimerCounts {
                all: table.timers.len() as u64,
                due: table.timers.values().take_while(|timer| timer.due <= now).count() as u64,
            })
        })
    }

    fn list(&self, limit: usize) -> BoxFuture<'_, Result<(u64, Vec<Timer>)>> {
        self.with_table("scheduled", |table, now| {
            Ok((now, table.timers.values().take(limit).cloned().collect()))
        })
    }

    fn changes(&self) -> Result<(Arc<Notifier>, Duration)> {
        Ok((Arc::clone(&self.shared.changes), MAX_PAUSE))
    }
}
