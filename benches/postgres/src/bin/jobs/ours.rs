//! Our jobs, with their default options.

use std::time::Duration;

use backends::{Backend, Postgres};
use postgres_peers::Error;
use streams::{
    Options,
    jobs::{Counts, Job, Jobs},
};
use tokio::sync::oneshot;

use crate::{Args, CONNECTIONS, Connection, Handled, Queue, SCHEMA, Task};

impl Job for Task {
    const KIND: &str = "task";
}

pub(crate) struct Ours {
    backend: Backend,
    jobs: Jobs,
    parallel: usize,
    handled: Handled,
}

impl Queue for Ours {
    async fn open(args: &Args, handled: Handled) -> Result<Self, Error> {
        let separator = if args.url.contains('?') { '&' } else { '?' };
        let url = format!(
            "{}{separator}max_connections={CONNECTIONS}&schema={SCHEMA}",
            args.url
        );
        let backend = Backend::open(&url).await?;

        Ok(Self {
            jobs: Jobs::open(&backend, "peers").await?,
            backend,
            parallel: args.parallel,
            handled,
        })
    }

    async fn push(&self) -> Result<(), Error> {
        self.jobs.push(&Task::new()).await?;
        Ok(())
    }

    async fn push_in(&self, connection: &mut Connection) -> Result<(), Error> {
        let tx = connection.transaction().await?;
        self.jobs.push(&Task::new()).in_transaction(&tx).await?;
        Ok(tx.commit().await?)
    }

    async fn push_all(&self, count: u64, delay: Option<Duration>) -> Result<(), Error> {
        let push = self.jobs.push_all(&vec![Task::new(); count as usize]);
        match delay {
            Some(delay) => push.after(delay).await?,
            None => push.await?,
        };
        Ok(())
    }

    async fn work(&self, stop: oneshot::Receiver<()>) -> Result<(), Error> {
        let handled = self.handled.clone();
        let count = move |_: Task, _| {
            handled.add();
            async { Ok(()) }
        };

        let options = Options::new().parallel(self.parallel);
        Ok(self.jobs.worker().on_with(options, count).run_until(stop).await?)
    }

    async fn is_empty(&self, _: &Postgres) -> Result<bool, Error> {
        Ok(self.jobs.counts::<Task>().await? == Counts::default())
    }

    async fn close(&self) -> Result<(), Error> {
        Ok(self.backend.close().await?)
    }
}
