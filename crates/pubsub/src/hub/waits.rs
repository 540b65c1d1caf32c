//! Makes publishers wait, and fails one whose wait would never end.
//!
//! A publish that cannot go on is registered as a *wait*. It waits for the tasks that read the full queue (see
//! `handler.rs`), and these may have waits of their own. The wait that closes a cycle (see `cycle.rs`) fails if
//! the cycle lasts (see `grace.rs`). A cycle can span several buses, so there is one registry for the process.
//!
//! A publish to several queues keeps the capacity that it has *reserved* in one while it waits for the next. If
//! that closes a cycle, nothing has to fail: it releases its reservations, and starts again with the full queue.

use std::{
    collections::HashMap,
    future::poll_fn,
    hash::Hash,
    pin::pin,
    ptr,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll, Wake, Waker, ready},
};

use parking_lot::Mutex;
use tokio::task::coop;

use super::{
    Channel, Undelivered,
    cycle::{self, Blockers, Cycle, WaitId},
    grace,
    handler::HANDLED,
    queue::{Queue, Reservation},
    task::{Runner, RunnerCounts, Slot, Task},
};

/// Lock this before a queue, not after.
static REGISTRY: LazyLock<Mutex<Registry>> = LazyLock::new(Mutex::default);
/// How many waits each runner has.
static WAITING: RunnerCounts = RunnerCounts::new();

/// Reserves capacity for one message in each of `channels` that blocks publishers.
pub(super) async fn reserve_all(channels: &[Arc<Channel>]) -> Result<Vec<Reservation<'_>>, Undelivered> {
    let blocking = channels
        .iter()
        .filter_map(|channel| Some((channel, channel.blocking_queue()?)));
    let mut queues: Vec<_> = blocking.collect();
    // Publishers that reserve in the same order do not wait for each other in a cycle.
    queues.sort_unstable_by_key(|(channel, _)| channel.number);

    let mut reservations = Vec::new();
    while let Some(&(channel, queue)) = queues.get(reservations.len()) {
        let done = &queues[..reservations.len()];
        let reserved: Vec<_> = done.iter().map(|(_, queue)| QueueId::of(queue)).collect();

        if let Some(reservation) = reserve(channel, queue, &reserved).await? {
            reservations.push(reservation);
        } else {
            queues[..=reservations.len()].rotate_right(1);
            reservations.clear();
        }
    }

    Ok(reservations)
}

/// Reserves capacity in `queue`, which belongs to `channel`. Returns `None` if the caller has to release what it has
/// in the queues `reserved`.
async fn reserve<'a>(
    channel: &Arc<Channel>,
    queue: &'a Queue,
    reserved: &[QueueId],
) -> Result<Option<Reservation<'a>>, Undelivered> {
    // Without Tokio's budget, the wait is woken only when it has got its capacity.
    let mut reservation = pin!(coop::unconstrained(queue.reserve()));
    let mut registration: Option<Registration> = None;
    let mut suspicion = None;
    let id = next_id();

    poll_fn(|context| {
        // Each poll registers the wait anew, because the call may have moved to another task.
        let must_release = registration
            .take()
            .is_some_and(|last| last.0.must_release.load(Ordering::Acquire));
        let wait = Wait::new(id, context.waker(), Some(Arc::clone(channel)), reserved);
        let waker = Waker::from(Arc::clone(&wait));
        if let Poll::Ready(reservation) = reservation.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Poll::Ready(Ok(Some(reservation)));
        }
        if must_release {
            return Poll::Ready(Ok(None));
        }

        let registration = registration.insert(Registration::new(wait));
        if registration.is_deadlocked() {
            let (first_new_id, pause) =
                suspicion.get_or_insert_with(|| (next_id(), Box::pin(grace::pause(queue.has_deadlocked()))));
            ready!(pause.as_mut().poll(context));

            if registration.withdraw_if_deadlocked(*first_new_id) {
                queue.note_deadlock();
                return Poll::Ready(Err(Undelivered::Deadlock));
            }

            // A cycle with newer waits needs a pause of its own.
            context.waker().wake_by_ref();
        }

        suspicion = None;
        Poll::Pending
    })
    .await
}

