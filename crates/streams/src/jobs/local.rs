//! [`Store`] for the backends that run the [rule](super::rule) in this process: memory and disk.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use backends::{BoxFuture, Result};
use parking_lot::Mutex;

use super::{
    import::Legacy,
    rule::Rule,
    status::Stored,
    store::{Bells, Command, Exchange, NewJob, Offer, Query, Reply, Store, Subscription, Summary, Times},
};

/// The jobs of one kind in this process.
pub(crate) trait Local: Send + Sync {
    /// The error of its tables.
    type Error;

    /// How long a worker can sleep without a look at the clock.
    const POLL_INTERVAL: Duration;
    /// See [`Store::is_in_memory`].
    const IS_IN_MEMORY: bool = false;

    /// Runs a step atomically, perhaps again after a rollback. Then rings the workers if the step has news.
    fn write<T: Send + 'static>(
        &self,
        op: &'static str,
        step: impl Fn(&mut Rule<'_, Self::Error>) -> Result<T, Self::Error> + Send + Sync + 'static,
    ) -> BoxFuture<'_, Result<T>>;

    fn workers(&self) -> &Workers;

    fn check(&self) -> BoxFuture<'_, Result<()>>;

    fn clear(&self) -> BoxFuture<'_, Result<()>>;

    fn old_stream(&self) -> Option<&dyn Legacy>;
}

/// The bells of the workers of a kind.
#[derive(Default)]
pub(crate) struct Workers(Mutex<Vec<Weak<Bells>>>);

struct Subscribed(Duration);

impl Workers {
    pub(crate) fn ring(&self) {
        for bells in self.0.lock().iter().filter_map(Weak::upgrade) {
            bells.jobs.notify_one();
        }
    }
}

impl Subscription for Subscribed {
    fn poll_interval(&self) -> Duration {
        self.0
    }
}

impl<L: Local> Store for L {
    fn push(&self, jobs: Vec<NewJob>) -> BoxFuture<'_, Result<Vec<u64>>> {
        self.write("push", move |rule| rule.push(&jobs))
    }

    fn exchange<'a>(&'a self, request: &'a Exchange) -> BoxFuture<'a, Result<Reply>> {
        let request = request.clone();
        self.write("exchange", move |rule| rule.exchange(&request))
    }

    fn command(&self, command: Command) -> BoxFuture<'_, Result<bool>> {
        self.write("change", move |rule| rule.command(&command))
    }

    fn offer(&self, offers: Vec<Offer>) -> BoxFuture<'_, Result<(u64, Vec<Times>)>> {
        self.write("repeat", move |rule| rule.offer(&offers))
    }

    fn read(&self, query: Query) -> BoxFuture<'_, Result<(u64, Vec<Stored>)>> {
        self.write("status", move |rule| rule.read(&query))
    }

    fn summary(&self, limit: u64) -> BoxFuture<'_, Result<Summary>> {
        self.write("counts", move |rule| rule.summary(limit))
    }

    fn subscribe(&self, _: u64, bells: Arc<Bells>) -> Result<Box<dyn Subscription>> {
        let mut workers = self.workers().0.lock();
        workers.retain(|known| known.strong_count() > 0);
        workers.push(Arc::downgrade(&bells));
        Ok(Box::new(Subscribed(L::POLL_INTERVAL)))
    }

    fn health(&self) -> BoxFuture<'_, Result<()>> {
        self.check()
    }

    fn remove(&self) -> BoxFuture<'_, Result<()>> {
        self.clear()
    }

    fn legacy(&self) -> Option<&dyn Legacy> {
        self.old_stream()
    }

    fn is_in_memory(&self) -> bool {
        L::IS_IN_MEMORY
    }
}
