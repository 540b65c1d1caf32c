//! The counts of a kind, its gauges and its health check.

use std::time::Duration;

use backends::{__private::excerpt, ErrorKind, Result};

use super::{Engine, Queue, live};
use crate::{
    SharedStream, Stream, dead,
    jobs::{
        Counts, GROUP,
        lane::{self, BLOCKED, DEAD, RUNNING},
        store::{Store, Summary},
        time::between,
    },
    telemetry,
};

/// The health check fails once a job has waited this long, although it could have started.
const MAX_OVERDUE: Duration = Duration::from_mins(1);
/// The gauges are read often, so they count only this many jobs of a lane where that takes time.
const MAX_MEASURED: u64 = 100_000;

impl Queue {
    /// Counts the jobs, including those that 0.2 has stored and no worker has imported yet.
    #[allow(clippy::missing_errors_doc, reason = "the type refers to them")]
    pub async fn counts(&self) -> Result<Counts> {
        let store = match &self.engine {
            Engine::Rows(store) => store,
            Engine::Stream(stream) => {
                let waiting = stream.waiting(GROUP).await?;
                return Ok(Counts {
                    waiting,
                    dead: self.count_letters().await?,
                    ..Counts::default()
                });
            }
        };

        // In the order in which a job travels, so that none is missed.
        let mut counts = self.count_unimported(&**store).await?;
        let own = count(&store.summary(u64::MAX).await?);
        counts.scheduled += own.scheduled;
        counts.waiting += own.waiting;
        counts.running += own.running;
        counts.dead += own.dead;
        Ok(counts)
    }

    /// Also sets the gauges.
    pub(in crate::jobs) async fn health(&self) -> Result<()> {
        let store = match &self.engine {
            Engine::Rows(store) => store,
            Engine::Stream(stream) => return self.check_stream(stream).await,
        };

        let (counts, overdue) = self.measure().await?;
        store.health().await?;
        self.pushes.check(self.origin.elapsed())?;

        for desk in live(&self.desks) {
            desk.check(counts.waiting > 0)?;
        }

        if overdue < MAX_OVERDUE {
            return Ok(());
        }
        let text = format!(
            "a job of {} has been due for {} s, and no worker takes it: start one for its kind, or see the workers' logs",
            excerpt(&self.name),
            overdue.as_secs()
        );
        Err(self.error(ErrorKind::Unavailable, "health", text))
    }

    /// Sets the gauges. Returns the counts, and for how long a job has waited although it could have started.
    pub(in crate::jobs) async fn measure(&self) -> Result<(Counts, Duration)> {
        let summary = self.store("health")?.summary(MAX_MEASURED).await?;
        let counts = count(&summary);

        let unfinished = summary.lanes.iter().filter(|lane| lane.lane != DEAD);
        let oldest = unfinished.clone().map(|lane| lane.first_due).min();
        let ready = unfinished.filter(|lane| lane.passed > 0 && lane.lane != BLOCKED);
        let oldest_ready = ready.map(|lane| lane.first_turn.max(lane.first_due)).min();
        let age = |time: Option<u64>| between(time.unwrap_or(summary.now), summary.now);

        // A job could have started while no worker was at work, or while one of ours had a free slot.
        let is_at_work = summary
            .lanes
            .iter()
            .any(|lane| lane.lane == RUNNING && lane.future > 0);
        let unattended = age((!is_at_work).then_some(summary.active_at));
        let unused = live(&self.desks)
            .iter()
            .map(|desk| desk.unused_for())
            .fold(unattended, Duration::max);
        let unpaused = age((!summary.is_paused).then_some(summary.resumed_at));
        let overdue = unused.min(unpaused).min(age(oldest_ready));

        telemetry::job_backlog(self.storage, &self.name, counts, age(oldest), overdue);
        Ok((counts, overdue))
    }

    async fn count_unimported(&self, store: &dyn Store) -> Result<Counts> {
        let Some(legacy) = store.legacy() else {
            return Ok(Counts::default());
        };
        let Some(probe) = legacy.probe().await? else {
            return Ok(Counts::default());
        };

        let (due, scheduled) = if probe.has_timers {
            legacy.count_timers(probe.now).await?
        } else {
            (0, 0)
        };
        Ok(Counts {
            scheduled,
            waiting: probe.records.saturating_add(due),
            running: 0,
            dead: self.count_letters().await?,
        })
    }

    async fn count_letters(&self) -> Result<u64> {
        match self.letters().await? {
            Some(letters) => letters.waiting(dead::GROUP).await,
            None => Ok(0),
        }
    }

    /// A worker that is shutting down is no fault.
    async fn check_stream(&self, stream: &SharedStream) -> Result<()> {
        stream.health().await?;

        for consumer in live(&self.consumers) {
            match consumer.health().await {
                Err(error) if error.kind() == ErrorKind::Closed => {}
                health => health?,
            }
        }
        Ok(())
    }
}

fn count(summary: &Summary) -> Counts {
    let mut counts = Counts::default();
    for lane in &summary.lanes {
        let all = lane.passed.saturating_add(lane.future);
        match lane.lane {
            DEAD => counts.dead = all,
            number if lane::has_scheduled(number) => {
                counts.scheduled = counts.scheduled.saturating_add(lane.future);
                counts.waiting = counts.waiting.saturating_add(lane.passed);
            }
            _ => counts.waiting = counts.waiting.saturating_add(all),
        }

        // A job whose lease has ended only waits for a worker to notice.
        if lane.lane == RUNNING {
            counts.running = lane.future;
        }
    }
    counts
}
