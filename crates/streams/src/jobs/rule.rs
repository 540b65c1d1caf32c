//! The rule of jobs: how they move between the [lanes](super::lane) of their kind.
//!
//! It is sequential, and runs under the lock of the kind. Memory and disk run this code over their [`Tables`]. `jobs.lua`
//! and `jobs1.sql` mirror it, and all pass the same tests.
//!
//! - The jobs of a key form a *line*, which each joins when it is due. Only the first of a line can start.
//! - A job with a tenant gets the turn after its tenant's last one, or after the one that is being served. The retries of
//!   a tenant, or of the jobs without one, count as another tenant. So retries cannot hold up new jobs.
//! - Within a priority, the plain and the fair lane take turns.
//!
//! This file has the calls of producers and operators, and [`exchange`] the call of workers.

use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    lane::{self, BLOCKED, CANCELLED, DEAD, DEFERRED, DONE, PENDING, RUNNING},
    status::{MAX_SHOWN_BYTES, Stored},
    store::{Action, BATCH, Command, LaneSummary, NewJob, Offer, Origin, Purpose, Query, Summary, Times},
    time::{DAY, MAX_TIME},
};
use crate::Record;

mod exchange;

/// A schedule is forgotten once it has had no run for this long.
const MAX_SCHEDULE_SILENCE: u64 = 400 * DAY;

/// The jobs of one kind, with the indexes that the rule needs. `E` is the error of the storage.
pub(crate) trait Tables<E> {
    fn get(&self, id: u64) -> Result<Option<Row>, E>;

    /// Inserts or replaces a row.
    fn put(&mut self, row: &Row) -> Result<(), E>;

    /// Deletes a row and its body.
    fn delete(&mut self, id: u64) -> Result<(), E>;

    /// The payload and the headers of a job. It is empty if it was dropped.
    fn body(&self, id: u64) -> Result<Record, E>;

    fn set_body(&mut self, id: u64, body: Option<&Record>) -> Result<(), E>;

    /// Up to `limit` rows from one end of these turns of a lane.
    fn scan(&self, lane: u8, turns: RangeInclusive<u64>, from: End, limit: usize) -> Result<Vec<Row>, E>;

    /// Counts the rows of a lane whose turn is `until` or earlier, up to `limit`.
    fn count(&self, lane: u8, until: u64, limit: u64) -> Result<u64, E>;

    /// Of the rows that have this key and a place, the one with the lowest or the highest place.
    fn end_of_line(&self, key: &Bytes, end: End) -> Result<Option<Row>, E>;

    /// Of the rows that have this key and are unique, the one with the highest id.
    fn latest_unique(&self, key: &Bytes) -> Result<Option<Row>, E>;

    /// The highest turn of the rows that have this [share](Row::share).
    fn last_turn(&self, share: &str) -> Result<Option<u64>, E>;

    /// The state of a schedule, and the id of its latest run.
    fn schedule(&self, key: &Bytes) -> Result<Option<(Times, u64)>, E>;

    fn put_schedule(&mut self, key: &Bytes, times: Times, run: u64) -> Result<(), E>;

    /// Deletes the schedules whose times are both before `time`.
    fn forget_schedules(&mut self, time: u64) -> Result<(), E>;

    /// Fails if there is no room for these jobs.
    fn check_room(&self, jobs: &[NewJob]) -> Result<(), E>;

    /// How many done and cancelled jobs may stay. If there is a limit, done jobs lose their bodies too.
    fn max_finished(&self) -> Option<u64>;
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    First,
    Last,
}

/// The state of a kind. On disk it is stored as JSON, so the names of its fields cannot change.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    last_id: u64,
    last_place: u64,
    is_paused: bool,
    /// Whether the next claim begins with the fair lane of its priority.
    is_fair_next: bool,
    active_at: u64,
    resumed_at: u64,
    /// By priority, the last turn of its fair lane that was claimed.
    served: [u64; 10],
    /// By lane, the number of its jobs.
    sizes: [u64; DEAD as usize + 1],
}

/// A job without its payload and headers. On disk it is stored as JSON, so the names of its fields cannot change.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) id: u64,
    pub(crate) lane: u8,
    pub(crate) turn: u64,
    /// Empty for none. It has its own column, because it need not be text.
    #[serde(skip)]
    pub(crate) key: Bytes,
    /// Its place in the line of its key, or 0 while it is not in there.
    pub(crate) place: u64,
    /// This is cleared when the job ends.
    pub(crate) is_unique: bool,
    priority: u8,
    tenant: String,
    /// The size of its body, or 0 if that was dropped.
    size: usize,
    pushed_at: u64,
    due: u64,
    /// Whether its handler is told when it was due.
    is_timed: bool,
    started_at: u64,
    token: u64,
    purpose: Purpose,
    /// Whether it was cancelled while it was running.
    is_cancelled: bool,
    attempts: u32,
    failures: u32,
    crashes: u32,
    postponements: u32,
    misreads: u32,
    error: String,
    output: String,
}

