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
    Process, Service,
    history::{History, Item, Operation, Time},
    model,
    trace::{Event, Trace},
};

pub(super) struct Runner<'a, S: Service> {
    service: S,
    history: &'a History,
    trace: &'a Trace,
    /// The processes that run, with their numbers.
    running: Vec<(usize, S::Instance)>,
    /// How many processes were started so far, which is the number of the next one.
    started: usize,
}

impl<'a, S: Service> Runner<'a, S> {
    pub(super) fn new(service: S, history: &'a History, trace: &'a Trace) -> Self {
        Self {
            service,
            history,
            trace,
            running: Vec::new(),
            started: 0,
        }
    }

    pub(super) async fn run(mut self) -> Result<(), Failed> {
        let (_, patience) = self.timing();
        for operation in &self.history.operations {
            let applied = timeout(patience, self.apply(operation)).await;
            applied.map_err(|_| format!("{operation:?} has not returned after {patience:?}"))??;
            self.find_dead_letters().await;
        }

        let idle = self.wait_until_idle().await;
        while idle.is_ok() && !self.running.is_empty() {
            timeout(patience, self.stop(0))
                .await
                .map_err(|_| "the last stop does not return")?;
        }

        self.find_dead_letters().await;

        // A broken guarantee says more than work that is left.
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
            Operation::Inject(fault) => {
                self.trace.record(Event::Injected(fault));
                self.service.inject(fault)?;
            }
            Operation::Heal(fault) => {
                self.service.heal(fault).await?;
                self.trace.record(Event::Healed(fault));
            }
        }

        Ok(())
    }

    async fn append(&mut self, items: &[Item]) {
        items
            .iter()
            .for_each(|item| self.trace.record(Event::Submitted(*item)));

        let instance = self.running.last().map(|(_, instance)| instance);
        let receipts = self.service.append(instance, items).await;
        assert_eq!(receipts.len(), items.len(), "each item needs a receipt");

        for (item, receipt) in items.iter().zip(receipts) {
            self.trace.record(Event::Answered { id: item.id, receipt });
        }
    }

    async fn start(&mut self) -> Result<(), Failed> {
        let process = self.started;
        self.started += 1;
        self.trace.record(Event::Started { process });

        let instance = self
            .service
            .start(Process::new(process, self.trace.clone()))
            .await?;
        self.running.push((process, instance));
        Ok(())
    }

    async fn stop(&mut self, index: usize) {
        let (process, instance) = self.running.remove(index);
        self.trace.record(Event::Stopping { process });

        let stopped = self.service.stop(instance).await;
        let error = stopped
            .err()
            .map(|failed| failed.message().unwrap_or_default().to_owned());
        self.trace.record(Event::Stopped { process, error });
    }

    /// Waits until all accepted items are handled or dead, and the service agrees.
    async fn wait_until_idle(&mut self) -> Result<(), Failed> {
        let (interval, patience) = self.timing();
        let deadline = Instant::now() + patience;

        loop {
            for (_, instance) in &self.running {
                timeout(patience, self.service.tend(instance)).await??;
            }

            self.find_dead_letters().await;

            let complete = model::check_complete(&self.trace.lock().events);
            let idle = match complete {
                Ok(()) => self.check_idle().await,
                Err(reason) => Err(reason.into()),
            };

            if idle.is_ok() || Instant::now() >= deadline {
                return idle;
            }
            sleep(interval).await;
        }
    }

    async fn check_idle(&mut self) -> Result<(), Failed> {
        for (_, instance) in &self.running {
            self.service.check_idle(instance).await?;
        }
        Ok(())
    }

    async fn find_dead_letters(&mut self) {
        for letter in self.service.dead_letters().await {
            self.trace.record(Event::Found(letter));
        }
    }

    /// How often a condition is checked, and how long anything may take.
    fn timing(&self) -> (Duration, Duration) {
        match self.history.time {
            Time::Paused => (Duration::from_secs(5), Duration::from_secs(3_600)),
            Time::Real => (Duration::from_millis(50), Duration::from_secs(120)),
        }
    }
}
