//! Recovery reaches the limit of Little's law: a free slot takes the next due saga, and waits for no page.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use saga::{Call, Engine, HandlerResult, Saga, Step, TokioClock};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    left::{Leaves, act},
    server::Server,
};

const SLOTS: u32 = 128;

/// The start and the duration of each call.
type Calls = Arc<Mutex<Vec<(Instant, Duration)>>>;

#[tokio::test(start_paused = true)]
async fn recover_keeps_its_slots_busy() {
    let engine = engine_with_backlog(2_000).await;
    assert_eq!(engine.recover().await.unwrap().completed, 2_000);
    assert_slots_were_busy(engine.services(), 2_000);
}

#[tokio::test(start_paused = true)]
async fn watch_keeps_its_slots_busy() {
    // That is more than one page of the listing, and more than are claimed at a time.
    let engine = engine_with_backlog(10_500).await;
    let watch = engine.watch(Duration::from_secs(5));
    timeout(Duration::from_secs(30), watch).await.unwrap_err();
    assert_slots_were_busy(engine.services(), 10_500);
}

async fn engine_with_backlog(sagas: u64) -> Engine<u64, Calls, Server> {
    /// Takes 10 to 90 ms, so that waiting for a batch would leave most slots idle.
    async fn work(n: &mut u64, calls: &Call<Calls>) -> HandlerResult {
        let duration = Duration::from_millis(10 + *n % 5 * 20);
        calls.lock().push((Instant::now(), duration));
        sleep(duration).await;
        Ok(())
    }

    let log = Server::default();
    let clock = TokioClock::new();
    let dying = Engine::builder(
        Saga::new([Step::new("work", act)]),
        (),
        Leaves::new(log.clone(), 1),
    );
    let dying = dying.clock(clock).manual_recovery().build().unwrap();
    for n in 0..sagas {
        dying.execute(n, n).await.unwrap_err();
    }

    sleep(Duration::from_secs(11)).await;
    *log.list_latency.lock() = Duration::from_secs(1);
    let builder = Engine::builder(Saga::new([Step::new("work", work)]), Calls::default(), log);
    builder
        .clock(clock)
        .recovery_concurrency(SLOTS as usize)
        .build()
        .unwrap()
}

fn assert_slots_were_busy(calls: &Calls, sagas: usize) {
    let calls = calls.lock();
    assert_eq!(calls.len(), sagas);

    let end = calls
        .iter()
        .map(|&(start, duration)| start + duration)
        .max()
        .unwrap();
    let available = (end - calls[0].0) * SLOTS;
    let used: Duration = calls.iter().map(|&(_, duration)| duration).sum();

    let share = used.div_duration_f64(available);
    assert!(
        (0.9..=1.0).contains(&share),
        "{share:.3} of the slots were in use"
    );
}