/// Returns a number that is higher than those of all earlier waits.
fn next_id() -> WaitId {
    static NEXT_ID: AtomicU64 = AtomicU64::new(0);
    NEXT_ID.fetch_add(1, Ordering::Relaxed)
}

/// Whether `runner` has begun a publish that has not ended.
pub(super) fn is_publishing(runner: Runner, slot: Slot) -> bool {
    !WAITING.is_zero(slot) && REGISTRY.lock().by_runner.contains_key(&runner)
}

/// Makes the waits for `channel` search for a cycle again, because one of its readers has left.
pub(super) fn search_again(channel: &Arc<Channel>) {
    let registry = REGISTRY.lock();
    let waits = registry.by_runner.values().flat_map(HashMap::values);
    let affected = waits.filter(|wait| wait.channel.as_ref().is_some_and(|own| Arc::ptr_eq(own, channel)));
    let wakers: Vec<Waker> = affected.map(|wait| wait.waker.clone()).collect();
    drop(registry);

    for waker in wakers {
        waker.wake();
    }
}

/// Identifies a queue among those of all buses, by its address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct QueueId(usize);

impl QueueId {
    fn of(queue: &Queue) -> Self {
        Self(ptr::from_ref(queue).addr())
    }
}

/// Keeps a wait in the registry until it is dropped.
#[derive(Debug)]
pub(crate) struct Registration(Arc<Wait>);

impl Registration {
    /// Registers a publish that only yields to the runtime. That shows whether its task reads in the meantime.
    #[cold]
    pub(crate) fn yielding(waker: &Waker) -> Self {
        Self::new(Wait::new(next_id(), waker, None, &[]))
    }

    fn new(wait: Arc<Wait>) -> Self {
        WAITING.increment(wait.slot);
        REGISTRY.lock().insert(&wait);
        Self(wait)
    }

    /// Returns whether this wait is in a cycle of tasks. A cycle through reservations is broken instead.
    fn is_deadlocked(&self) -> bool {
        // Others can wait for this publish only through its reservations, or through a subscription of its task.
        if self.0.reserved.is_empty() && HANDLED.is_zero(self.0.slot) {
            return false;
        }

        let (cycle, reservers) = REGISTRY.lock().find_cycle(&self.0, WaitId::MAX);
        if cycle == Some(Cycle::ThroughReservations) {
            // The newest wait gives way if it can, so that older ones keep their places in line.
            if self.0.reserved.is_empty() {
                reservers.iter().for_each(|wait| wait.ask_to_release());
            } else {
                self.0.ask_to_release();
            }
        }
        cycle == Some(Cycle::OfTasks)
    }

    /// Decides and withdraws under one lock, so that only one wait of a cycle fails. Disregards the waits from
    /// `first_new_id` on.
    fn withdraw_if_deadlocked(&self, first_new_id: WaitId) -> bool {
        let mut registry = REGISTRY.lock();
        let is_deadlocked = registry.find_cycle(&self.0, first_new_id).0 == Some(Cycle::OfTasks);
        if is_deadlocked {
            registry.remove(&self.0);
        }
        is_deadlocked
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        REGISTRY.lock().remove(&self.0);
        WAITING.decrement(self.0.slot);
    }
}

/// A publish that has returned `Pending`.
#[derive(Debug)]
struct Wait {
    id: WaitId,
    task: Task,
    slot: Slot,
    waker: Waker,
    /// The channel in which it needs capacity. `None` if it only yields.
    channel: Option<Arc<Channel>>,
    /// The queues in which it has reserved capacity.
    reserved: Vec<QueueId>,
    /// Whether it has got its capacity, and only has to be polled.
    is_woken: AtomicBool,
    /// Whether another wait has asked it to release its reservations.
    must_release: AtomicBool,
}

