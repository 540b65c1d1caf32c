//! Applies the operations of a history to a service.
//!
//! A *history* is the plan of one test run: it submits items, starts, stops and kills processes, and injects
//! faults. The runner records each event in the *trace*. After the last operation, it waits until the service
//! is idle, stops the remaining processes, and lets the model check the trace. A *dead letter* is an item
//! that the service has given up.

use std::time::Duration;

use libtest_mimic::Failed;
use tokio::time::{Instant, sleep, timeout};

use super::{
    Disruption, Limits, Process, Service,
    history::{History, Item, Operation, Time},
    model,
    trace::{Event, Trace},
};

/// Runs one history against one service.
pub(super) struct Runner<'a, S: Service> {
    service: S,
    history: &'a History,
    trace: &'a Trace,
    /// The processes that run, with their numbers.
    running: Vec<(usize, S::Instance)>,
    /// How many processes were started so far, which is the number of the next one.
    started_count: usize,
}

impl<'a, S: Service> Runner<'a, S> {
    pub(super) fn new(service: S, history: &'a History, trace: &'a Trace) -> Self {
        Self {
            service,
            history,
            trace,
            running: Vec::new(),
            started_count: 0,
        }
    }

    pub(super) async fn run(mut self) -> Result<(), Failed> {
        for operation in &self.history.operations {
            let time_limit = match operation {
                Operation::Wait(time) => *time + self.time_limit(),
                _ => self.time_limit(),
            };

            // The outer error is the timeout, and the inner one a failure of the operation.
            let applied = timeout(time_limit, self.apply(operation)).await;
            applied.map_err(|_| format!("{operation:?} has not returned after {time_limit:?}"))??;
            self.record_dead_letters().await;
        }

        let time_limit = self.time_limit();
        // An error of this wait is held back until the model has checked the trace.
        let idle = self.wait_until_idle().await;
        // `stop(0)` removes the first of the running processes.
        while idle.is_ok() && !self.running.is_empty() {
            timeout(time_limit, self.stop(0))
                .await
                .map_err(|_| "the last stop does not return")?;
        }

        self.record_dead_letters().await;

        // A broken guarantee is reported before unfinished work, because it is more specific.
        let guarantees = self.service.guarantees();
        model::check(&self.trace.lock().events, &guarantees, self.history.time)?;
        idle?;
        self.service.finish().await
    }

    async fn apply(&mut self, operation: &Operation) -> Result<(), Failed> {
        match *operation {
            Operation::Append(ref ids) => self.append(&self.history.items[ids.clone()]).await,
            Operation::Start => self.start().await?,
            Operation::Stop(index) => self.stop(index).await,
            Operation::Kill(index) => {
                let (process, instance) = self.running.remove(index);
                self.trace.record(Event::Killed { process });
                self.service.kill(instance).await;
            }
            Operation::Wait(time) => sleep(time).await,
            // A fault is recorded before it begins and after it ends, so the trace covers all of its effects.
            Operation::Inject(fault) => {
                self.trace.record(Event::Injected(fault));
                self.service.inject(fault)?;
            }
            Operation::Heal(fault) => {
                self.service.heal(fault).await?;
                self.trace.record(Event::Healed(fault));
            }
            Operation::Begin(disruption) => {
                self.trace.record(Event::Began(disruption));
                if disruption == Disruption::Restore {
                    self.service.restore()?;
                }
            }
            Operation::End(disruption) => {
                self.trace.record(Event::Ended(disruption));
                for (_, instance) in &self.running {
                    self.service.maintain(instance).await?;
                }
            }
            Operation::BackUp => {
                self.trace.record(Event::BackedUp);
                self.service.back_up();
            }
            Operation::Observe => match self.history.time {
                Time::Paused => self.observe(&self.service.limits()).await?,
                Time::Real => self.observe_when_settled().await?,
            },
        }

        Ok(())
    }

