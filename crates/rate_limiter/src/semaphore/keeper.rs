//! The keeper of a semaphore on a server. Callers only record what they want in the [`Tickets`] of their key, and one
//! task sends the requests of all keys in batches.
//!
//! So a caller that is dropped never interrupts a request, and a release needs no runtime. The task runs only while
//! there are tickets.

use std::{
    future::poll_fn,
    hash::{BuildHasher as _, RandomState},
    mem,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use backends::{Error, ErrorKind, Result};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{Notify, oneshot, watch},
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};

use super::{
    ALL_TAKEN, Terms,
    schedule::{Key, Schedule},
    server::{Batching, Lane, Request, Server},
    tickets::{Listener, Status, Tickets},
};
use crate::Refusal;

/// Requests that have waited this long for room in a batch fail along with another batch.
const MAX_BACKLOG: Duration = Duration::from_secs(1);

pub(super) struct Keeper {
    server: Box<dyn Server>,
    epoch: Instant,
    state: Mutex<State>,
    /// Tells the task that a request is due.
    wake: Notify,
}

#[derive(Default)]
struct State {
    schedule: Schedule,
    /// Starts at a random number, which keeps the ids of different processes apart.
    last_id: u128,
    has_task: bool,
}

/// Leaves its queue when it is dropped.
pub(super) struct Ticket {
    keeper: Arc<Keeper>,
    key: Key,
    id: u128,
    lease: Duration,
    status: watch::Receiver<Status>,
    /// Gets the result of the release.
    listener: Option<Listener>,
}

impl Keeper {
    pub(super) fn new(server: impl Server) -> Arc<Self> {
        let random = || u128::from(RandomState::new().hash_one(0));
        let state = State {
            // The top bit is clear, so that counting cannot overflow.
            last_id: (random() << 63) ^ random(),
            ..State::default()
        };

        Arc::new(Self {
            server: Box::new(server),
            epoch: Instant::now(),
            state: Mutex::new(state),
            wake: Notify::new(),
        })
    }

    pub(super) async fn acquire(
        self: &Arc<Self>,
        key: &[u8],
        terms: Terms,
        max_wait: Duration,
    ) -> Result<Ticket, Refusal> {
        let mut ticket = self.add_ticket(key.into(), terms, !max_wait.is_zero());
        let status = &mut ticket.status;

        if !max_wait.is_zero() {
            let is_decided = |status: &Status| !matches!(status, Status::Asking | Status::Waiting);
            let _ = timeout(max_wait, status.wait_for(is_decided)).await;
        }
        // Even if the time is up, a denial has to mean that all permits were taken.
        let _ = status.wait_for(|status| !matches!(status, Status::Asking)).await;

        let (is_abandoned, status) = (status.has_changed().is_err(), status.borrow().clone());
        match status {
            Status::Held { .. } => Ok(ticket),
            Status::Failed(error) => Err(error.into()),
            Status::Asking | Status::Waiting if is_abandoned => Err(self.abandoned().into()),
            Status::Asking | Status::Waiting | Status::Denied => Err(ALL_TAKEN),
        }
    }

    pub(super) async fn held(self: &Arc<Self>, key: &[u8]) -> Result<u32> {
        let (listener, result) = oneshot::channel();
        self.listen(&key.into(), listener);
        result.await.map_err(|_| self.abandoned())?
    }

    fn listen(self: &Arc<Self>, key: &Key, listener: Listener) {
        self.change(key, |tickets, _| tickets.listen(listener));
    }

    fn add_ticket(self: &Arc<Self>, key: Key, terms: Terms, may_wait: bool) -> Ticket {
        let (id, status) = self.change(&key, |tickets, id| (id, tickets.add(id, terms, may_wait)));
        Ticket {
            keeper: Arc::clone(self),
            key,
            id,
            lease: terms.lease,
            status,
            listener: None,
        }
    }

    /// Changes the tickets of `key`, and has the task send the news. `change` also gets an unused id.
    fn change<T>(self: &Arc<Self>, key: &Key, change: impl FnOnce(&mut Tickets, u128) -> T) -> T {
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;

        let result = state.schedule.change(key, |tickets| change(tickets, id));

        let needs_task = !state.schedule.is_empty() && !mem::replace(&mut state.has_task, true);
        drop(state);

        if needs_task {
            let task = Task(Some(Arc::clone(self)));
            // Without a runtime the task is dropped, and the server's tickets are left to expire.
            if let Ok(runtime) = Handle::try_current() {
                runtime.spawn(task.run());
            }
        } else {
            self.wake.notify_one();
        }
        result
    }

    fn abandoned(&self) -> Error {
        Error::new(
            ErrorKind::Unavailable,
            self.server.backend(),
            "semaphore",
            "the runtime has shut down",
        )
    }
}

/// The number of batches in flight in each lane.
#[derive(Default)]
struct Load([usize; Lane::ALL.len()]);

impl Load {
    /// Whether `lane` may start a batch. The urgent lanes have some room of their own, because all other batches may be
    /// waiting for a connection.
    fn has_room(&self, lane: Lane, batching: Batching) -> bool {
        let own_room = |lane| match lane {
            Lane::Renewals | Lane::Releases => batching.max_in_flight.div_ceil(8),
            Lane::Others => 0,
        };
        let shared = Lane::ALL.map(|lane| self.0[lane as usize].saturating_sub(own_room(lane)));
        shared.iter().sum::<usize>() < batching.max_in_flight || self.0[lane as usize] < own_room(lane)
    }

