//! Writes the index by which the sagas of a CQL log are listed.
//!
//! Each saga has an *entry* in a *part*: a partition that one process fills with up to 1,000 entries. Two
//! lists in the same table, [`ALL`] and [`OPEN`], name the parts. A part is *finished* when it gets no
//! more entries. `scylla.rs` shows why the index finds every saga.
//!
//! ```text
//! row               part           name          number             ended
//! entry of a saga   name of part   id of saga    0 to 999           0, or the time of its end
//! part in a list    all, or open   name of part  0                  0, or 1 once it is finished
//! ```

use std::{
    hash::{BuildHasher, RandomState},
    sync::{
        Arc,
        atomic::{AtomicI32, Ordering},
    },
};

use backends::{Error, ErrorKind, Result, scylla_1::cql_error};
use tokio::task::JoinSet;

use super::{BACKEND, CallContext, Inner, rows::Entry};
use crate::{Phase, SagaId};

/// The maximum number of entries of a part. One read may return them all, and skip those that were deleted.
pub(super) const MAX_PART_ENTRIES: i32 = 1_000;
/// How long a part gets new entries: an hour in microseconds.
const PART_LIFETIME: u64 = 3_600_000_000;
/// The maximum number of concurrent requests of one call.
const MAX_CONCURRENCY: usize = 64;

/// The list of all parts.
pub(super) const ALL: &str = "all";
/// The list of parts that may have unfinished sagas.
pub(super) const OPEN: &str = "open";

/// The part that gets the entries of new sagas.
#[derive(Default)]
pub(super) struct OpenPart {
    part: Option<Arc<Part>>,
    /// Earlier parts that are not yet declared finished.
    before: Vec<Arc<Part>>,
}

struct Part {
    name: Arc<str>,
    /// When the first saga of the part began.
    since: u64,
    /// The number for the next entry. It may grow beyond `MAX_PART_ENTRIES`.
    entries: AtomicI32,
}

/// The entry of a saga that is about to begin.
pub(super) struct NewEntry {
    pub(super) entry: Entry,
    /// Keeps the part from being declared finished.
    _part: Arc<Part>,
}

impl Inner {
    /// Writes the entry of a saga that begins at this time.
    pub(super) async fn add_entry(
        &self,
        context: &CallContext<'_>,
        saga: &SagaId,
        at: u64,
    ) -> Result<NewEntry> {
        let failures = self.failures.load(Ordering::Relaxed);
        let mut open_part = self.open_part.lock().await;
        let usable = open_part
            .part
            .as_ref()
            .filter(|part| at.abs_diff(part.since) < PART_LIFETIME);

        let entered = usable.map(|part| (Arc::clone(part), part.entries.fetch_add(1, Ordering::Relaxed)));
        let (part, number) = match entered.filter(|(_, number)| *number < MAX_PART_ENTRIES) {
            Some(entered) => entered,
            // Callers that waited during a failed attempt fail as well, instead of trying one after the
            // other.
            None if self.failures.load(Ordering::Relaxed) != failures => {
                let message = "the index cannot be written to";
                return Err(Error::new(ErrorKind::Unavailable, BACKEND, context.op, message));
            }
            None => {
                let part = self.open_part(context, at).await;
                let part = part.inspect_err(|_| _ = self.failures.fetch_add(1, Ordering::Relaxed))?;
                let last = open_part.part.replace(Arc::clone(&part));
                open_part.before.extend(last);
                self.finish_idle(context, &mut open_part).await;
                (part, 0)
            }
        };

        drop(open_part);
        let entry = Entry {
            part: Arc::clone(&part.name),
            number,
        };

        self.write(context, &entry.part, saga.as_str(), number, 0).await?;
        Ok(NewEntry { entry, _part: part })
    }

    /// Creates a part for sagas from the time `at` on, and adds it to both lists.
    async fn open_part(&self, context: &CallContext<'_>, at: u64) -> Result<Arc<Part>> {
        // Names sort by time. Each `RandomState` has different keys.
        let name = format!("{at:014x}-{:016x}", RandomState::new().hash_one(at));
        for list in [ALL, OPEN] {
            self.write(context, list, &name, 0, 0).await?;
        }

        Ok(Arc::new(Part {
            name: name.into(),
            since: at,
            // The caller takes the number 0.
            entries: AtomicI32::new(1),
        }))
    }