    /// Checks progress, bounds and health of the one process that runs.
    async fn observe(&mut self, limits: &Limits) -> Result<(), Failed> {
        self.record_dead_letters().await;
        let (_, instance) = self.running.first().ok_or("no process runs")?;
        let observation = self.service.observe(instance).await?;

        let mut state = self.trace.lock();
        let now = state.now();
        let guarantees = self.service.guarantees();
        let mut checked = state
            .liveness
            .check(now, &observation, limits, guarantees.max_age);

        if let Err(alarm) = &observation.health
            && !self.service.states_fact(alarm)
        {
            checked = checked.and(state.liveness.check_alarm(now, alarm, guarantees.is_ordered));
        }
        state.record(Event::Observed(observation));
        Ok(checked?)
    }

    /// A busy machine keeps no short time limit. So traffic pauses, and the service has to reach the state in
    /// which nothing is due and nothing is left to clean up.
    async fn observe_when_settled(&mut self) -> Result<(), Failed> {
        let limits = self.service.limits();
        let deadline = Instant::now() + limits.progress + limits.alarm + limits.clean_up;
        let settled = Limits {
            spare: limits.spare,
            ..Limits::default()
        };

        loop {
            let checked = self.observe(&settled).await;
            if checked.is_ok() || Instant::now() >= deadline {
                return checked;
            }
            sleep(self.poll_interval()).await;
        }
    }

    async fn append(&mut self, items: &[Item]) {
        for item in items {
            self.trace.record(Event::Submitted(*item));
        }

        // Some services accept items only through a process. They get the newest one.
        let instance = self.running.last().map(|(_, instance)| instance);
        let receipts = self.service.append(instance, items).await;
        assert_eq!(receipts.len(), items.len(), "each item needs a receipt");

        for (item, receipt) in items.iter().zip(receipts) {
            self.trace.record(Event::Acknowledged { id: item.id, receipt });
        }
    }

    async fn start(&mut self) -> Result<(), Failed> {
        let process = self.started_count;
        self.started_count += 1;
        self.trace.record(Event::Started { process });

        let instance = self
            .service
            .start(Process::new(process, self.trace.clone()))
            .await?;
        self.running.push((process, instance));
        Ok(())
    }

    /// Stops the process at `index` in `running`. An error of the stop only goes into the trace, for the
    /// model.
    async fn stop(&mut self, index: usize) {
        let (process, instance) = self.running.remove(index);
        self.trace.record(Event::Stopping { process });

        let stopped = self.service.stop(instance).await;
        let error = stopped
            .err()
            .map(|failed| failed.message().unwrap_or_default().to_owned());
        self.trace.record(Event::Stopped { process, error });
    }

    /// Waits until the trace shows all accepted items as handled or dead, and each running process reports
    /// that it is idle. After the time limit, returns the reason why that is not so.
    async fn wait_until_idle(&mut self) -> Result<(), Failed> {
        let time_limit = self.time_limit();
        let deadline = Instant::now() + time_limit;

        loop {
            // `maintain` does the work of an operator, such as a replay.
            for (_, instance) in &self.running {
                timeout(time_limit, self.service.maintain(instance)).await??;
            }

            self.record_dead_letters().await;

            let complete = model::check_complete(&self.trace.lock().events);
            let idle = match complete {
                Ok(()) => self.check_idle().await,
                Err(reason) => Err(reason.into()),
            };

            if idle.is_ok() || Instant::now() >= deadline {
                return idle;
            }
            sleep(self.poll_interval()).await;
        }
    }

    async fn check_idle(&mut self) -> Result<(), Failed> {
        for (_, instance) in &self.running {
            self.service.check_idle(instance).await?;
        }
        Ok(())
    }

    async fn record_dead_letters(&mut self) {
        for letter in self.service.dead_letters().await {
            self.trace.record(Event::DeadLetterFound(letter));
        }
    }

    /// How long one operation, or the wait for idleness, may take. Waiting on a paused clock costs nothing.
    fn time_limit(&self) -> Duration {
        match self.history.time {
            Time::Paused => Duration::from_hours(1),
            Time::Real => Duration::from_mins(2),
        }
    }

    /// How often a condition is checked.
    fn poll_interval(&self) -> Duration {
        match self.history.time {
            Time::Paused => Duration::from_secs(5),
            Time::Real => Duration::from_millis(50),
        }
    }
}
