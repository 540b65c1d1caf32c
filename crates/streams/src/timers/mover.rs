//! The *mover*: the task that moves the due timers of a stream. Every worker runs one for each of its kinds of job.
//!
//! It also keeps the schedules going. Only the next run of a schedule is stored, as an ordinary timer, and the rule stays
//! in the code. Each mover *offers* the next run after a move, and the backend keeps the earliest one in the future.

use std::{sync::Arc, time::Duration};

use backends::{
    __private::{Pauses, outage::Outage},
    Error, ErrorKind, Result,
};
use tokio::{
    select,
    sync::watch,
    task::yield_now,
    time::{Instant, sleep, timeout_at},
};

use super::{Condition, Moved, Request, TimedStream, Timer, Timers, to_micros};
use crate::{Record, Stream, jobs::Schedule, telemetry};

/// Timers that are due in quick succession share a move.
const MIN_PAUSE: Duration = Duration::from_millis(25);
/// The pauses after a failure, and while another mover or a transaction holds a due timer.
const BACKOFF: Pauses = Pauses::new(MIN_PAUSE, Duration::from_millis(400));
/// How often a busy mover repeats its offers. A process with another schedule may have replaced their timers.
const OFFER_INTERVAL: Duration = Duration::from_secs(1);
/// How long a mover that has to stop waits for its server.
const MAX_STOP_TIME: Duration = Duration::from_secs(1);

/// A job that runs on a schedule.
#[derive(Debug)]
pub(crate) struct Repeat {
    pub(crate) id: Vec<u8>,
    pub(crate) schedule: Schedule,
    pub(crate) record: Record,
}

pub(crate) struct Mover {
    stream: Arc<TimedStream>,
    timers: Arc<dyn Timers>,
    repeats: Vec<Repeat>,
    /// When the last offers were made, and the first due time that they have left.
    offered: Option<(Instant, u64)>,
    backoff: Pauses,
    outage: Outage,
    started_at: Instant,
}

impl Mover {
    pub(crate) fn new(stream: Arc<TimedStream>, timers: Arc<dyn Timers>, repeats: Vec<Repeat>) -> Self {
        Self {
            stream,
            timers,
            repeats,
            offered: None,
            backoff: BACKOFF,
            outage: Outage::default(),
            started_at: Instant::now(),
        }
    }

    /// Runs until the sender of `stop` is dropped. Fails only if the stream or its backend is closed.
    pub(crate) async fn run(mut self, stop: watch::Receiver<()>) -> Result<()> {
        let mut deadline = stop.clone();
        let too_late = async move {
            let _ = deadline.changed().await;
            sleep(MAX_STOP_TIME).await;
        };

        select! {
            result = self.repeat_turns(stop) => result,
            () = too_late => Ok(()),
        }
    }

    /// Stops only between turns. After a move without its offers, the next run would not be made up after a downtime.
    async fn repeat_turns(&mut self, mut stop: watch::Receiver<()>) -> Result<()> {
        let (changes, max_pause) = self.timers.changes()?;

        loop {
            let seen = changes.count();
            let pause = match self.turn().await {
                Ok(pause) => pause.min(max_pause),
                Err(error) if error.kind() == ErrorKind::Closed => return Err(error),
                Err(error) => {
                    self.report_failure(&error);
                    // This keeps the gauge current if the server refuses only the moves.
                    let _ = self.stream.check_overdue().await;
                    self.backoff.pause()
                }
            };

            let wait = async {
                if pause.is_zero() {
                    return yield_now().await;
                }
                let next_turn = Instant::now() + pause;
                sleep(MIN_PAUSE).await;
                let _ = timeout_at(next_turn, changes.wait(seen)).await;
            };
            select! {
                biased;
                _ = stop.changed() => return Ok(()),
                () = wait => {}
            }
        }
    }

    /// Moves a batch, and offers the next runs. Returns the time until the next turn.
    async fn turn(&mut self) -> Result<Duration> {
        let Moved {
            count,
            now,
            next_due,
            failure,
        } = self.timers.move_due().await?;
        self.stream.report_overdue(now, next_due);
        let next_offer = self.offer(now).await?;

        match &failure {
            Some(error) => self.report_failure(error),
            None => self.report_success(),
        }

        if count > 0 && next_due.is_some_and(|due| due <= now) {
            self.backoff = BACKOFF;
            return Ok(Duration::ZERO);
        }

        let next_turn = next_due.unwrap_or(u64::MAX).min(next_offer);
        let pause = Duration::from_micros(next_turn.saturating_sub(now));
        if pause.is_zero() || failure.is_some() {
            return Ok(self.backoff.pause());
        }

        self.backoff = BACKOFF;
        Ok(pause)
    }

    /// Offers the next run of each schedule, unless it has just done so. Returns when to call this again.
    async fn offer(&mut self, now: u64) -> Result<u64> {
        if let Some((offered_at, first_due)) = self.offered
            && now < first_due
            && offered_at.elapsed() < OFFER_INTERVAL
            && !self.repeats.is_empty()
        {
            return Ok(first_due.min(now.saturating_add(to_micros(OFFER_INTERVAL))));
        }

        let mut first_due = u64::MAX;
        for Repeat { id, schedule, record } in &self.repeats {
            let Some(due) = schedule.next_after(now) else {
                continue;
            };

            let (id, record) = (id.clone(), record.clone());
            let request = Request {
                timer: Timer { id, due, record },
                delay: 0,
                condition: Condition::IfEarlier,
            };
            // No timer waits if the time has passed meanwhile. The next turn then offers a later one.
            first_due = first_due.min(self.timers.set(request).await?.unwrap_or(now));
        }

        self.offered = Some((Instant::now(), first_due));
        Ok(first_due)
    }

    fn report_failure(&self, error: &Error) {
        if let Some(report) = self.outage.failed(self.started_at.elapsed(), error) {
            telemetry::moves_failing(self.stream.stream.name(), error, report);
        }
    }

    fn report_success(&self) {
        if let Some(report) = self.outage.succeeded(self.started_at.elapsed()) {
            telemetry::moves_recovered(self.stream.stream.name(), report);
        }
    }
}
