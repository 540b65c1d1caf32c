//! Lets concurrent requests share calls of the Lua script, which more than halves the work of the server.
//!
//! While few requests are in progress, each is sent by its caller. Beyond that, they enter a queue. A task
//! lets the other runnable tasks add theirs, groups equal requests under the same limit, and spawns a task
//! that sends each group. It waits for no timer and no reply, so the time-out of the connection still bounds
//! each request. A task ends when it has its reply, or when all of its callers are gone.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use backends::{Result, redis_1::RedisConnection};
use parking_lot::Mutex;
use tokio::{
    runtime::{self, Handle},
    select,
    sync::{mpsc, oneshot},
    task::yield_now,
};

use super::{client::Client, many};
use crate::{
    Limit, Request, Response,
    queue::{QueueFull, Queued, submit},
};

/// With fewer requests in progress, the queue would cost more than a shared call saves.
const MIN_CONCURRENCY: usize = 8;
/// Longer keys get a call of their own, so that they are not copied and do not delay others.
const MAX_KEY_LEN: usize = 1_024;
/// As many requests as may wait for their replies on a connection.
const QUEUE_CAPACITY: usize = 1 << 17;

/// Combines the concurrent requests of one store.
#[derive(Default)]
pub(super) struct Coalescer {
    in_progress: AtomicUsize,
    /// The queue of each runtime with requests in progress. With a common queue, a runtime that is blocked or
    /// shuts down would affect the callers on the others.
    queues: Mutex<Vec<(runtime::Id, mpsc::WeakSender<Queued<Job>>)>>,
}

/// Counts a request as in progress until it is dropped.
pub(super) struct CallGuard<'a> {
    in_progress: &'a AtomicUsize,
    /// The number of requests in progress when this one began.
    others: usize,
}

struct Job {
    key: Vec<u8>,
    limit: Limit,
    request: Request,
}

/// Equal requests under one limit, which share a call. Each key has the reply channel at the same index.
struct Group {
    limit: Limit,
    request: Request,
    keys: Vec<Vec<u8>>,
    replies: Vec<oneshot::Sender<Result<Response>>>,
}

impl Coalescer {
    pub(super) fn begin_call(&self) -> CallGuard<'_> {
        CallGuard {
            in_progress: &self.in_progress,
            others: self.in_progress.fetch_add(1, Ordering::Relaxed),
        }
    }

    /// Decides on `request` together with concurrent ones. `connection` must lead to a single server.
    ///
    /// Cancel safe: a dropped request is left out unless it was sent already.
    pub(super) async fn decide(
        &self,
        client: &Arc<Client>,
        connection: RedisConnection,
        key: &[u8],
        limit: &Limit,
        request: Request,
    ) -> Result<Response> {
        let job = Job {
            key: key.to_vec(),
            limit: limit.clone(),
            request,
        };

        let queue = self.queue_of_this_runtime(client, connection);
        submit("redis", job, |queued| {
            queue.try_send(queued).map_err(|_| QueueFull)
        })
        .await
    }

    /// Finds the queue, or creates it and starts its task. Both last as long as a caller holds a sender.
    fn queue_of_this_runtime(
        &self,
        client: &Arc<Client>,
        connection: RedisConnection,
    ) -> mpsc::Sender<Queued<Job>> {
        let runtime = Handle::current().id();
        let mut queues = self.queues.lock();

        let own = queues.iter().find(|(id, _)| *id == runtime);
        if let Some(queue) = own.and_then(|(_, queue)| queue.upgrade())
            && !queue.is_closed()
        {
            return queue;
        }

        let (queue, jobs) = mpsc::channel(QUEUE_CAPACITY);
        queues.retain(|(id, queue)| *id != runtime && queue.strong_count() > 0);
        queues.push((runtime, queue.downgrade()));
        drop(queues);

        tokio::spawn(dispatch(jobs, Arc::clone(client), connection));
        queue
    }
}

impl CallGuard<'_> {
    /// Whether a shared call is worthwhile for this request on `key`.
    pub(super) const fn should_share(&self, key: &[u8]) -> bool {
        self.others >= MIN_CONCURRENCY && key.len() <= MAX_KEY_LEN
    }
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.in_progress.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Starts calls for the jobs in `queue`, until no caller is left.
async fn dispatch(mut queue: mpsc::Receiver<Queued<Job>>, client: Arc<Client>, connection: RedisConnection) {
    let mut jobs = Vec::with_capacity(many::MAX_KEYS);

    while queue.recv_many(&mut jobs, many::MAX_KEYS).await > 0 {
        if jobs.len() < many::MAX_KEYS {
            // Tasks that the last reply has woken are about to add their next requests.
            yield_now().await;
        }
        while jobs.len() < many::MAX_KEYS
            && let Ok(job) = queue.try_recv()
        {
            jobs.push(job);
        }

        for group in group_jobs(jobs.drain(..)) {
            tokio::spawn(group.send(Arc::clone(&client), connection.clone()));
        }
    }
}

/// Groups the jobs that can share a call, and leaves out those whose callers are gone.
fn group_jobs(jobs: impl Iterator<Item = Queued<Job>>) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();

    for Queued { job, reply } in jobs {
        if reply.is_closed() {
            continue;
        }

        match groups.iter_mut().find(|group| group.accepts(&job)) {
            Some(group) => {
                group.keys.push(job.key);
                group.replies.push(reply);
            }
            None => groups.push(Group {
                limit: job.limit,
                request: job.request,
                keys: vec![job.key],
                replies: vec![reply],
            }),
        }
    }

    groups
}

impl Group {
    fn accepts(&self, job: &Job) -> bool {
        // Equal limits may differ in their names, and so in the keys of their states.
        self.request == job.request
            && self.limit.name() == job.limit.name()
            && self.limit.has_slots() == job.limit.has_slots()
            && self.limit == job.limit
    }

    /// Makes the call, and passes each result to its caller.
    async fn send(mut self, client: Arc<Client>, connection: RedisConnection) {
        let requests: Vec<_> = self
            .keys
            .iter()
            .map(|key| (key.as_slice(), self.request))
            .collect();

        let results = select! {
            biased;
            () = all_closed(&mut self.replies) => return,
            results = many::decide(&client, &connection, &self.limit, &requests) => results,
        };

        for (reply, result) in self.replies.into_iter().zip(results) {
            // A caller that is gone needs no result.
            let _ = reply.send(result);
        }
    }
}

/// Waits until all callers have dropped their requests.
async fn all_closed(replies: &mut [oneshot::Sender<Result<Response>>]) {
    for reply in replies {
        reply.closed().await;
    }
}