/// One step on the jobs of a kind.
pub(crate) struct Rule<'a, E> {
    tables: &'a mut dyn Tables<E>,
    head: &'a mut Head,
    now: u64,
    /// Whether idle workers may have something to do because of this step.
    pub(crate) has_news: bool,
}

impl Row {
    /// Names the jobs that take turns as one tenant, if this one is in a fair lane.
    pub(crate) fn share(&self) -> Option<String> {
        lane::FAIR
            .contains(&self.lane)
            .then(|| self.share_once_admitted())
    }

    fn share_once_admitted(&self) -> String {
        format!("{}{}{}", self.priority, u8::from(self.failures > 0), self.tenant)
    }

    fn is_fair(&self) -> bool {
        !self.tenant.is_empty() || self.failures > 0
    }

    fn is_unstarted(&self) -> bool {
        self.attempts == 0 && self.postponements == 0 && !lane::has_ended(self.lane)
    }
}

impl<'a, E> Rule<'a, E> {
    pub(crate) const fn new(tables: &'a mut dyn Tables<E>, head: &'a mut Head, now: u64) -> Self {
        Self {
            tables,
            head,
            now,
            has_news: false,
        }
    }

    pub(crate) fn push(&mut self, jobs: &[NewJob]) -> Result<Vec<u64>, E> {
        // Finished jobs make way for new ones. An import frees as much space as it takes, so it may use the reserve.
        while jobs.iter().any(|job| job.origin.is_pushed())
            && let Err(error) = self.tables.check_room(jobs)
        {
            if self.delete_finished(self.now)? == 0 {
                return Err(error);
            }
        }

        let ids = jobs.iter().map(|job| self.add(job)).collect();
        self.limit_finished()?;
        ids
    }

    pub(crate) fn command(&mut self, command: &Command) -> Result<bool, E> {
        let has_changed = match command {
            Command::Cancel(id) => self.cancel(id.0)?,
            Command::CancelKey(key) => self.cancel_key(key)?,
            Command::Retry(id) => self.retry(id.0)?,
            Command::Discard(id) => {
                let ended = self.tables.get(id.0)?.filter(|row| lane::has_ended(row.lane));
                ended.map(|row| self.delete(&row)).transpose()?.is_some()
            }
            Command::Pause => !std::mem::replace(&mut self.head.is_paused, true),
            Command::Resume if self.head.is_paused => {
                (self.head.is_paused, self.head.resumed_at, self.has_news) = (false, self.now, true);
                true
            }
            Command::Resume => false,
        };

        self.limit_finished()?;
        Ok(has_changed)
    }

    pub(crate) fn offer(&mut self, offers: &[Offer]) -> Result<(u64, Vec<Times>), E> {
        if offers
            .first()
            .is_some_and(|offer| offer.action == Action::Declare)
        {
            self.tables
                .forget_schedules(self.now.saturating_sub(MAX_SCHEDULE_SILENCE))?;
        }

        let times: Result<_, E> = offers.iter().map(|offer| self.apply_offer(offer)).collect();
        Ok((self.now, times?))
    }

    pub(crate) fn read(&self, query: &Query) -> Result<(u64, Vec<Stored>), E> {
        let mut rows = Vec::new();
        match query {
            Query::Job(id) => rows.extend(self.tables.get(*id)?),
            Query::Lanes {
                lanes,
                is_scheduled,
                limit,
            } => {
                for &lane in lanes {
                    let turns = match (lane::has_scheduled(lane), is_scheduled) {
                        (true, true) => self.now + 1..=MAX_TIME,
                        (true, false) => 0..=self.now,
                        (false, _) => 0..=MAX_TIME,
                    };
                    let from = if lane::has_ended(lane) {
                        End::Last
                    } else {
                        End::First
                    };
                    rows.extend(self.tables.scan(lane, turns, from, *limit)?);
                }
            }
        }

        let jobs: Result<_, E> = rows.into_iter().map(|row| self.describe(row)).collect();
        Ok((self.now, jobs?))
    }

