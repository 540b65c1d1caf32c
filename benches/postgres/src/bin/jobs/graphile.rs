//! graphile_worker, which fetches and completes its jobs in batches, as in its own benchmark.
//!
//! Each of its pushes sends a `NOTIFY`, whose lock makes PostgreSQL sync such commits one at a time. That limits the cases
//! with several producers.

use std::time::{Duration, SystemTime};

use backends::Postgres;
use chrono::DateTime;
use graphile_worker::{
    IntoTaskHandlerResult, JobSpec, LocalQueueConfig, TaskHandler, Worker, WorkerContext, WorkerOptions,
    WorkerUtils,
};
use postgres_peers::Error;
use tokio::sync::oneshot;

use crate::{Args, CONNECTIONS, Connection, Handled, Queue, SCHEMA, Task};

/// How long fetched jobs may wait in the worker's local queue. If version 0.14.1 handles a small batch before it has
/// recorded the fetch, it fetches nothing more until this time is over. The default is five minutes.
const LOCAL_QUEUE_TTL: Duration = Duration::from_secs(1);

impl TaskHandler for Task {
    const IDENTIFIER: &str = "task";

    async fn run(self, context: WorkerContext) -> impl IntoTaskHandlerResult {
        if let Some(handled) = context.get_ext::<Handled>() {
            handled.add();
        }
        Ok::<(), String>(())
    }
}

pub(crate) struct Graphile {
    worker: Worker,
    utils: WorkerUtils,
}

impl Queue for Graphile {
    async fn open(args: &Args, handled: Handled) -> Result<Self, Error> {
        let local_queue = LocalQueueConfig::default()
            .with_size(args.peer_batch)
            .with_ttl(LOCAL_QUEUE_TTL);
        let worker = WorkerOptions::default()
            .database_url(&args.url)
            .schema(SCHEMA)
            .max_pg_conn(CONNECTIONS)
            .concurrency(args.parallel)
            .local_queue(local_queue)
            .complete_job_batch_delay(Duration::from_millis(5))
            .poll_interval(Duration::from_millis(args.peer_poll))
            .listen_os_shutdown_signals(false)
            .add_extension(handled)
            .define_job::<Task>()
            .init()
            .await?;

        let utils = worker.create_utils();
        Ok(Self { worker, utils })
    }

    async fn push(&self) -> Result<(), Error> {
        self.utils.add_job(Task::new(), JobSpec::default()).await?;
        Ok(())
    }

    async fn push_in(&self, connection: &mut Connection) -> Result<(), Error> {
        let tx = connection.transaction().await?;
        let mut utils = self.utils.clone().with_executor(&tx);
        utils.add_job(Task::new(), JobSpec::default()).await?;
        Ok(tx.commit().await?)
    }

    async fn push_all(&self, count: u64, delay: Option<Duration>) -> Result<(), Error> {
        let spec = spec(delay);
        let jobs: Vec<_> = (0..count).map(|_| (Task::new(), &spec)).collect();
        self.utils.add_jobs(&jobs).await?;
        Ok(())
    }

    async fn work(&self, stop: oneshot::Receiver<()>) -> Result<(), Error> {
        let shut_down = async {
            _ = stop.await;
            self.worker.request_shutdown();
            Ok(())
        };
        tokio::try_join!(self.worker.run(), shut_down)?;
        Ok(())
    }

    async fn is_empty(&self, postgres: &Postgres) -> Result<bool, Error> {
        let any_job = format!("SELECT FROM {SCHEMA}._private_jobs LIMIT 1");
        Ok(postgres.query("count", &any_job, &[]).await?.is_empty())
    }

    /// Its connections close when it is dropped.
    async fn close(&self) -> Result<(), Error> {
        Ok(())
    }
}

fn spec(delay: Option<Duration>) -> JobSpec {
    let mut spec = JobSpec::default();
    spec.run_at = delay.map(|delay| DateTime::from(SystemTime::now() + delay));
    spec
}
