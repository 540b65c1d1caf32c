//! Measures how many orchestrations with three empty activities duroxide runs per second on its SQLite store, for the comparison in
//! `../events`.
//!
//! `duroxide_peer DIRECTORY TASKS MILLISECONDS POLL_MILLISECONDS` prints the rate. The last argument is the pause of an idle
//! dispatcher. The clients never sleep.

use std::{
    env,
    fs::File,
    future::ready,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use duroxide::{
    ActivityContext, Client, OrchestrationContext, OrchestrationRegistry, OrchestrationStatus,
    providers::sqlite::SqliteProvider,
    runtime::{Runtime, RuntimeOptions, registry::ActivityRegistry},
};
use tokio::sync::Notify;

type Error = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<(), Error> {
    let args: Vec<String> = env::args().skip(1).collect();
    let [folder, tasks, millis, poll_millis] = &args[..] else {
        return Err("use DIRECTORY TASKS MILLISECONDS POLL_MILLISECONDS".into());
    };
    let store = open(Path::new(folder)).await?;
    let slot = Duration::from_millis(millis.parse()?);
    let poll_interval = Duration::from_millis(poll_millis.parse()?);
    println!("{}", rate(store, tasks.parse()?, slot, poll_interval).await?);
    Ok(())
}

/// Opens a store in a new file with synchronous commits. With its default settings, a power failure may undo acknowledged commits.
async fn open(folder: &Path) -> Result<Arc<SqliteProvider>, Error> {
    let file = folder.join("runs.db");
    File::create(&file)?;
    let store = SqliteProvider::new(&format!("sqlite:{}", file.display()), None).await?;
    let pool = store.get_pool();
    let mut all = Vec::new();
    for _ in 0..pool.options().get_max_connections() {
        let mut connection = pool.acquire().await?;
        sqlx::query("PRAGMA synchronous = FULL")
            .execute(&mut *connection)
            .await?;
        all.push(connection);
    }
    drop(all);
    Ok(Arc::new(store))
}

/// Returns the number of orchestrations per second with this many concurrent clients.
async fn rate(
    store: Arc<SqliteProvider>,
    clients: usize,
    slot: Duration,
    poll_interval: Duration,
) -> Result<f64, Error> {
    // The input of an orchestration is the number of its client, whom the last activity wakes.
    let signals: Arc<[Notify]> = (0..clients).map(|_| Notify::new()).collect();
    let to_wake = Arc::clone(&signals);
    let last = move |_: ActivityContext, client: String| {
        let index = client.parse::<usize>().map_err(|error| error.to_string());
        ready(index.map(|index| to_wake[index].notify_one()).map(|()| client))
    };

    let activities = ActivityRegistry::builder()
        .register("step", |_: ActivityContext, n: String| async move { Ok(n) })
        .register("last", last)
        .build();
    let three = |context: OrchestrationContext, n: String| async move {
        let n = context.schedule_activity("step", n).await?;
        let n = context.schedule_activity("step", n).await?;
        context.schedule_activity("last", n).await
    };
    let runs = OrchestrationRegistry::builder().register("three", three).build();
    // By default, the runtime polls for work ten times per second, which would dominate the result.
    let options = RuntimeOptions {
        dispatcher_min_poll_interval: poll_interval,
        ..RuntimeOptions::default()
    };
    let runtime = Runtime::start_with_options(store.clone(), activities, runs, options).await;
    let start = Instant::now();
    let each = |index: usize| {
        let (client, signals) = (Client::new(store.clone()), Arc::clone(&signals));
        tokio::spawn(async move {
            let mut count = 0;
            while start.elapsed() < slot {
                let id = format!("{index}-{count}");
                client
                    .start_orchestration(&id, "three", index.to_string())
                    .await?;
                signals[index].notified().await;
                wait_for_end(&client, &id).await?;
                count += 1;
            }
            Ok::<u64, Error>(count)
        })
    };
    let all: Vec<_> = (0..clients).map(each).collect();
    let mut count = 0;
    for client in all {
        count += client.await??;
    }
    let rate = count as f64 / start.elapsed().as_secs_f64();
    runtime.shutdown(None).await;
    Ok(rate)
}

/// Unlike `wait_for_orchestration`, this does not sleep between its reads.
async fn wait_for_end(client: &Client, id: &str) -> Result<(), Error> {
    loop {
        match client.get_orchestration_status(id).await? {
            OrchestrationStatus::Completed { .. } => return Ok(()),
            OrchestrationStatus::Failed { .. } => return Err(format!("{id} has failed").into()),
            _ => {}
        }
    }
}