    pub(crate) fn summary(&self, limit: u64) -> Result<Summary, E> {
        let mut lanes = Vec::new();
        for lane in lane::ALL.filter(|lane| ![DONE, CANCELLED].contains(lane)) {
            let Some(first) = self.first(lane, MAX_TIME, 1)?.pop() else {
                continue;
            };

            let passed = self.tables.count(lane, self.now, limit)?;
            lanes.push(LaneSummary {
                lane,
                passed,
                future: self.size(lane).saturating_sub(passed),
                first_turn: first.turn,
                first_due: first.pushed_at.max(first.due),
            });
        }

        Ok(Summary {
            now: self.now,
            is_paused: self.head.is_paused,
            active_at: self.head.active_at,
            resumed_at: self.head.resumed_at,
            lanes,
        })
    }

    fn add(&mut self, job: &NewJob) -> Result<u64, E> {
        // An id is never lower than the time, so it is not given out again after the data were lost.
        self.head.last_id = (self.head.last_id + 1).max(self.now);
        let due = match job.origin {
            Origin::Timer | Origin::UniqueTimer | Origin::Letter => job.time,
            _ => job.time.max(self.now + job.delay),
        };

        let row = Row {
            id: self.head.last_id,
            key: job.key(),
            is_unique: matches!(job.origin, Origin::UniquePush | Origin::UniqueTimer),
            priority: job.priority,
            tenant: job.tenant.clone(),
            size: job.record.size(),
            pushed_at: self.now,
            due: due.min(MAX_TIME),
            is_timed: !matches!(job.origin, Origin::Push | Origin::Record | Origin::Letter),
            attempts: job.attempts,
            failures: job.failures,
            error: job.error.clone(),
            ..Row::default()
        };
        if row.is_unique {
            self.replace(&row)?;
        }

        let (id, due) = (row.id, row.due);
        self.tables.set_body(id, Some(&job.record))?;
        match job.origin {
            Origin::Record => self.move_to(row, PENDING, job.time)?,
            Origin::Letter => self.move_to(row, DEAD, due)?,
            _ => self.enter(row, due)?,
        }
        Ok(id)
    }

    /// Puts a job that is in no line into its first lane.
    fn enter(&mut self, row: Row, time: u64) -> Result<(), E> {
        let lane = match (row.key.is_empty(), row.tenant.is_empty()) {
            (true, true) => row.priority,
            (true, false) if time <= self.now => DEFERRED,
            _ => PENDING,
        };
        self.move_to(row, lane, time)
    }

    /// Cancels the job that the unique job `new` replaces. One that only waits for a free slot stays, because otherwise
    /// frequent pushes would keep sending the key to the end of a backlog.
    fn replace(&mut self, new: &Row) -> Result<(), E> {
        let latest = self.tables.latest_unique(&new.key)?;
        let Some(mut old) = latest.filter(|old| matches!(old.lane, PENDING | BLOCKED)) else {
            return Ok(());
        };

        old.error = format!("replaced by {}", new.id);
        self.drop_body(&mut old)?;
        self.end(old, CANCELLED)
    }

    fn cancel(&mut self, id: u64) -> Result<bool, E> {
        let row = self.tables.get(id)?;
        let Some(mut row) = row.filter(|row| !lane::has_ended(row.lane) && !row.is_cancelled) else {
            return Ok(false);
        };

        if row.lane == RUNNING {
            // It holds its key until its worker has stopped it.
            row.is_cancelled = true;
            self.tables.put(&row)?;
        } else {
            self.end(row, CANCELLED)?;
        }
        Ok(true)
    }

    /// A key has at most two unique jobs that have not started: the latest, and one at the front of its line.
    fn cancel_key(&mut self, key: &Bytes) -> Result<bool, E> {
        let mut has_cancelled = false;
        while let Some(row) = self.tables.latest_unique(key)?.filter(Row::is_unstarted) {
            self.end(row, CANCELLED)?;
            has_cancelled = true;
        }
        Ok(has_cancelled)
    }

