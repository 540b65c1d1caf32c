//! Makes publishers wait, and fails one whose wait would never end.
//!
//! A publish that cannot go on is registered as a *wait*. It waits for the tasks that read the full queue (see
//! `handler.rs`), and these may have waits of their own. The wait that closes a cycle (see `cycle.rs`) fails if
//! the cycle lasts (see `grace.rs`), or exceeds the capacity if the cycle is uncertain. A cycle can span several
//! buses, so there is one registry for the process.
//!
//! A publish to several queues keeps the capacity that it has *reserved* in one while it waits for the next. If
//! that closes a cycle, nothing has to fail: it releases its reservations, and starts again with the full queue.

use std::{
    collections::HashMap,
    future::poll_fn,
    hash::Hash,
    pin::pin,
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
    cycle::{self, Blockers, Cycle, Edge, Graph, QueueId, Reader, WaitId},
    grace,
    handler::{HANDLED, Handler, MAX_SITES},
    queue::{Queue, Reservation},
    site::Site,
    task::{Runner, RunnerCounts, Slot, Task},
};
use crate::telemetry;

/// Lock this before a queue, not after.
static REGISTRY: LazyLock<Mutex<Registry>> = LazyLock::new(Mutex::default);
/// How many waits each runner has.
static WAITING: RunnerCounts = RunnerCounts::new();

