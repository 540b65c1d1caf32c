//! Lets concurrent requests on one key each share a call to the server, such as an `MGET`.
//!
//! While few requests are in progress, each caller sends its own. Beyond that, a caller adds its key to an
//! open *group*. A spawned task sends the group when it is full, or when the other runnable tasks have had
//! their turn. No request waits for a timer, or for the reply to another one.
//!
//! A group is closed before it is sent. So the server executes each request after it began, and a read sees
//! every write that had completed by then.

use std::{
    fmt,
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
};

use tokio::{
    runtime::{self, Handle},
    select,
    sync::oneshot,
    task::yield_now,
};

use super::multiplexed::MAX_PENDING_REPLIES;

/// With fewer other requests in progress, a group costs more than it saves.
const MIN_CONCURRENCY: usize = 8;
/// With this many requests in progress, further ones are sent alone. The connection's limit on pending
/// replies then applies to each of them.
const MAX_CONCURRENCY: usize = MAX_PENDING_REPLIES;
/// A longer key gets a call of its own, so that it is not copied and does not delay others.
const MAX_KEY_LEN: usize = 1_024;
/// A group with fewer keys is never full. Splitting it would add more system calls than it is worth.
const MIN_FULL_GROUP: usize = 16;
/// Limits the search for a matching group. A request that would open one more is sent alone.
const MAX_OPEN_GROUPS: usize = 64;

/// A server call that performs the same operation on many keys.
pub trait SharedCall: Send + 'static {
    /// The result for one key.
    type Output: Send + 'static;

    /// The maximum number of keys in one call. This limit keeps a single call from blocking the server for
    /// long.
    const MAX_KEYS: usize;

    /// Makes the call, and returns one result for each key, in order. The future is dropped once no caller is
    /// waiting for a result.
    fn send(self, keys: &[&[u8]]) -> impl Future<Output = Vec<Self::Output>> + Send;
}

/// Combines concurrent single-key requests into multi-key server calls of type `C`, such as an `MGET`.
pub struct Coalescer<C: SharedCall> {
    in_progress: AtomicUsize,
    open_groups: Arc<Mutex<OpenGroups<C>>>,
}

/// A guard for one request in progress, created by [`Coalescer::begin_request`].
///
/// The coalescer counts the request until you drop the guard, even if the request is not combined with others.
pub struct RequestGuard<'a, C: SharedCall> {
    coalescer: &'a Coalescer<C>,
    /// The number of other requests that were in progress when this one began.
    concurrency: usize,
}

/// The groups that accept further keys.
struct OpenGroups<C: SharedCall> {
    groups: Vec<Group<C>>,
    next_id: u64,
}

/// Requests that share a call.
struct Group<C: SharedCall> {
    id: u64,
    /// The runtime of all callers. Otherwise, a runtime that is blocked would delay the callers on others.
    runtime: runtime::Id,
    call: C,
    /// The keys of all callers, one after the other.
    key_bytes: Vec<u8>,
    callers: Vec<Caller<C::Output>>,
}

struct Caller<T> {
    /// Where its key is in `Group::key_bytes`.
    key: Range<usize>,
    sender: oneshot::Sender<T>,
}

/// Owns a group while it is open. If a runtime shuts down and drops this, the callers of the group wake up.
struct GroupOwner<C: SharedCall> {
    open_groups: Arc<Mutex<OpenGroups<C>>>,
    id: u64,
}

impl<C: SharedCall> Coalescer<C> {
    /// Counts a request as in progress, without sending anything. Keep the returned guard until the request
    /// completes, because the number of requests in progress determines whether requests are combined.
    #[must_use]
    pub fn begin_request(&self) -> RequestGuard<'_, C> {
        RequestGuard {
            coalescer: self,
            concurrency: self.in_progress.fetch_add(1, Ordering::Relaxed),
        }
    }
}

impl<C: SharedCall> Default for Coalescer<C> {
    fn default() -> Self {
        let open_groups = OpenGroups {
            groups: Vec::new(),
            next_id: 0,
        };

        Self {
            in_progress: AtomicUsize::new(0),
            open_groups: Arc::new(Mutex::new(open_groups)),
        }
    }
}

