//! Measures reads through the cache, from a source that responds at once.

use std::{
    cell::Cell,
    convert::Infallible,
    future::ready,
    pin::pin,
    sync::atomic::{AtomicU64, Ordering},
    task::{Context, Poll, Waker},
};

use bench::{BoxError, KeyDistribution};
use cache::{Cache, Memory, ReadOnly, Reads, Row, Version};
use peers::{Case, CaseReport, Effort, Inputs, Outcome, Role, Subject};

use crate::hits::{CAPACITY, KEYS, TTL};

/// The maximum time of a hit, as a multiple of the time of `quick_cache`.
const BAR_OF_HITS: f64 = 1.1;
/// The maximum time of a miss, as such a multiple. Ours also takes a lease, so that a concurrent write leaves
/// no stale entry.
const BAR_OF_MISSES: f64 = 2.0;

pub(crate) fn cases(
    effort: Effort,
    wanted: &dyn Fn(&str) -> bool,
    reports: &mut Vec<CaseReport>,
) -> Result<(), BoxError> {
    for threads in [1, 2] {
        let inputs = Inputs::new(
            (0..KEYS).collect(),
            KeyDistribution::Zipf { exponent: 0.99 },
            threads,
        )?;
        let mut run = |what: &str, bar, subjects| {
            let name = format!("read-through {what}, {threads} thr");
            if wanted(&name) {
                let case = Case {
                    name,
                    inputs: &inputs,
                    outcome: Outcome::Allow,
                    subjects,
                    bar: Some(bar),
                };
                reports.push(case.run(effort)?);
            }
            Ok::<(), BoxError>(())
        };
        run("hit", BAR_OF_HITS, subjects(|key| key)?)?;
        run("miss", BAR_OF_MISSES, subjects(|_| new_key())?)?;
    }
    Ok(())
}

/// Returns caches that read `choose(key)`, and check the value.
fn subjects(choose: impl Fn(u64) -> u64 + Copy + Sync + 'static) -> Result<Vec<Subject<u64>>, BoxError> {
    let source = ReadOnly::new(Reads::Latest, |key: u64| ready(Ok(Row::new(key, Version::MAX))));
    let ours = Cache::builder(source, Memory::builder().max_capacity(CAPACITY).build()?)
        .time_to_live(TTL)
        .build()?;
    let [peer, with_get] = [CAPACITY; 2].map(quick_cache::sync::Cache::<u64, u64>::new);
    Ok(vec![
        Subject::new("Cache::get", Role::Ours, move |key| {
            let key = choose(*key);
            matches!(poll_once(ours.get(&key)), Poll::Ready(Ok(Some(value))) if value == key)
        }),
        // A hit of `get_or_insert_async` is slower than one of `get`, and a miss is slower after `get`. The faster
        // of the two ways counts.
        Subject::new("quick_cache, get first", Role::Rival, move |key| {
            let key = choose(*key);
            let read = async {
                match with_get.get(&key) {
                    Some(value) => Ok(value),
                    None => {
                        with_get
                            .get_or_insert_async(&key, ready(Ok::<u64, Infallible>(key)))
                            .await
                    }
                }
            };
            poll_once(read) == Poll::Ready(Ok(key))
        }),
        Subject::new("quick_cache", Role::Rival, move |key| {
            let key = choose(*key);
            let load = ready(Ok::<u64, Infallible>(key));
            poll_once(peer.get_or_insert_async(&key, load)) == Poll::Ready(Ok(key))
        }),
    ])
}

/// Returns a key that no thread has used before.
pub(crate) fn new_key() -> u64 {
    static THREADS: AtomicU64 = AtomicU64::new(1);
    thread_local! {
        static LAST: Cell<u64> = Cell::new(THREADS.fetch_add(1, Ordering::Relaxed) << 40);
    }
    LAST.with(|last| last.replace(last.get() + 1))
}

/// Always inlined, so that every subject is called in the same way. A call that copies the future can double the time
/// of a hit.
#[inline(always)]
fn poll_once<F: Future>(future: F) -> Poll<F::Output> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}