impl Wait {
    fn new(id: WaitId, waker: &Waker, channel: Option<Arc<Channel>>, reserved: &[QueueId]) -> Arc<Self> {
        let task = Task::current(Some(waker));
        Arc::new(Self {
            id,
            task,
            slot: task.runner.slot(),
            waker: waker.clone(),
            channel,
            reserved: reserved.to_vec(),
            is_woken: AtomicBool::new(false),
            must_release: AtomicBool::new(false),
        })
    }

    fn ask_to_release(&self) {
        self.must_release.store(true, Ordering::Release);
        self.waker.wake_by_ref();
    }

    /// The queue that this still waits for.
    fn full_queue(&self) -> Option<&Queue> {
        let queue = self.channel.as_ref()?.blocking_queue()?;
        (!self.is_woken.load(Ordering::Acquire)).then_some(queue)
    }
}

impl Wake for Wait {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.waker.wake_by_ref();
    }
}

type Waits = HashMap<WaitId, Arc<Wait>>;

#[derive(Debug, Default)]
struct Registry {
    by_runner: HashMap<Runner, Waits>,
    by_reservation: HashMap<QueueId, Waits>,
}

impl Registry {
    fn insert(&mut self, wait: &Arc<Wait>) {
        let of_runner = self.by_runner.entry(wait.task.runner).or_default();
        of_runner.insert(wait.id, Arc::clone(wait));

        for queue in &wait.reserved {
            let of_queue = self.by_reservation.entry(*queue).or_default();
            of_queue.insert(wait.id, Arc::clone(wait));
        }
    }

    fn remove(&mut self, wait: &Wait) {
        remove_from(&mut self.by_runner, &wait.task.runner, wait.id);
        for queue in &wait.reserved {
            remove_from(&mut self.by_reservation, queue, wait.id);
        }
    }

    /// Collects the waits below `first_new_id` that `start` depends on, and searches them for a cycle. Also returns
    /// those of them that have reservations.
    fn find_cycle(&self, start: &Arc<Wait>, first_new_id: WaitId) -> (Option<Cycle>, Vec<Arc<Wait>>) {
        let mut graph = HashMap::new();
        let mut reservers = Vec::new();
        let mut unvisited = vec![start];

        while let Some(wait) = unvisited.pop() {
            if wait.id < first_new_id
                && !graph.contains_key(&wait.id)
                && let Some(queue) = wait.full_queue()
            {
                graph.insert(wait.id, self.blockers(queue, &mut unvisited));
                if !wait.reserved.is_empty() {
                    reservers.push(Arc::clone(wait));
                }
            }
        }

        (cycle::find(start.id, graph), reservers)
    }

    /// Returns the waits that keep `queue` full, and also adds them to `found`.
    fn blockers<'a>(&'a self, queue: &Queue, found: &mut Vec<&'a Arc<Wait>>) -> Blockers {
        let mut add = |wait: &'a Arc<Wait>| {
            found.push(wait);
            wait.id
        };

        let mut readers = Vec::new();
        for handler in queue.handlers() {
            let waits = self
                .by_runner
                .get(&handler.runner)
                .into_iter()
                .flat_map(Waits::values);
            readers.push(
                waits
                    .filter(|wait| wait.task.is_same(handler))
                    .map(&mut add)
                    .collect(),
            );
        }

        let capacity = queue.capacity();
        let reservers = self.by_reservation.get(&QueueId::of(queue));
        let reservers = reservers.filter(|waits| waits.len() >= capacity);

        Blockers {
            readers,
            reservers: reservers.into_iter().flat_map(Waits::values).map(add).collect(),
            capacity,
        }
    }
}

fn remove_from<K: Eq + Hash>(index: &mut HashMap<K, Waits>, key: &K, wait: WaitId) {
    if let Some(waits) = index.get_mut(key) {
        waits.remove(&wait);
        if waits.is_empty() {
            index.remove(key);
        }
    }
}