impl<C: SharedCall> RequestGuard<'_, C> {
    /// Returns whether this request for `key` should be combined with other requests. If so, call
    /// [`join`](Self::join). Otherwise, send the request to the server yourself.
    #[must_use]
    pub fn should_share(&self, key: &[u8]) -> bool {
        let is_busy = (MIN_CONCURRENCY..MAX_CONCURRENCY).contains(&self.concurrency);
        is_busy && key.len() <= MAX_KEY_LEN
    }

    /// Adds `key` to a pending call for which `matches` returns `true`, or starts a new one with `new_call`.
    /// Both functions run under a lock.
    ///
    /// Returns a receiver for this key's result. If the runtime shuts down, the channel closes without a
    /// result. Dropping the receiver cancels this request if it has not been sent yet, and does not affect
    /// other callers.
    ///
    /// # Panics
    ///
    /// Panics if called outside a Tokio runtime.
    // Not inlined, so that other crates link to the store's copy of the task. See `compile_once`.
    #[inline(never)]
    pub fn join(
        &self,
        key: &[u8],
        matches: impl Fn(&C) -> bool,
        new_call: impl FnOnce() -> C,
    ) -> oneshot::Receiver<C::Output> {
        let runtime = Handle::current();
        let (sender, receiver) = oneshot::channel();

        let mut open = lock(&self.coalescer.open_groups);
        let existing = open.find(runtime.id(), matches);
        let index = existing.unwrap_or_else(|| open.add(runtime.id(), new_call()));
        // One group too many does not stay open: it is sent at once, with this key alone.
        let is_surplus = index >= MAX_OPEN_GROUPS;

        let group = &mut open.groups[index];
        group.push(key, sender);

        // The lock is released before a spawn: a runtime that shuts down drops the task at once, and dropping
        // a `GroupOwner` takes the lock.
        if is_surplus || group.callers.len() >= self.full_group_len() {
            let group = open.groups.swap_remove(index);
            drop(open);
            runtime.spawn(group.send());
        } else if existing.is_none() {
            let owner = GroupOwner {
                open_groups: Arc::clone(&self.coalescer.open_groups),
                id: group.id,
            };
            drop(open);
            runtime.spawn(owner.send_after_yield());
        }

        receiver
    }

    /// The number of keys at which a group is sent at once.
    ///
    /// It is half of the requests in progress. With all of them in one group, this process and the server
    /// would take turns at being idle. With two groups, the server works on one while this process works on
    /// the other.
    fn full_group_len(&self) -> usize {
        let half = self.concurrency.div_ceil(2);
        half.max(MIN_FULL_GROUP).min(C::MAX_KEYS)
    }
}