/// Reserves capacity for one message in each of `channels` that blocks publishers. `caller` is for its [`Site`].
pub(super) async fn reserve_all(
    channels: &[Arc<Channel>],
    caller: usize,
) -> Result<Vec<Reservation<'_>>, Undelivered> {
    let blocking = channels
        .iter()
        .filter_map(|channel| Some((channel, channel.blocking_queue()?)));
    let mut queues: Vec<_> = blocking.collect();
    // Publishers that reserve in the same order do not wait for each other in a cycle.
    queues.sort_unstable_by_key(|(channel, _)| channel.number);

    let mut reservations = Vec::new();
    while let Some(&(channel, queue)) = queues.get(reservations.len()) {
        let done = &queues[..reservations.len()];
        let reserved: Vec<_> = done.iter().map(|(_, queue)| queue.id()).collect();

        if let Some(reservation) = reserve(channel, queue, caller, &reserved).await? {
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
    caller: usize,
    reserved: &[QueueId],
) -> Result<Option<Reservation<'a>>, Undelivered> {
    // Without Tokio's budget, the wait is woken only when it has got its capacity.
    let mut reservation = pin!(coop::unconstrained(queue.reserve()));
    let mut registration: Option<Registration> = None;
    let mut suspicion = None;
    let mut has_waited_long = false;
    let id = next_id();

    poll_fn(|context| {
        // Each poll registers the wait anew, because the call may have moved to another task.
        let must_release = registration
            .take()
            .is_some_and(|last| last.0.must_release.load(Ordering::Acquire));
        let wait = Wait::new(id, context.waker(), Some(Arc::clone(channel)), caller, reserved);
        let waker = Waker::from(Arc::clone(&wait));
        if let Poll::Ready(reservation) = reservation.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Poll::Ready(Ok(Some(reservation)));
        }
        if must_release {
            return Poll::Ready(Ok(None));
        }

        let registration = registration.insert(Registration::new(wait));
        if let Some(cycle) = registration.deadlock(has_waited_long) {
            let (suspected, first_new_id, is_known, pause) = suspicion.get_or_insert_with(|| {
                let is_known = queue.skips_grace_period(cycle);
                (cycle, next_id(), is_known, Box::pin(grace::pause(is_known)))
            });
            ready!(pause.as_mut().poll(context));

            has_waited_long |= !*is_known;
            if registration.withdraw_if_in(*suspected, *first_new_id) {
                if *suspected == Cycle::OfTasks {
                    return Poll::Ready(Err(Undelivered::Deadlock));
                }

                if !*is_known {
                    registration.count_excess();
                    telemetry::log_excess(queue.capacity());
                }
                return Poll::Ready(Ok(Some(Reservation::Excess(queue))));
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

/// Returns where `runner` waits to publish, except for the `known` sites, or `None` if it has no publish in progress.
#[inline]
pub(super) fn new_sites(runner: Runner, slot: Slot, known: &[Site]) -> Option<Vec<Site>> {
    if WAITING.is_zero(slot) {
        return None;
    }

    let registry = REGISTRY.lock();
    let waits = registry.by_runner.get(&runner)?.values().take(MAX_SITES);
    let sites = waits.filter_map(|wait| wait.site());
    Some(sites.filter(|site| !known.contains(site)).collect())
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

/// What a quick look tells about a full queue.
enum Glance {
    Drains,
    /// It drains, unless the branches of a task wait for each other.
    HasBranches,
    MayBeStuck,
}

/// Keeps a wait in the registry until it is dropped.
#[derive(Debug)]
pub(crate) struct Registration(Arc<Wait>);

impl Registration {
    /// Registers a publish that only yields to the runtime. That shows whether its task reads in the meantime.
    #[cold]
    pub(crate) fn yielding(waker: &Waker) -> Self {
        Self::new(Wait::new(next_id(), waker, None, 0, &[]))
    }

    fn new(wait: Arc<Wait>) -> Self {
        WAITING.increment(wait.slot);
        REGISTRY.lock().insert(&wait);
        Self(wait)
    }

    /// Returns the cycle of tasks or branches that this wait is in. A cycle through reservations is broken instead.
    ///
    /// Every wait of a joined pipeline looks like part of a cycle of branches, and each poll of the task would search its
    /// whole graph. So until the wait `is_long`, such a cycle is only suspected.
    fn deadlock(&self, is_long: bool) -> Option<Cycle> {
        // Others can wait for this publish only through its reservations, or through a subscription of its task.
        if self.0.reserved.is_empty() && HANDLED.is_zero(self.0.slot) {
            return None;
        }

        let registry = REGISTRY.lock();
        let queue = self.0.full_queue()?;
        match registry.glance(queue) {
            Glance::Drains => return None,
            Glance::HasBranches if !is_long && !queue.skips_grace_period(Cycle::OfBranches) => {
                return Some(Cycle::OfBranches);
            }
            Glance::HasBranches | Glance::MayBeStuck => {}
        }

        let (cycle, reservers) = registry.find_cycle(&self.0, WaitId::MAX);
        drop(registry);
        if cycle != Some(Cycle::ThroughReservations) {
            return cycle;
        }

        // The newest wait gives way if it can, so that older ones keep their places in line.
        if self.0.reserved.is_empty() {
            reservers.iter().for_each(|wait| wait.ask_to_release());
        } else {
            self.0.ask_to_release();
        }
        None
    }

    /// Decides and withdraws under one lock, so that only one wait breaks a cycle. Disregards the waits from
    /// `first_new_id` on.
    fn withdraw_if_in(&self, cycle: Cycle, first_new_id: WaitId) -> bool {
        let mut registry = REGISTRY.lock();
        if registry.find_cycle(&self.0, first_new_id).0 != Some(cycle) {
            return false;
        }

        // The branches of a task share the excess among their queues, so the cycle counts for all of them.
        let of_runner = registry.of_runner(self.0.task.runner);
        let affected = of_runner.filter(|wait| cycle == Cycle::OfBranches || wait.id == self.0.id);
        for queue in affected.filter_map(|wait| wait.full_queue()) {
            queue.note_cycle(cycle);
        }

        registry.remove(&self.0);
        true
    }

    /// Counts an excess against all queues that the task waits for, since it should let their readers go on.
    fn count_excess(&self) {
        let registry = REGISTRY.lock();
        let waits = registry.of_runner(self.0.task.runner).chain([&self.0]);
        waits
            .filter_map(|wait| wait.full_queue())
            .for_each(Queue::count_excess);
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
    /// See [`Site`].
    caller: usize,
    /// The queues in which it has reserved capacity.
    reserved: Vec<QueueId>,
    /// Whether it has got its capacity, and only has to be polled.
    is_woken: AtomicBool,
    /// Whether another wait has asked it to release its reservations.
    must_release: AtomicBool,
}

impl Wait {
    fn new(
        id: WaitId,
        waker: &Waker,
        channel: Option<Arc<Channel>>,
        caller: usize,
        reserved: &[QueueId],
    ) -> Arc<Self> {
        let task = Task::current(Some(waker));
        Arc::new(Self {
            id,
            task,
            slot: task.runner.slot(),
            waker: waker.clone(),
            channel,
            caller,
            reserved: reserved.to_vec(),
            is_woken: AtomicBool::new(false),
            must_release: AtomicBool::new(false),
        })
    }

    fn ask_to_release(&self) {
        self.must_release.store(true, Ordering::Release);
        self.waker.wake_by_ref();
    }

    fn site(&self) -> Option<Site> {
        let (caller, queue) = (self.caller, self.channel.as_ref()?.blocking_queue()?.id());
        Some(Site { caller, queue })
    }

    /// Whether `handler` may be unable to read `queue` until this wait has ended.
    fn holds_up(&self, handler: &Handler, queue: &Queue) -> bool {
        // A task that fills a queue in one branch and drains it in another is common, so that needs no evidence.
        let is_elsewhere = |others: &[Site]| {
            self.site()
                .is_some_and(|site| site.queue == queue.id() || others.contains(&site))
        };
        self.task.is_same(handler.task) && !handler.other_branches.as_deref().is_some_and(is_elsewhere)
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
    fn find_cycle(&self, start: &Wait, first_new_id: WaitId) -> (Option<Cycle>, Vec<Arc<Wait>>) {
        let Some(first) = start.full_queue() else {
            return (None, Vec::new());
        };

        let mut graph = Graph::new();
        let mut reservers = HashMap::new();
        let mut unvisited = vec![first];

        while let Some(queue) = unvisited.pop() {
            graph.entry(queue.id()).or_insert_with(|| {
                self.blockers(queue, |wait| {
                    let queue = wait.full_queue().filter(|_| wait.id < first_new_id)?;
                    unvisited.push(queue);
                    if !wait.reserved.is_empty() {
                        reservers.insert(wait.id, Arc::clone(wait));
                    }
                    Some(Edge {
                        wait: wait.id,
                        queue: queue.id(),
                    })
                })
            });
        }

        let start = Edge {
            wait: start.id,
            queue: first.id(),
        };
        (cycle::find(start, graph), reservers.into_values().collect())
    }

    /// Rules out a deadlock at a cost that does not depend on the number of readers.
    ///
    /// A queue drains if any one of its readers goes on, and any one unit of its capacity is not reserved for good. So
    /// this follows only one of each, depth first, and gives up if it gets back to a queue on its path. It does not follow
    /// concurrent readers.
    fn glance(&self, first: &Queue) -> Glance {
        enum Step<'a> {
            Enter(&'a Queue),
            Leave(QueueId),
        }

        let mut glance = Glance::Drains;
        let mut has_left = HashMap::new();
        let mut steps = vec![Step::Enter(first)];

        while let Some(step) = steps.pop() {
            let queue = match step {
                Step::Enter(queue) => queue,
                Step::Leave(id) => {
                    has_left.insert(id, true);
                    continue;
                }
            };
            match has_left.get(&queue.id()) {
                Some(true) => continue,
                Some(false) => return Glance::MayBeStuck,
                None => has_left.insert(queue.id(), false),
            };

            let mut handlers = queue.handlers(1);
            if handlers
                .pop_if(|handler| handler.other_branches.is_some())
                .is_some()
            {
                glance = Glance::HasBranches;
            }

            let of_reader = handlers.iter().flat_map(|handler| self.waits_of(handler, queue));
            let reservers = self.reservers(queue);
            let surplus = reservers.map_or(0, |waits| waits.len() - queue.capacity());
            let of_capacity = reservers.into_iter().flat_map(Waits::values).take(surplus + 1);

            steps.push(Step::Leave(queue.id()));
            steps.extend(
                of_reader
                    .chain(of_capacity)
                    .filter_map(|wait| wait.full_queue())
                    .map(Step::Enter),
            );
        }
        glance
    }

    /// Returns the waits that keep `queue` full, as far as `edge` accepts them.
    fn blockers<'a>(
        &'a self,
        queue: &Queue,
        mut edge: impl FnMut(&'a Arc<Wait>) -> Option<Edge>,
    ) -> Blockers {
        let handlers = queue.handlers(usize::MAX);
        let readers = handlers.iter().map(|handler| Reader {
            waits: self.waits_of(handler, queue).filter_map(&mut edge).collect(),
            is_concurrent: handler.other_branches.is_some(),
        });
        let reservers = self.reservers(queue).into_iter().flat_map(Waits::values);

        Blockers {
            readers: readers.collect(),
            reservers: reservers.filter_map(edge).collect(),
            capacity: queue.capacity(),
        }
    }

    /// Returns the waits that may keep `handler` from reading `queue`.
    fn waits_of<'a>(&'a self, handler: &Handler, queue: &Queue) -> impl Iterator<Item = &'a Arc<Wait>> {
        self.of_runner(handler.task.runner)
            .filter(|wait| wait.holds_up(handler, queue))
    }

    fn of_runner(&self, runner: Runner) -> impl Iterator<Item = &Arc<Wait>> {
        self.by_runner.get(&runner).into_iter().flat_map(Waits::values)
    }

    /// Returns the waits that have reserved capacity in `queue`, if that is all of its capacity.
    fn reservers(&self, queue: &Queue) -> Option<&Waits> {
        let waits = self.by_reservation.get(&queue.id())?;
        (waits.len() >= queue.capacity()).then_some(waits)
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
