//! Measures how many orchestrations with three empty activities duroxide runs per second on its SQLite store, for the comparison in
//! `../events`.
//!
//! `duroxide_peer DIRECTORY TASKS MILLISECONDS` prints the rate.

use std::{
    env,
    fs::File,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use duroxide::{
    ActivityContext, Client, OrchestrationContext, OrchestrationRegistry, OrchestrationStatus,
    providers::sqlite::SqliteProvider,
    runtime::{Runtime, RuntimeOptions, registry::ActivityRegistry},
};

type Error = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<(), Error> {
    let args: Vec<String> = env::args().skip(1).collect();
    let [folder, tasks, millis] = &args[..] else {
        return Err("use DIRECTORY TASKS MILLISECONDS".into());
    };
    let store = open(Path::new(folder)).await?;
    println!(
        "{}",
        rate(store, tasks.parse()?, Duration::from_millis(millis.parse()?)).await?
    );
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
async fn rate(store: Arc<SqliteProvider>, clients: u64, slot: Duration) -> Result<f64, Error> {
    let activities = ActivityRegistry::builder()
        .register("step", |_: ActivityContext, n: String| async move { Ok(n) })
        .build();
    let three = |context: OrchestrationContext, n: String| async move {
        let n = context.schedule_activity("step", n).await?;
        let n = context.schedule_activity("step", n).await?;
        context.schedule_activity("step", n).await
    };
    let runs = OrchestrationRegistry::builder().register("three", three).build();
    // By default, the runtime polls for work ten times per second, which would dominate the result.
    let options = RuntimeOptions {
        dispatcher_min_poll_interval: Duration::from_millis(1),
        ..RuntimeOptions::default()
    };
    let runtime = Runtime::start_with_options(store.clone(), activities, runs, options).await;
    let start = Instant::now();
    let each = |name| {
        let client = Client::new(store.clone());
        tokio::spawn(async move {
            let mut count = 0;
            while start.elapsed() < slot {
                run(&client, &format!("{name}-{count}")).await?;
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

async fn run(client: &Client, id: &str) -> Result<(), Error> {
    client.start_orchestration(id, "three", "1").await?;
    match client.wait_for_orchestration(id, Duration::from_mins(1)).await? {
        OrchestrationStatus::Completed { .. } => Ok(()),
        _ => Err(format!("{id} did not complete").into()),
    }
}