    /// The lane whose batch starts next: renewals, or else the one with the oldest request. Releases cannot simply go
    /// first, because each passes its permit on, and so causes another.
    fn next_lane(&self, schedule: &Schedule, batching: Batching) -> Option<Lane> {
        let now = Instant::now();
        let with_room = Lane::ALL
            .into_iter()
            .filter(|lane| self.has_room(*lane, batching));
        let due =
            with_room.filter_map(|lane| Some((lane, schedule.next_due(lane).filter(|due| *due <= now)?)));
        let (lane, _) = due.min_by_key(|&(lane, due)| (lane != Lane::Renewals, due))?;
        Some(lane)
    }
}

/// The task of a keeper, which it holds until it has no more work.
struct Task(Option<Arc<Keeper>>);

impl Task {
    async fn run(mut self) {
        let Some(keeper) = self.0.clone() else { return };
        let batching = keeper.server.batching();
        let mut in_flight = JoinSet::new();
        let mut load = Load::default();

        loop {
            loop {
                let mut state = keeper.state.lock();
                let Some(lane) = load.next_lane(&state.schedule, batching) else {
                    break;
                };
                let batch = state
                    .schedule
                    .start_batch(lane, batching.max_requests, Duration::ZERO);
                drop(state);

                if !batch.is_empty() {
                    load.0[lane as usize] += 1;
                    let keeper = Arc::clone(&keeper);
                    in_flight.spawn(async move { (keeper.server.exchange(lane, &batch).await, lane, batch) });
                }
            }

            let next_due = {
                let mut state = keeper.state.lock();
                if state.schedule.is_empty() {
                    state.schedule.shrink_to(batching.max_requests);
                    state.has_task = false;
                    self.0 = None;
                    return;
                }

                let with_room = Lane::ALL
                    .into_iter()
                    .filter(|lane| load.has_room(*lane, batching));
                with_room.filter_map(|lane| state.schedule.next_due(lane)).min()
            };

            tokio::select! {
                biased;
                Some(ended) = in_flight.join_next() => {
                    // The runtime is shutting down.
                    let Ok((replies, lane, batch)) = ended else { return };
                    load.0[lane as usize] -= 1;
                    fail_backlog(&keeper, lane, &replies);
                    finish_batch(&keeper, lane, &batch, replies);
                }
                () = keeper.wake.notified() => {}
                () = sleep_until(next_due.unwrap_or(keeper.epoch)), if next_due.is_some() => {}
            }
        }
    }
}

/// If a whole batch has failed, the calls that wait behind it fail too. Otherwise a silent server would cost one
/// timeout for each batch in turn, and calls could pile up without bound.
///
/// More urgent lanes are spared, because they may still get a connection. No call waits for a renewal.
fn fail_backlog(keeper: &Keeper, failed: Lane, replies: &[Result<Vec<u32>>]) {
    let Some(Err(error)) = replies.first().filter(|_| replies.iter().all(Result::is_err)) else {
        return;
    };

    for lane in [Lane::Releases, Lane::Others]
        .into_iter()
        .filter(|lane| *lane >= failed)
    {
        let backlog = keeper
            .state
            .lock()
            .schedule
            .start_batch(lane, usize::MAX, MAX_BACKLOG);
        // These requests were never sent, so their outcome is not in doubt.
        let replies = vec![Err(error.clone().mark_idempotent()); backlog.len()];
        finish_batch(keeper, lane, &backlog, replies);
    }
}

fn finish_batch(keeper: &Keeper, lane: Lane, batch: &[Request], replies: Vec<Result<Vec<u32>>>) {
    let (backend, epoch) = (keeper.server.backend(), keeper.epoch);
    let mut state = keeper.state.lock();
    let mut replies = replies.into_iter();

    for Request { key, changes } in batch {
        // An empty reply is rejected as unexpected.
        let reply = replies.next().unwrap_or(Ok(Vec::new()));
        state.schedule.finish(key, lane, |tickets| match lane {
            Lane::Renewals => tickets.finish_renewal(changes, &reply, backend, epoch),
            Lane::Releases | Lane::Others => tickets.finish_request(changes, &reply, backend, epoch),
        });
    }
}

/// If the runtime shuts down, pending calls fail, and permits are lost when their leases end. The next call starts a
/// new task.
impl Drop for Task {
    fn drop(&mut self) {
        if let Some(keeper) = &self.0 {
            let mut state = keeper.state.lock();
            state.has_task = false;

            // Dropping the tickets wakes their owners, so the lock is released first.
            let schedule = mem::take(&mut state.schedule);
            drop(state);
            drop(schedule);
        }
    }
}

impl Ticket {
    pub(super) async fn lost(&self) {
        let mut changes = self.status.clone();
        let is_lost = || !self.status.borrow().is_held();

        loop {
            let Status::Held { until } = *changes.borrow_and_update() else {
                return;
            };

            tokio::select! {
                biased;
                // After a stall, the owner may poll before the runtime has fired its timers.
                () = poll_fn(|_| if is_lost() { Poll::Ready(()) } else { Poll::Pending }) => return,
                Ok(()) = changes.changed() => {}
                () = sleep_until(until) => {}
            }
        }
    }

    pub(super) async fn release(mut self) -> Result<()> {
        let keeper = Arc::clone(&self.keeper);
        let (listener, result) = oneshot::channel();
        self.listener = Some(listener);
        drop(self);

        result.await.map_err(|_| keeper.abandoned())?.map(drop)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let was_granted = match *self.status.borrow() {
            Status::Denied | Status::Failed(_) => return,
            Status::Asking | Status::Waiting => false,
            Status::Held { .. } => true,
        };

        self.keeper.change(&self.key, |tickets, _| {
            tickets.leave(self.id, self.lease, was_granted);
            if let Some(listener) = self.listener.take() {
                tickets.listen(listener);
            }
        });
    }
}

#[cfg(test)]
mod tests;