impl<C: SharedCall> Drop for RequestGuard<'_, C> {
    fn drop(&mut self) {
        self.coalescer.in_progress.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<C: SharedCall> OpenGroups<C> {
    /// The index of the group of `runtime` whose call `matches`.
    fn find(&self, runtime: runtime::Id, matches: impl Fn(&C) -> bool) -> Option<usize> {
        self.groups
            .iter()
            .position(|group| group.runtime == runtime && matches(&group.call))
    }

    /// Adds an empty group, and returns its index.
    fn add(&mut self, runtime: runtime::Id, call: C) -> usize {
        self.groups.push(Group {
            id: self.next_id,
            runtime,
            call,
            key_bytes: Vec::new(),
            callers: Vec::with_capacity(MIN_FULL_GROUP),
        });
        self.next_id += 1;

        self.groups.len() - 1
    }
}

impl<C: SharedCall> GroupOwner<C> {
    async fn send_after_yield(self) {
        // Tasks that the last reply has woken are about to add their next keys.
        yield_now().await;

        if let Some(group) = self.close() {
            group.send().await;
        }
    }

    /// Takes the group out of the open ones. `None` if it has left already, because it became full.
    fn close(&self) -> Option<Group<C>> {
        let mut open = lock(&self.open_groups);
        let index = open.groups.iter().position(|group| group.id == self.id)?;
        Some(open.groups.swap_remove(index))
    }
}

impl<C: SharedCall> Drop for GroupOwner<C> {
    fn drop(&mut self) {
        // If the group was not sent, this drops the senders of its callers, which wakes them.
        drop(self.close());
    }
}

impl<C: SharedCall> Group<C> {
    fn push(&mut self, key: &[u8], sender: oneshot::Sender<C::Output>) {
        let start = self.key_bytes.len();
        self.key_bytes.extend_from_slice(key);

        self.callers.push(Caller {
            key: start..self.key_bytes.len(),
            sender,
        });
    }

    /// Makes the call for the callers that still wait, and passes each of them its result.
    async fn send(mut self) {
        self.callers.retain(|caller| !caller.sender.is_closed());
        let keys: Vec<&[u8]> = self
            .callers
            .iter()
            .map(|caller| &self.key_bytes[caller.key.clone()])
            .collect();

        let results = select! {
            biased;
            () = all_dropped(&mut self.callers) => return,
            results = self.call.send(&keys) => results,
        };

        for (caller, result) in self.callers.into_iter().zip(results) {
            // A caller that is gone needs no result.
            let _ = caller.sender.send(result);
        }
    }
}

/// Waits until all callers have dropped their requests.
async fn all_dropped<T>(callers: &mut [Caller<T>]) {
    for caller in callers {
        caller.sender.closed().await;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

crate::impl_debug!(<C: SharedCall> Coalescer { in_progress });

impl<C: SharedCall> fmt::Debug for RequestGuard<'_, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestGuard")
            .field("concurrency", &self.concurrency)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use tokio::{runtime::Builder, sync::oneshot::error::TryRecvError};

    use super::*;

    /// A call whose result is the key, followed by all keys of its group. Only equal kinds share a call.
    struct Echo {
        kind: usize,
    }

    impl SharedCall for Echo {
        type Output = String;
        const MAX_KEYS: usize = 3;

        async fn send(self, keys: &[&[u8]]) -> Vec<String> {
            let group = keys.concat();
            keys.iter()
                .map(|key| format!("{} of {}", key.escape_ascii(), group.escape_ascii()))
                .collect()
        }
    }

    fn join(coalescer: &Coalescer<Echo>, kind: usize, key: &str) -> oneshot::Receiver<String> {
        let request = coalescer.begin_request();
        request.join(key.as_bytes(), |call| call.kind == kind, || Echo { kind })
    }

    #[tokio::test]
    async fn a_group_has_matching_requests_up_to_its_limit_and_no_dropped_ones() {
        let coalescer = Coalescer::default();
        // `a`, `c` and `d` fill a group of kind 0, so `e` begins another. `c` is dropped before its group is
        // sent.
        let requests = [(0, "a"), (1, "b"), (0, "c"), (0, "d"), (0, "e"), (1, "f")];
        let [a, b, c, d, e, f] = requests.map(|(kind, key)| join(&coalescer, kind, key));
        drop(c);

        for (result, expected) in [
            (a, "a of ad"),
            (b, "b of bf"),
            (d, "d of ad"),
            (e, "e of e"),
            (f, "f of bf"),
        ] {
            assert_eq!(result.await.unwrap(), expected);
        }
    }

    #[tokio::test]
    async fn requests_of_many_kinds_open_a_limited_number_of_groups() {
        let coalescer = Coalescer::default();
        let results: Vec<_> = (0..2 * MAX_OPEN_GROUPS)
            .map(|kind| join(&coalescer, kind, "k"))
            .collect();
        assert_eq!(lock(&coalescer.open_groups).groups.len(), MAX_OPEN_GROUPS);

        for result in results {
            assert_eq!(result.await.unwrap(), "k of k");
        }
    }

    #[test]
    fn callers_notice_that_their_runtime_has_shut_down() {
        let coalescer = Coalescer::default();
        let runtime = Builder::new_current_thread().build().unwrap();
        let handle = runtime.handle().clone();
        let _context = handle.enter();

        // The runtime never runs, so this group is still open when it shuts down. The second request comes
        // after that.
        let mut before = join(&coalescer, 0, "a");
        drop(runtime);
        let mut after = join(&coalescer, 0, "b");

        assert_eq!(before.try_recv(), Err(TryRecvError::Closed));
        assert_eq!(after.try_recv(), Err(TryRecvError::Closed));
    }
}
