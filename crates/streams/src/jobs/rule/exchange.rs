//! The part of the [rule](super) that a worker's call runs.

use std::collections::VecDeque;

use super::{End, Row, Rule};
use crate::jobs::{
    lane::{self, BLOCKED, CANCELLED, CRASHED, DEAD, DEFERRED, DONE, LAST_CHANCE, PENDING, RUNNING},
    store::{BATCH, Claim, Exchange, Outcome, Purpose, Reply, Report, with_due},
    time::MAX_TIME,
};

/// The claims of one call end with the job that brings them to this size.
const MAX_CLAIMED_BYTES: usize = 8 << 20;
const CRASH_REASON: &str = "its worker stopped without an answer";

impl<E> Rule<'_, E> {
    pub(crate) fn exchange(&mut self, request: &Exchange) -> Result<Reply, E> {
        let mut reply = Reply {
            now: self.now,
            ..Reply::default()
        };

        // Reports come first, so a lease that has ended is still good unless another worker has claimed the job.
        for report in &request.reports {
            let is_held = |row: &Row| row.token == report.token && matches!(row.lane, RUNNING..=LAST_CHANCE);
            if let Some(row) = self.tables.get(report.id)?.filter(is_held) {
                self.apply(row, report, request, &mut reply)?;
            }
        }
        for report in request.reports.iter().filter(|report| report.id == 0) {
            let running = self.first(RUNNING, MAX_TIME, usize::MAX)?;
            for row in running.into_iter().filter(|row| row.token == report.token) {
                self.apply(row, report, request, &mut reply)?;
            }
        }
        for row in self.first(RUNNING, self.now, BATCH)? {
            if !request.held.contains(&row.token) {
                self.crash(row, request.max_crashes, &mut reply)?;
            }
        }

        for row in self.first(PENDING, self.now.min(request.horizon), BATCH)? {
            self.admit(row)?;
        }
        for row in self.first(DEFERRED, self.now, BATCH)? {
            self.admit(row)?;
        }

        if !self.head.is_paused {
            for (index, row) in self.choose(request)?.into_iter().enumerate() {
                reply.claims.push(self.claim(row, request, index < request.free)?);
            }
        }
        if !request.reports.is_empty() || !reply.claims.is_empty() {
            self.head.active_at = self.now;
        }

        reply.has_more = self.delete_finished(self.now.saturating_sub(request.keep))? >= BATCH;
        self.limit_finished()?;
        self.look_ahead(request, &mut reply)?;
        Ok(reply)
    }

    fn apply(
        &mut self,
        mut row: Row,
        report: &Report,
        request: &Exchange,
        reply: &mut Reply,
    ) -> Result<(), E> {
        if !report.error.is_empty() {
            row.error.clone_from(&report.error);
        }
        if !report.output.is_empty() {
            row.output = String::from_utf8_lossy(&report.output).into_owned();
        }

        match report.outcome {
            Outcome::Running => {
                reply.renewed.extend((!row.is_cancelled).then_some(row.id));
                if row.purpose == Purpose::Ahead {
                    row.purpose = Purpose::Start;
                }
                return self.move_to(row, RUNNING, self.now + request.lease);
            }
            Outcome::Done => {
                row.error.clear();
                if self.tables.max_finished().is_some() {
                    self.drop_body(&mut row)?;
                }
                return self.end(row, DONE);
            }
            Outcome::Crashed if row.lane == RUNNING => return self.crash(row, request.max_crashes, reply),
            // Its lease has ended before, and the crash was counted then.
            Outcome::Crashed => return Ok(()),
            Outcome::Failed | Outcome::Dead => row.failures = row.failures.saturating_add(1),
            Outcome::Postponed => row.postponements = row.postponements.saturating_add(1),
            Outcome::Unreadable => row.misreads = row.misreads.saturating_add(1),
            Outcome::NotStarted | Outcome::Interrupted => {}
        }

        row.attempts = match report.outcome {
            Outcome::Postponed | Outcome::Unreadable | Outcome::NotStarted => row.attempts.saturating_sub(1),
            Outcome::Interrupted if !row.is_cancelled => without_interrupted(row.attempts),
            _ => row.attempts,
        };
        if row.is_unstarted() {
            row.started_at = 0;
        }

        match report.outcome {
            _ if row.is_cancelled => self.end(row, CANCELLED),
            Outcome::Dead => self.end(row, DEAD),
            // It goes back to the front of its lane.
            Outcome::NotStarted | Outcome::Interrupted => {
                let (lane, turn) = match row.priority {
                    priority if row.is_fair() => {
                        (lane::fair(priority), self.head.served[usize::from(priority)])
                    }
                    priority => (priority, row.due.min(self.now)),
                };
                self.move_to(row, lane, turn)
            }
            _ => self.move_to(row, DEFERRED, self.now + report.delay),
        }
    }

    /// Frees a job whose worker is gone.
    fn crash(&mut self, mut row: Row, max_crashes: u32, reply: &mut Reply) -> Result<(), E> {
        if row.purpose == Purpose::Ahead {
            row.attempts = without_interrupted(row.attempts);
        } else {
            row.crashes = row.crashes.saturating_add(1);
            CRASH_REASON.clone_into(&mut row.error);
        }

        match row.purpose {
            _ if row.is_cancelled => self.end(row, CANCELLED),
            Purpose::LastChance => {
                reply.died.push(row.id);
                self.end(row, DEAD)
            }
            Purpose::Start if row.crashes >= max_crashes.saturating_sub(1) => {
                self.move_to(row, LAST_CHANCE, self.now)
            }
            _ => self.move_to(row, CRASHED, self.now),
        }
    }

    /// Moves a job whose time has come to the lane in which it waits for a slot, or for its key.
    fn admit(&mut self, mut row: Row) -> Result<(), E> {
        if !row.key.is_empty() && row.place == 0 {
            let is_blocked = self.tables.end_of_line(&row.key, End::Last)?.is_some();
            self.head.last_place += 1;
            row.place = self.head.last_place;
            if is_blocked {
                return self.move_to(row, BLOCKED, self.now);
            }
        }

        let (lane, turn) = if row.due > self.now {
            // An imported job holds its key while it waits for its retry.
            (DEFERRED, row.due)
        } else if row.is_fair() {
            let served = self.head.served[usize::from(row.priority)];
            let last = self.tables.last_turn(&row.share_once_admitted())?;
            (lane::fair(row.priority), last.unwrap_or(0).max(served) + 1)
        } else {
            (row.priority, row.turn)
        };
        self.move_to(row, lane, turn)
    }

    /// Returns the jobs to claim, in the order in which they should start.
    fn choose(&mut self, request: &Exchange) -> Result<Vec<Row>, E> {
        // Jobs that have met a crash get only free slots, so their next crash counts. While they wait, nothing is claimed
        // ahead, or else no slot would ever be free.
        let last_chances = usize::from(request.takes_last_chance && self.size(LAST_CHANCE) > 0);
        let mut rows = self.first(LAST_CHANCE, MAX_TIME, last_chances.min(request.free))?;
        rows.extend(self.first(CRASHED, MAX_TIME, request.free - rows.len())?);
        if rows.len() < last_chances + self.size(CRASHED) as usize {
            return Ok(rows);
        }

        let wanted = request.free + request.ahead;
        let mut bytes = 0;
        for priority in lane::PRIORITIES {
            let missing = wanted - rows.len();
            let mut plain = VecDeque::from(self.first(priority, self.now, missing)?);
            let mut fair = VecDeque::from(self.first(lane::fair(priority), MAX_TIME, missing)?);

            while rows.len() < wanted && bytes < MAX_CLAIMED_BYTES {
                let is_fair = !fair.is_empty() && (self.head.is_fair_next || plain.is_empty());
                let Some(row) = (if is_fair { &mut fair } else { &mut plain }).pop_front() else {
                    break;
                };

                if is_fair {
                    let served = &mut self.head.served[usize::from(priority)];
                    *served = row.turn.max(*served);
                }
                self.head.is_fair_next = !is_fair;
                bytes += row.size;
                rows.push(row);
            }
        }
        Ok(rows)
    }

    fn claim(&mut self, mut row: Row, request: &Exchange, has_slot: bool) -> Result<Claim, E> {
        row.purpose = match row.lane {
            LAST_CHANCE => Purpose::LastChance,
            _ if has_slot => Purpose::Start,
            _ => Purpose::Ahead,
        };
        (row.token, row.started_at) = (request.token, self.now);
        row.attempts = row.attempts.saturating_add(1);

        let record = self.tables.body(row.id)?;
        let claim = Claim {
            id: row.id,
            record: with_due(record, if row.is_timed { row.due } else { 0 }),
            attempts: row.attempts,
            failures: row.failures,
            postponements: row.postponements,
            misreads: row.misreads,
            is_last_chance: row.purpose == Purpose::LastChance,
        };
        self.move_to(row, RUNNING, self.now + request.lease)?;
        Ok(claim)
    }

    /// Tells the worker when to call again.
    fn look_ahead(&self, request: &Exchange, reply: &mut Reply) -> Result<(), E> {
        let has_last_chance = reply.claims.first().is_some_and(|claim| claim.is_last_chance);
        reply.next_due = MAX_TIME;

        for lane in 1..=LAST_CHANCE {
            let Some(first) = self.first(lane, MAX_TIME, 1)?.pop() else {
                continue;
            };

            match lane {
                PENDING if first.turn <= self.now && first.turn > request.horizon => {
                    reply.needs_horizon = true;
                }
                PENDING | DEFERRED | RUNNING if first.turn <= self.now => reply.has_more = true,
                LAST_CHANCE if !request.takes_last_chance || has_last_chance => {}
                _ if self.head.is_paused && !matches!(lane, PENDING | DEFERRED | RUNNING) => {}
                _ => reply.next_due = reply.next_due.min(first.turn),
            }
        }
        Ok(())
    }
}

