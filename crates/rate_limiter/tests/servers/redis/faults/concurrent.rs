//! Concurrent calls share calls of the script, and decide as single calls do.
//!
//! The cases run on runtimes with one thread, where it is certain which calls are concurrent.

use std::{assert_matches, sync::Arc, time::Duration};

use rate_limiter::{
    ErrorKind, Limit, RedisStore, Result, Retry, Store,
    backend::{BatchStore, Request, Response},
};
use testkit::{Failed, RedisServer};
use tokio::{
    runtime::{Builder, Handle, Runtime},
    task::{JoinHandle, yield_now},
    time::{Instant, timeout},
};

use super::load::{LONG, Outcome, connect, limit, taken};

const CALLERS: usize = 256;

type Caller = JoinHandle<Result<Response>>;

pub(crate) fn concurrent_decisions_share_calls_and_stay_independent(program: &str) -> Outcome {
    let server = &super::start(program)?;
    runtime()?.block_on(async {
        calls_are_shared(server).await?;
        callers_are_independent(server).await?;
        a_silent_server_takes_one_timeout(server).await
    })?;

    an_idle_runtime_delays_no_other(server)
}

async fn calls_are_shared(server: &RedisServer) -> Outcome {
    let store = probed_store(&server.url()).await?;
    let limit = limit("1/day burst 100");

    // The server gets the script again without `SCRIPT LOAD`, at which a proxy may close the connection.
    server.command(&["SCRIPT", "FLUSH"])?;
    server.command(&["CONFIG", "RESETSTAT"])?;
    let callers = (0..CALLERS).map(|_| spawn(&store, "shared", &limit, 1)).collect();
    assert_eq!(granted(callers).await?, 100);
    assert!(server.calls("evalsha")? < CALLERS / 4);
    assert_eq!(server.calls("script|load")?, 0);

    // A lone caller sends its request itself, without a queue or a task.
    let tasks = alive_tasks();
    let mut lone = Box::pin(store.decide(b"lone", &limit, Request::Take(1), None));
    assert!(std::future::poll_fn(|cx| lone.as_mut().poll(cx).is_pending().into()).await);
    assert!(alive_tasks() <= tasks);
    assert_eq!(lone.await?.taken, 1);
    Ok(())
}

async fn callers_are_independent(server: &RedisServer) -> Outcome {
    let store = probed_store(&server.url()).await?;
    server.command(&["RPUSH", "rl:a list", "1"])?;

    let unnamed = limit("1/day burst 10");
    let limits = [
        // A named limit would take over the state of this one on the same key.
        ("own", unnamed.clone(), 1, 10),
        ("k", unnamed.clone().named("a"), 1, 10),
        ("k", unnamed.clone().named("b"), 3, 9),
        ("k", limit("1/day burst 20").named("c"), 1, 20),
    ];

    let mut valid = limits.each_ref().map(|_| Vec::new());
    let mut invalid = Vec::new();
    let mut dropped = Vec::new();
    for _ in 0..40 {
        dropped.push(spawn(&store, "dropped", &unnamed, 1));
        invalid.push(spawn(&store, "a list", &unnamed, 1));
        invalid.push(spawn(&store, "k", &unnamed, 0));
        for (callers, (key, limit, cost, _)) in valid.iter_mut().zip(&limits) {
            callers.push(spawn(&store, key, limit, *cost));
        }
    }

    yield_now().await;
    for caller in dropped {
        caller.abort();
    }

    for caller in invalid {
        assert_eq!(caller.await?.err().map(|error| error.retry()), Some(Retry::Never));
    }

    for (callers, (key, limit, _, expected)) in valid.into_iter().zip(&limits) {
        assert_eq!(granted(callers).await?, *expected);
        assert_eq!(taken(&*store, key.as_bytes(), limit).await?, u64::from(*expected));
    }
    Ok(())
}

async fn a_silent_server_takes_one_timeout(server: &RedisServer) -> Outcome {
    let store = probed_store(&format!("{}?timeout={}s", server.url(), LONG.as_secs())).await?;
    let limit = limit("1/day burst 1000");
    let tasks = alive_tasks();

    server.freeze()?;
    tokio::time::pause();

    // No task outlives its callers.
    let callers: Vec<_> = (0..CALLERS).map(|_| spawn(&store, "gone", &limit, 1)).collect();
    run_until_idle().await;
    for caller in callers {
        caller.abort();
    }
    run_until_idle().await;
    assert!(alive_tasks() <= tasks, "{} tasks, not {tasks}", alive_tasks());

    let start = Instant::now();
    let callers: Vec<_> = (0..CALLERS).map(|_| spawn(&store, "late", &limit, 1)).collect();
    for caller in callers {
        let error = caller.await?.err().ok_or("a frozen server has replied")?;
        assert_matches!(
            error.kind(),
            ErrorKind::Timeout | ErrorKind::Unavailable,
            "{error}"
        );
        assert_eq!(error.retry(), Retry::Ambiguous);
    }
    assert!(
        start.elapsed() < LONG + Duration::from_secs(1),
        "{:?}",
        start.elapsed()
    );

    tokio::time::resume();
    Ok(server.thaw()?)
}

fn an_idle_runtime_delays_no_other(server: &RedisServer) -> Outcome {
    let idle = runtime()?;
    let store = idle.block_on(probed_store(&server.url()))?;
    let limit = limit("1/day burst 100");

    // These calls have begun, and their runtime does not run any more.
    let mut begun: Vec<_> = (0..CALLERS)
        .map(|_| Box::pin(store.decide(b"idle", &limit, Request::Take(1), None)))
        .collect();
    idle.block_on(std::future::poll_fn(|cx| {
        for call in &mut begun {
            assert!(call.as_mut().poll(cx).is_pending());
        }
        ().into()
    }));

    runtime()?.block_on(async {
        let callers = (0..CALLERS).map(|_| spawn(&store, "busy", &limit, 1)).collect();
        assert_eq!(timeout(LONG, granted(callers)).await??, 100);
        Ok(())
    })
}

fn runtime() -> std::io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

/// A store that has found out that its server is no proxy, and that it keeps long quotas.
async fn probed_store(url: &str) -> Result<Arc<RedisStore>, Failed> {
    let store = connect(url).await?;
    let requests = [(&b"probe"[..], Request::Peek(1)); 2];
    for result in store.decide_many(&limit("1/day"), &requests).await {
        let _ = result?;
    }
    Ok(Arc::new(store))
}

fn spawn(store: &Arc<RedisStore>, key: &'static str, limit: &Limit, cost: u32) -> Caller {
    let store = Arc::clone(store);
    let limit = limit.clone();
    tokio::spawn(async move {
        store
            .decide(key.as_bytes(), &limit, Request::Take(cost), None)
            .await
    })
}

/// The tokens that `callers` have got together.
async fn granted(callers: Vec<Caller>) -> Result<u32, Failed> {
    let mut granted = 0;
    for caller in callers {
        granted += caller.await??.taken;
    }
    Ok(granted)
}

fn alive_tasks() -> usize {
    Handle::current().metrics().num_alive_tasks()
}

/// The paused clock advances only when no task can run.
async fn run_until_idle() {
    let _ = timeout(Duration::from_millis(1), std::future::pending::<()>()).await;
}
