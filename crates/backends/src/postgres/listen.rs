//! Receives the notifications by which patterns wake each other, on one connection for each pool.
//!
//! All are sent on the channel `patterns`, and the payload names whom to wake. A notification can be lost, and none
//! arrives through a pooler, so a pattern has to poll too.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{task::AbortHandle, time::sleep};

use super::{Postgres, pool::Pool};
use crate::{__private::Pauses, Result};

const BACKOFF: Pauses = Pauses::new(Duration::from_millis(50), Duration::from_secs(5));

/// A subscription to one payload. It ends when you drop it.
pub struct Listening {
    listener: Arc<Listener>,
    payload: String,
    id: u64,
}

/// The task that listens for a pool, for as long as there are subscriptions.
pub(super) struct Listener {
    shared: Arc<Shared>,
    task: AbortHandle,
}

#[derive(Default)]
struct Shared {
    wakers: Mutex<Wakers>,
    next_id: AtomicU64,
    is_live: AtomicBool,
}

/// The subscriptions to each payload, by their ids.
type Wakers = HashMap<String, HashMap<u64, Box<dyn Fn() + Send>>>;

/// Calls `wake` for each notification with this `payload`, and whenever the pool starts or stops being
/// [live](Listening::is_live). Any number of subscriptions can have the same payload. Needs a Tokio runtime.
///
/// # Errors
///
/// Returns [`Closed`](crate::ErrorKind::Closed) after [`Postgres::close`].
pub fn listen(postgres: &Postgres, payload: String, wake: impl Fn() + Send + 'static) -> Result<Listening> {
    let pool = postgres.pool("listen")?;
    let mut current = pool.listener.lock().unwrap_or_else(PoisonError::into_inner);

    // A task also ends with its runtime.
    let running = current.upgrade().filter(|listener| !listener.task.is_finished());
    let listener = running.unwrap_or_else(|| {
        let shared = Arc::<Shared>::default();
        let task = tokio::spawn(run(Arc::clone(&pool), Arc::clone(&shared))).abort_handle();
        Arc::new(Listener { shared, task })
    });
    *current = Arc::downgrade(&listener);

    let id = listener.shared.subscribe(payload.clone(), Box::new(wake));
    Ok(Listening {
        listener,
        payload,
        id,
    })
}

impl Listening {
    /// Returns whether notifications arrive at the moment.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.listener.shared.is_live.load(Ordering::Acquire) && !self.listener.task.is_finished()
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        self.listener.shared.unsubscribe(&self.payload, self.id);
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Shared {
    fn wakers(&self) -> MutexGuard<'_, Wakers> {
        self.wakers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn subscribe(&self, payload: String, wake: Box<dyn Fn() + Send>) -> u64 {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.wakers().entry(payload).or_default().insert(id, wake);
        id
    }

    fn unsubscribe(&self, payload: &str, id: u64) {
        let mut wakers = self.wakers();
        if let Some(subscriptions) = wakers.get_mut(payload) {
            subscriptions.remove(&id);
            if subscriptions.is_empty() {
                wakers.remove(payload);
            }
        }
    }

    fn wake(&self, payload: &str) {
        if let Some(subscriptions) = self.wakers().get(payload) {
            subscriptions.values().for_each(|wake| wake());
        }
    }

    fn set_live(&self, is_live: bool) {
        if self.is_live.swap(is_live, Ordering::AcqRel) != is_live {
            self.wakers()
                .values()
                .flat_map(HashMap::values)
                .for_each(|wake| wake());
        }
    }
}

/// Listens until that turns out to be impossible. It reports no errors, because the pattern's polls meet the same ones.
async fn run(pool: Arc<Pool>, shared: Arc<Shared>) {
    let mut backoff = BACKOFF;

    while pool.can_listen() {
        if let Ok(mut connection) = pool.take("listen").await {
            if connection.is_behind_pooler() {
                return connection.mark_clean();
            }

            let receiver = Arc::clone(&shared);
            let wake = move |payload: &str| receiver.wake(payload);
            if connection.listen("patterns", Box::new(wake)).await {
                shared.set_live(true);
                connection.until_broken().await;
                shared.set_live(false);
                backoff = BACKOFF;
            }
        }
        sleep(backoff.pause()).await;
    }
}

crate::impl_debug!(Listening { payload });