/// An interrupted attempt is taken back. A first one stays, because a higher number is how the next handler learns that
/// the work may have begun.
fn without_interrupted(attempts: u32) -> u32 {
    attempts.saturating_sub(1).max(1)
}

#[cfg(test)]
mod tests {
    use backends::Backend;

    use super::*;
    use crate::{
        Record,
        jobs::store::{NewJob, Origin, Store as _},
        memory::MemoryJobs,
    };

    /// The tests with servers hold up a real request, which is not possible in memory and on disk.
    #[tokio::test]
    async fn a_late_exchange_frees_only_the_jobs_of_other_workers() {
        let backend = Backend::open("memory:").await.unwrap();
        let store = MemoryJobs::open(&backend, "shop.task").await.unwrap();
        let job = NewJob::new(Origin::Push, Record::new("1"));
        let ids = store.push(vec![job.clone(), job]).await.unwrap();

        // Each lease ends at once.
        let claim = async |token, free, held: &[u64]| {
            let request = Exchange {
                token,
                free,
                max_crashes: 5,
                horizon: MAX_TIME,
                held: held.to_vec(),
                ..Exchange::default()
            };
            let claims = store.exchange(&request).await.unwrap().claims.into_iter();
            claims.map(|claim| (claim.id, claim.attempts)).collect::<Vec<_>>()
        };

        assert_eq!(claim(1, 1, &[]).await, [(ids[0], 1)]);
        assert_eq!(claim(2, 1, &[1]).await, [(ids[1], 1)]);
        assert_eq!(claim(3, 2, &[1]).await, [(ids[1], 2)]);
    }
}