    fn retry(&mut self, id: u64) -> Result<bool, E> {
        let Some(mut row) = self.tables.get(id)? else {
            return Ok(false);
        };

        match row.lane {
            DEFERRED if row.turn > self.now => {
                row.due = row.due.min(self.now);
                self.move_to(row, DEFERRED, self.now)?;
            }
            DEAD | CANCELLED if row.size > 0 => {
                (row.attempts, row.failures, row.crashes) = (0, 0, 0);
                (row.postponements, row.misreads, row.started_at) = (0, 0, 0);
                (row.error, row.output) = Default::default();

                let time = row.due.max(self.now);
                self.enter(row, time)?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn apply_offer(&mut self, offer: &Offer) -> Result<Times, E> {
        let key = offer.job.key();
        let new = Times {
            last: 0,
            next: offer.next,
        };
        let (mut times, mut run) = self.tables.schedule(&key)?.unwrap_or((new, 0));
        // Otherwise a clock that was once far ahead would stop the schedule.
        if times.last > self.now + DAY {
            times.last = 0;
        }

        times.next = match offer.action {
            Action::Declare => times.next.min(offer.next),
            Action::Run => offer.next,
            Action::Resume | Action::Import => times.next.max(offer.next),
        };
        if matches!(offer.action, Action::Run | Action::Import) && offer.time > times.last {
            times.last = offer.time;

            let is_waiting = self.tables.get(run)?.is_some_and(|row| row.is_unstarted());
            if offer.action == Action::Import || !is_waiting {
                run = self.add(&offer.job)?;
            }
        }

        self.tables.put_schedule(&key, times, run)?;
        Ok(times)
    }

    /// Moves a job to a lane of ended jobs. The next job of its line can then start.
    fn end(&mut self, mut row: Row, lane: u8) -> Result<(), E> {
        let (key, was_first) = (row.key.clone(), row.place > 0 && row.lane != BLOCKED);
        (row.place, row.is_unique, row.is_cancelled) = (0, false, false);
        self.move_to(row, lane, self.now)?;

        if was_first && let Some(next) = self.tables.end_of_line(&key, End::First)? {
            let lane = if next.is_fair() || next.due > self.now {
                DEFERRED
            } else {
                next.priority
            };
            let time = next.due.max(self.now);
            self.move_to(next, lane, time)?;
        }
        Ok(())
    }

    /// Stores a job, which is new if its lane is 0.
    fn move_to(&mut self, mut row: Row, lane: u8, turn: u64) -> Result<(), E> {
        self.note_departure(row.lane);
        self.head.sizes[usize::from(lane)] += 1;
        self.has_news |= !matches!(lane, RUNNING | BLOCKED) && !lane::has_ended(lane);

        (row.lane, row.turn) = (lane, turn.min(MAX_TIME));
        self.tables.put(&row)
    }

    fn delete(&mut self, row: &Row) -> Result<(), E> {
        self.note_departure(row.lane);
        self.tables.delete(row.id)
    }

    fn note_departure(&mut self, lane: u8) {
        if let Some(size) = self.head.sizes.get_mut(usize::from(lane)) {
            *size = size.saturating_sub(1);
        }
    }

    fn drop_body(&mut self, row: &mut Row) -> Result<(), E> {
        row.size = 0;
        self.tables.set_body(row.id, None)
    }

    /// Deletes a batch of the jobs that were done or cancelled by `time`, and returns their number.
    fn delete_finished(&mut self, time: u64) -> Result<usize, E> {
        let mut rows = self.first(DONE, time, BATCH)?;
        rows.extend(self.first(CANCELLED, time, BATCH)?);
        rows.iter().try_for_each(|row| self.delete(row))?;
        Ok(rows.len())
    }

    fn limit_finished(&mut self) -> Result<(), E> {
        let Some(max) = self.tables.max_finished() else {
            return Ok(());
        };

        let (done, cancelled) = (self.size(DONE), self.size(CANCELLED));
        let lane = if done >= cancelled { DONE } else { CANCELLED };
        let oldest = self.first(lane, MAX_TIME, (done + cancelled).saturating_sub(max) as usize)?;
        oldest.iter().try_for_each(|row| self.delete(row))
    }

    /// Up to `limit` jobs from the start of a lane, whose turn is `until` or earlier.
    fn first(&self, lane: u8, until: u64, limit: usize) -> Result<Vec<Row>, E> {
        if limit == 0 || self.size(lane) == 0 {
            return Ok(Vec::new());
        }
        self.tables.scan(lane, 0..=until, End::First, limit)
    }

    fn size(&self, lane: u8) -> u64 {
        self.head.sizes[usize::from(lane)]
    }

    fn describe(&self, row: Row) -> Result<Stored, E> {
        let payload = match row.size {
            0..=MAX_SHOWN_BYTES => self.tables.body(row.id)?.payload().to_vec(),
            _ => Vec::new(),
        };

        Ok(Stored {
            id: row.id,
            lane: row.lane,
            turn: row.turn,
            priority: row.priority,
            attempts: row.attempts,
            pushed_at: row.pushed_at,
            due: row.due,
            started_at: row.started_at,
            key: row.key.into(),
            tenant: row.tenant.into(),
            payload,
            error: row.error.into(),
            output: row.output.into(),
        })
    }
}
