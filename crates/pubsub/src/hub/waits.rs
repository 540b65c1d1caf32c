//! Makes publishers wait, and fails one whose wait would never end.
//!
//! A publish that cannot go on is registered as a *wait*. It waits for the tasks that read the full queue (see
//! `handler.rs`), and these may have waits of their own. The wait that closes a cycle fails (see `cycle.rs`). A
//! cycle can span several buses, so there is one registry for the process.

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
use tokio::{
    runtime::Handle,
    task::{coop, yield_now},
};

use super::{
    Channel, Undelivered,
    cycle::{self, Blockers, WaitId},
    handler::HANDLED,
    queue::{Queue, Reservation},
    task::{Runner, RunnerCounts, Slot, Task},
};

/// Lock this before a queue, not after.
static REGISTRY: LazyLock<Mutex<Registry>> = LazyLock::new(Mutex::default);
/// How many waits each runner has.
static WAITING: RunnerCounts = RunnerCounts::new();

/// Reserves capacity in `queue`, which belongs to `channel`. The caller has reservations in the queues `reserved`.
pub(super) async fn reserve<'a>(
    channel: &Arc<Channel>,
    queue: &'a Queue,
    reserved: &[QueueId],
) -> Result<Reservation<'a>, Undelivered> {
    // Without Tokio's budget, the wait is woken only when it has got its capacity.
    let mut reservation = pin!(coop::unconstrained(queue.reserve()));
    let mut registration = None;
    let mut pause = None;

    poll_fn(|context| {
        // Each poll has a new wait, because the call may have moved to another task.
        registration = None;
        let wait = Wait::new(context.waker(), Some(Arc::clone(channel)), reserved);
        let waker = Waker::from(Arc::clone(&wait));
        if let Poll::Ready(reservation) = reservation.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Poll::Ready(Ok(reservation));
        }

        let registration = registration.insert(Registration::new(wait));
        if registration.is_deadlocked() {
            let pause = pause.get_or_insert_with(|| Box::pin(let_others_run()));
            ready!(pause.as_mut().poll(context));

            if registration.withdraw_if_deadlocked() {
                return Poll::Ready(Err(Undelivered::Deadlock));
            }
        }

        pause = None;
        Poll::Pending
    })
    .await
}

/// Lets the tasks that are ready run first. A subscription may just have been moved to one of them, or be polled
/// by another branch of this task.
async fn let_others_run() {
    yield_now().await;

    // A yield does not wait for other threads. A new task is queued behind those that were spawned before it.
    if let Ok(runtime) = Handle::try_current() {
        let _ = runtime.spawn(yield_now()).await;
    }
    yield_now().await;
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
pub(super) struct QueueId(usize);

impl QueueId {
    pub(super) fn of(queue: &Queue) -> Self {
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
        Self::new(Wait::new(waker, None, &[]))
    }

    fn new(wait: Arc<Wait>) -> Self {
        WAITING.increment(wait.slot);
        REGISTRY.lock().insert(&wait);
        Self(wait)
    }

    fn is_deadlocked(&self) -> bool {
        // Others can wait for this publish only through its reservations, or through a subscription of its task.
        let may_block_others = !self.0.reserved.is_empty() || !HANDLED.is_zero(self.0.slot);
        may_block_others && REGISTRY.lock().is_deadlocked(&self.0)
    }

    /// Decides and withdraws under one lock, so that only one wait of a cycle fails.
    fn withdraw_if_deadlocked(&self) -> bool {
        let mut registry = REGISTRY.lock();
        let is_deadlocked = registry.is_deadlocked(&self.0);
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
}

impl Wait {
    fn new(waker: &Waker, channel: Option<Arc<Channel>>, reserved: &[QueueId]) -> Arc<Self> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);

        let task = Task::current(Some(waker));
        Arc::new(Self {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            task,
            slot: task.runner.slot(),
            waker: waker.clone(),
            channel,
            reserved: reserved.to_vec(),
            is_woken: AtomicBool::new(false),
        })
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

    /// Collects the waits that `start` depends on, and searches them for a cycle.
    fn is_deadlocked(&self, start: &Wait) -> bool {
        let mut graph = HashMap::new();
        let mut unvisited = vec![start];

        while let Some(wait) = unvisited.pop() {
            if !graph.contains_key(&wait.id)
                && let Some(queue) = wait.full_queue()
            {
                graph.insert(wait.id, self.blockers(queue, &mut unvisited));
            }
        }

        cycle::is_deadlocked(start.id, graph)
    }

    /// Returns the waits that keep `queue` full, and also adds them to `found`.
    fn blockers<'a>(&'a self, queue: &Queue, found: &mut Vec<&'a Wait>) -> Blockers {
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