    /// Declares earlier parts finished if no `begin` in them is in progress. If that fails, the next call
    /// tries again.
    async fn finish_idle(&self, context: &CallContext<'_>, open_part: &mut OpenPart) {
        // Each `begin` in progress holds a reference to its part, in its `NewEntry`.
        while let Some(idle) = open_part
            .before
            .iter()
            .position(|part| Arc::strong_count(part) == 1)
        {
            for list in [ALL, OPEN] {
                if self
                    .write(context, list, &open_part.before[idle].name, 0, 1)
                    .await
                    .is_err()
                {
                    return;
                }
            }

            open_part.before.swap_remove(idle);
        }
    }

    /// Declares the current part finished if no `begin` in it is in progress. Otherwise, the part counts as
    /// finished only when it is a day old.
    pub(super) async fn finish_part(&self) {
        let mut open_part = self.open_part.lock().await;
        let last = open_part.part.take();
        open_part.before.extend(last);

        let Some(statements) = self.statements.get() else {
            return;
        };
        let Ok(session) = self.cql.session() else { return };

        let context = CallContext {
            session,
            statements,
            op: "close",
        };
        self.finish_idle(&context, &mut open_part).await;
    }

    /// Marks the entry of a saga that has ended. If that fails, the next list does it.
    pub(super) async fn mark_ended(&self, context: &CallContext<'_>, saga: &SagaId) {
        // By now, the id may belong to a new saga.
        if let Ok(Some(found)) = self.find(context, &context.statements.head, saga).await
            && found.head.phase == Phase::Ended
        {
            let _ = self
                .mark(context, saga.as_str(), &found.entry, found.head.changed)
                .await;
        }
    }

    /// Stores in its entry when a saga has ended.
    pub(super) async fn mark(
        &self,
        context: &CallContext<'_>,
        name: &str,
        entry: &Entry,
        ended: u64,
    ) -> Result<()> {
        // Zero stands for a saga that has not ended.
        self.write(context, &entry.part, name, entry.number, ended.max(1))
            .await
    }

    /// Writes a row of the index: an entry of a part, or the name of a part in a list.
    async fn write(
        &self,
        context: &CallContext<'_>,
        part: &str,
        name: &str,
        number: i32,
        ended: u64,
    ) -> Result<()> {
        let values = (&*self.name, part, name, number, ended.cast_signed());
        let written = context
            .session
            .execute_unpaged(&context.statements.add_entry, values)
            .await;
        // The write is idempotent.
        written
            .map(drop)
            .map_err(|error| cql_error(context.op, error).mark_idempotent())
    }

    /// Removes an entry.
    pub(super) async fn remove_entry(
        &self,
        context: &CallContext<'_>,
        name: &str,
        entry: &Entry,
    ) -> Result<()> {
        let values = (&*self.name, &*entry.part, name, entry.number);
        let removed = context
            .session
            .execute_unpaged(&context.statements.remove_entry, values)
            .await;
        removed
            .map(drop)
            .map_err(|error| cql_error(context.op, error).mark_idempotent())
    }

    /// Removes a part from a list.
    pub(super) async fn drop_part(&self, context: &CallContext<'_>, list: &str, part: &str) -> Result<()> {
        self.remove_entry(
            context,
            part,
            &Entry {
                part: list.into(),
                number: 0,
            },
        )
        .await
    }
}

/// Runs `work` for each item, with a limit on concurrency, and returns the results in the order of the items.
/// If the future is dropped, so is the work in progress.
pub(super) async fn map_concurrently<T, R, F>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> F,
) -> Result<Vec<R>>
where
    R: Send + 'static,
    F: Future<Output = Result<R>> + Send + 'static,
{
    let mut tasks = JoinSet::new();
    let mut results = Vec::new();
    let mut done = |joined: Result<(usize, Result<R>), tokio::task::JoinError>| {
        // Tasks are only aborted when the set is dropped, so the error is a panic.
        let (index, result) = joined.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
        results.push((index, result?));
        Ok(())
    };

    for (index, item) in items.into_iter().enumerate() {
        if tasks.len() == MAX_CONCURRENCY
            && let Some(joined) = tasks.join_next().await
        {
            done(joined)?;
        }

        let work = work(item);
        tasks.spawn(async move { (index, work.await) });
    }

    while let Some(joined) = tasks.join_next().await {
        done(joined)?;
    }

    results.sort_unstable_by_key(|(index, _)| *index);
    Ok(results.into_iter().map(|(_, result)| result).collect())
}
