//! [`Local`], a membership filter in the memory of the one process that writes all rows.
//!
//! A writer *announces* a key before it writes the row, and *settles* the write once the database has
//! responded. In between, the write is *pending*. If no response comes, it stays pending for a limited time,
//! and is called *in doubt*. A rebuild carries over the keys of all pending writes, because its scan of the
//! database may miss their rows.
//!
//! Each rebuild creates a new version of the filter, an *epoch*. Epochs count from 1. During a rebuild,
//! readers use the *serving* epoch, and writers add their keys to both that and the *next* one. *Static*
//! kinds of filters cannot take keys after their build, so these *late keys* go to an additional Bloom
//! filter.
//!
//! With a directory, each epoch has a *journal*, a file of the keys that were added to it. The *ledger* is a
//! file of the keys of pending writes.

mod epoch;
mod files;
mod journal;
mod ledger;
mod pending_writes;
mod system;

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use backends::{Error, ErrorKind, Result};
use clock::{Clock, PreciseClock};
use tokio::task::spawn_blocking;

use self::{
    epoch::{CurrentFilters, Epoch},
    files::{FilterDirectory, Journals, io_error},
    journal::Journal,
    ledger::Ledger,
    pending_writes::PendingWrites,
};
use crate::{
    Announced, Answer, Kind, Membership, Plan, Rebuilt, Scan, State, Xxh3, backend::Capability, fingerprint,
};

const BACKEND: &str = "memory";

/// A membership filter in memory, for a database that only this process writes to.
///
/// Clones share the filter. All answers are `Maybe` until the first [`rebuild`](Membership::rebuild). Readers
/// never wait: they use the current filter while a rebuild creates the next one, which then replaces it.
///
/// With a [`directory`](LocalBuilder::directory), the filter survives a restart. Each rebuild saves the new filter.
/// Keys that you add later with `announce` are written to a journal before the call returns, so they are not lost
/// if the process is killed. If the stored filter is corrupt or may be missing keys, it is not used, and every
/// answer is `Maybe` until the next rebuild.
///
/// ```
/// use filters::{Answer, Local, Membership, Plan};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> filters::Result<()> {
/// let filter = Local::builder().build()?;
/// let mut empty_table = filters::scan(async || Ok(Vec::new()));
/// filter.rebuild(Plan::for_rate(1_000, 0.01)?, &mut empty_table).await?;
///
/// let hash = 0x9e37_79b9_7f4a_7c15;
/// assert_eq!(filter.answer(hash), Answer::Absent);
///
/// let write = filter.announce(&[hash]).await?;
/// // Write the row here.
/// write.settle();
/// assert_eq!(filter.answer(hash), Answer::Maybe);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Local {
    inner: Arc<Inner>,
}

struct Inner {
    kind: Kind,
    /// The capacity for late keys. `None` selects `default_late_keys`.
    late_keys: Option<u64>,
    /// The fingerprint of the hasher.
    hasher: u64,
    /// Whether the user has set the hasher. If not, the first call of `check_hasher` records its hasher in the
    /// directory.
    is_hasher_configured: bool,
    current: ArcSwap<CurrentFilters>,
    pending_writes: Arc<PendingWrites>,
    rebuilding: AtomicBool,
    closed: AtomicBool,
    files: Option<FilterDirectory>,
    /// The number of calls of `add` whose keys are on disk, counted as in [`files::Journals::additions`].
    /// `None` if announcements do not wait for the disk.
    synced_additions: Option<Arc<tokio::sync::Mutex<u64>>>,
}

/// Builds a [`Local`] filter.
///
/// ```
/// use std::time::Duration;
///
/// use filters::{Kind, Local};
///
/// let filter = Local::builder().kind(Kind::Split).in_doubt(Duration::from_mins(1)).build()?;
/// # Ok::<(), filters::Error>(())
/// ```
#[derive(Debug)]
pub struct LocalBuilder {
    kind: Kind,
    late_keys: Option<u64>,
    /// The fingerprint of the hasher, if the user has set one.
    hasher: Option<u64>,
    in_doubt: Duration,
    max_unsettled: usize,
    directory: Option<PathBuf>,
    synced: bool,
    clock: Option<Box<dyn Clock>>,
}

impl Default for LocalBuilder {
    fn default() -> Self {
        Self {
            kind: Kind::Bloom,
            late_keys: None,
            hasher: None,
            in_doubt: Duration::from_mins(10),
            max_unsettled: 1 << 20,
            directory: None,
            synced: false,
            clock: None,
        }
    }
}

impl LocalBuilder {
    /// Sets the kind of filter to build. The default is [`Kind::Bloom`].
    #[must_use]
    pub fn kind(self, kind: Kind) -> Self {
        Self { kind, ..self }
    }

    /// Sets how many keys can be added between two rebuilds if the filter is of an immutable kind, such as `Fuse8`.
    /// The default is a tenth of the planned keys. These keys are kept in an additional Bloom filter. A filter that
    /// was restored from a directory keeps the limit it was built with.
    #[must_use]
    pub fn late_keys(self, keys: u64) -> Self {
        Self {
            late_keys: Some(keys),
            ..self
        }
    }

    /// Sets the [`fingerprint`](crate::fingerprint) of the hasher that you use for the keys. A stored filter
    /// with a different fingerprint is not used. The default is the fingerprint of [`Xxh3`] without a seed.
    #[must_use]
    pub fn hasher(self, fingerprint: u64) -> Self {
        Self {
            hasher: Some(fingerprint),
            ..self
        }
    }

    /// Sets how long the filter remembers the keys of a database write whose outcome is unknown, for example after
    /// a timeout. During this time, a rebuild copies these keys to the new filter. The default is 10 minutes.
    /// Choose the longest time that the database may take to apply a write that it has not confirmed.
    #[must_use]
    pub fn in_doubt(self, time: Duration) -> Self {
        Self {
            in_doubt: time,
            ..self
        }
    }

    /// Sets the maximum number of keys with a pending database write. A write is pending from
    /// [`announce`](Membership::announce) until [`settle`](Announced::settle). If you drop the [`Announced`] guard
    /// without settling it, the write stays pending for the [`in_doubt`](Self::in_doubt) period.
    ///
    /// The default is 2^20. Each key takes 8 bytes, and 16 more if you set a [`directory`](Self::directory).
    ///
    /// When the limit is reached, `announce` fails with [`Overloaded`](ErrorKind::Overloaded). A single call with
    /// more than `max` keys fails with [`Invalid`](ErrorKind::Invalid).
    #[must_use]
    pub fn max_unsettled(self, max: usize) -> Self {
        Self {
            max_unsettled: max,
            ..self
        }
    }

    /// Stores the filter in `directory`, which no other process may use. After a reboot, the stored filter is
    /// used only if you [closed](Membership::close) it first, or enabled [`synced`](Self::synced).
    ///
    /// Only on Linux can the filter detect a reboot. Elsewhere, it has to assume one each time that it is
    /// reopened.
    #[must_use]
    pub fn directory(self, directory: impl Into<PathBuf>) -> Self {
        Self {
            directory: Some(directory.into()),
            ..self
        }
    }

    /// Makes [`announce`](Membership::announce) wait until the keys that it adds are on disk, so that the stored
    /// filter can be used even after a power failure. Concurrent calls share one disk sync.
    #[must_use]
    pub fn synced(self) -> Self {
        Self { synced: true, ..self }
    }

    /// Sets the clock that measures the [`in_doubt`](Self::in_doubt) period, for example a manual clock in tests.
    ///
    /// The default clock ignores `tokio::time::pause`.
    #[must_use]
    pub fn clock(self, clock: impl Clock) -> Self {
        Self {
            clock: Some(Box::new(clock)),
            ..self
        }
    }

    /// Builds the filter, and restores it from the directory if there is one. This blocks the thread while it
    /// reads the files.
    ///
    /// # Errors
    ///
    /// [`Config`](ErrorKind::Config) if [`late_keys`](Self::late_keys) is zero, [`Conflict`](ErrorKind::Conflict)
    /// if another process uses the directory, and [`Unavailable`](ErrorKind::Unavailable) for file system errors.
    /// If the stored filter cannot be used, for example because it is corrupt, the call still succeeds, and every
    /// answer is `Maybe` until the next rebuild.
    pub fn build(self) -> Result<Local> {
        if self.late_keys == Some(0) {
            return Err(Error::new(
                ErrorKind::Config,
                BACKEND,
                "build",
                "late_keys must be at least 1",
            ));
        }

        let clock = self.clock.unwrap_or_else(|| Box::new(PreciseClock::new()));
        let hasher = self.hasher.unwrap_or_else(|| fingerprint(&Xxh3::default()));
        let pending_writes = PendingWrites::new(clock, self.in_doubt, self.max_unsettled);

        let mut current = CurrentFilters::default();
        let files = match self.directory {
            None => None,
            Some(directory) => {
                let (files, stored) = FilterDirectory::open(&directory, hasher, self.synced)?;
                // The database may still apply the writes that the previous process left pending.
                let (ledger, inherited_write) = Ledger::open(&directory, hasher)?;
                pending_writes.inherit(ledger, inherited_write);

                if let Some(stored) = stored {
                    let epoch =
                        Epoch::restore(stored.epoch, stored.filter, stored.late_keys, &stored.journaled)?;
                    current.serving = Some(Arc::new(epoch));
                }
                Some(files)
            }
        };

        let waits_for_disk = self.synced && files.is_some();
        let inner = Inner {
            kind: self.kind,
            late_keys: self.late_keys,
            hasher,
            is_hasher_configured: self.hasher.is_some(),
            current: ArcSwap::from_pointee(current),
            pending_writes: Arc::new(pending_writes),
            rebuilding: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            synced_additions: waits_for_disk.then(Arc::default),
            files,
        };
        Ok(Local {
            inner: Arc::new(inner),
        })
    }
}

/// The default number of keys that may be added to a static filter for `planned` keys.
const fn default_late_keys(planned: u64) -> u64 {
    if planned < 10 { 1 } else { planned / 10 }
}

impl Local {
    /// Returns a builder.
    #[must_use]
    pub fn builder() -> LocalBuilder {
        LocalBuilder::default()
    }

    /// Returns whether the database may have a row for the key with this `hash`.
    #[inline]
    #[must_use]
    pub fn answer(&self, hash: u64) -> Answer {
        let current = self.inner.current.load();
        // Without a filter, no key can be ruled out.
        let found = current.serving.as_ref().is_none_or(|epoch| epoch.contains(hash));
        Answer::from_found(found)
    }
}

impl Membership for Local {
    fn capability(&self) -> Capability {
        Capability::new(BACKEND).durable(self.inner.files.is_some())
    }

    #[inline]
    fn try_check(&self, hash: u64) -> Option<Answer> {
        Some(self.answer(hash))
    }

    async fn check(&self, hashes: &[u64]) -> Result<Vec<Answer>> {
        self.inner.check_open("check")?;
        let current = self.inner.current.load();
        let Some(epoch) = &current.serving else {
            return Ok(vec![Answer::Maybe; hashes.len()]);
        };

        let mut found = Vec::with_capacity(hashes.len());
        epoch.contains_many(hashes, &mut found);
        Ok(found.into_iter().map(Answer::from_found).collect())
    }

    /// Checks that the stored filter was built with the hasher that has this fingerprint.
    fn check_hasher(&self, hasher: u64) -> Result<()> {
        let Inner {
            hasher: configured,
            is_hasher_configured,
            files,
            ..
        } = &*self.inner;

        let is_same_hasher = match files {
            // Without a directory, the filter has only the keys of this process.
            None => true,
            Some(_) if *is_hasher_configured => *configured == hasher,
            Some(files) => files.claim_for_hasher(hasher)?,
        };

        if is_same_hasher {
            return Ok(());
        }

        let message = "the filter was built with another hasher or seed, and would report existing rows as absent: set \
                       LocalBuilder::hasher, so that a stored filter with a different hasher is discarded";
        Err(Error::new(ErrorKind::Config, BACKEND, "build", message))
    }

    async fn announce(&self, hashes: &[u64]) -> Result<Announced> {
        self.inner.check_open("announce")?;

        // Register the write first. A rebuild that starts now then either finds the keys there, or is seen by
        // `add` below.
        // If a later step fails, dropping `registered` leaves the write in doubt.
        let registered = self.inner.pending_writes.register(hashes)?;
        let additions = self.inner.add(hashes)?;
        self.inner.wait_for_disk(additions).await?;
        Ok(Announced::new(Box::new(registered)))
    }

    async fn state(&self) -> Result<State> {
        self.inner.check_open("state")?;
        let current = self.inner.current.load();

        let mut state = State::none();
        if let Some(epoch) = &current.serving {
            state.epoch = epoch.number;
            state.len = epoch.len();
            state.planned = epoch.planned();
            state.size_bytes = epoch.size_bytes();
            state.expected_rate = epoch.expected_rate();
        }

        state.rebuilding = current.next.is_some();
        state.unsettled = self.inner.pending_writes.len() as u64;
        Ok(state)
    }

    async fn rebuild(&self, plan: Plan, scan: &mut dyn Scan) -> Result<Rebuilt> {
        self.inner.check_open("rebuild")?;
        let rebuild = RunningRebuild::begin(&self.inner, plan)?;

        // Read the pending writes before the database. From now on, announcements also add their keys to the
        // next filter.
        let mut hashes = self.inner.pending_writes.keys();
        // For the result: the number of pending keys that are carried over.
        let carried = hashes.len() as u64;
        let mut scanned = 0;
        let mut has_more = true;

        // A static filter is built from all keys at once.
        let mut static_keys = self.inner.kind.is_static().then(Vec::new);

        // Each round takes one batch: first the pending keys, and then those of the scan.
        loop {
            match &mut static_keys {
                Some(static_keys) => static_keys.append(&mut hashes),
                None => {
                    for hash in hashes.drain(..) {
                        rebuild.next.insert(hash);
                    }
                }
            }

            if !has_more {
                break;
            }

            has_more = scan.next(&mut hashes).await?;
            scanned += hashes.len() as u64;
        }

        let epoch = rebuild.next.number;
        rebuild.finish(static_keys, plan).await?;
        Ok(Rebuilt::new(epoch, scanned, carried))
    }

    async fn close(&self) -> Result<()> {
        if self.inner.closed.swap(true, Ordering::SeqCst) {
            return Ok(());
        }
        // Without a filter, every answer is `Maybe`. The old one would deny rows that are written from now
        // on.
        self.inner.publish(CurrentFilters::default());
        self.inner.files.as_ref().map_or(Ok(()), FilterDirectory::close)
    }
}

impl Inner {
    fn check_open(&self, op: &'static str) -> Result<()> {
        if self.closed.load(Ordering::SeqCst) {
            return Err(closed_error(op));
        }
        Ok(())
    }

    /// Adds keys to the serving epoch, to the next one, and to their journals. Returns the number of
    /// *additions* (calls of this method) so far, for `wait_for_disk`. Without a directory, it returns 0.
    fn add(&self, hashes: &[u64]) -> Result<u64> {
        // Hold one lock for both: a key that is in the filter must also be in the journal.
        let mut journals = self.files.as_ref().map(|files| files.journals.lock());
        let current = self.current.load();

        // Check this after loading the filters. The filter may have been closed in the meantime, and then has
        // nothing to add to.
        self.check_open("announce")?;

        let mut serving_journal = None;
        let mut next_journal = None;
        if let Some(Journals {
            serving,
            next,
            additions,
        }) = journals.as_deref_mut()
        {
            *additions += 1;
            serving_journal = serving.as_mut();
            next_journal = next.as_mut();
        }

        if let Some(epoch) = &current.serving {
            self.add_to_epoch(hashes, epoch, serving_journal)?;
        }
        if let Some(epoch) = &current.next {
            self.add_to_epoch(hashes, epoch, next_journal)?;
        }

        Ok(journals.map_or(0, |journals| journals.additions))
    }

    #[inline]
    fn add_to_epoch(&self, hashes: &[u64], epoch: &Epoch, journal: Option<&mut Journal>) -> Result<()> {
        // Only keys that changed the filter need a record in the journal.
        let mut new_hashes = Vec::new();
        for &hash in hashes {
            if epoch.insert(hash) {
                new_hashes.push(hash);
            }
        }

        let Some(journal) = journal else { return Ok(()) };
        journal
            .append(&new_hashes)
            .map_err(|error| self.io_error("announce", error))
    }

    /// Waits until the given number of `additions` is on disk.
    async fn wait_for_disk(self: &Arc<Self>, additions: u64) -> Result<()> {
        let Some(synced_additions) = &self.synced_additions else {
            return Ok(());
        };
        let mut synced_additions = Arc::clone(synced_additions).lock_owned().await;
        if *synced_additions >= additions {
            // The previous holder of the lock has also waited for this addition.
            return Ok(());
        }

        let inner = Arc::clone(self);

        // The operating system reports a write error to only one sync. So the task holds the lock until its
        // end, even if this call is dropped. Otherwise another sync could succeed before the journals are
        // marked as broken.
        run_blocking("announce", move || {
            *synced_additions = inner.sync()?;
            Ok(())
        })
        .await?
    }

    /// Writes all additions to disk, and returns how many there are.
    fn sync(&self) -> Result<u64> {
        let Some(files) = &self.files else { return Ok(0) };
        let (additions, handles) = {
            let journals = files.journals.lock();
            let open_journals = [&journals.serving, &journals.next].into_iter().flatten();
            let handles = open_journals
                .map(Journal::sync_handle)
                .chain(self.pending_writes.sync_handle());
            (journals.additions, handles.collect::<io::Result<Vec<_>>>())
        };

        let handles = handles.map_err(|error| self.io_error("announce", error))?;
        if let Err(error) = handles.iter().try_for_each(fs::File::sync_data) {
            // The operating system has discarded the data that it could not write, so the journals may lack
            // keys. Those keys are in the filter already, so a repeated `announce` would not journal them
            // again.
            files.journals.lock().mark_broken();
            return Err(self.io_error("announce", error));
        }

        Ok(additions)
    }

    fn io_error(&self, op: &'static str, error: io::Error) -> Error {
        let directory = self
            .files
            .as_ref()
            .map_or(Path::new(""), FilterDirectory::directory);
        io_error(op, directory, error)
    }

    /// Replaces the filters that readers and writers use. After `close` there are none, and every answer is
    /// `Maybe`, because new keys no longer arrive.
    fn publish(&self, filters: CurrentFilters) {
        self.current.store(Arc::new(filters));
        // Check after the store, so that a concurrent `close` is never overwritten.
        if self.closed.load(Ordering::SeqCst) {
            self.current.store(Arc::default());
        }
    }
}

fn closed_error(op: &'static str) -> Error {
    Error::new(ErrorKind::Closed, BACKEND, op, "the filter was closed")
}

/// Runs `work` on a thread that may block. It continues if the caller is dropped.
async fn run_blocking<T: Send + 'static>(
    op: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    spawn_blocking(work).await.map_err(|error| {
        Error::new(ErrorKind::Closed, BACKEND, op, "the runtime has shut down").with_source(error)
    })
}

/// A running rebuild. If it is dropped, the old filter remains in use.
struct RunningRebuild {
    inner: Arc<Inner>,
    next: Arc<Epoch>,
    /// Whether `next` has become the serving epoch.
    is_finished: bool,
}

impl RunningRebuild {
    /// Creates the next epoch, and lets writers add their keys to it. Only one rebuild runs at a time: this
    /// sets `Inner::rebuilding`, and `Drop` clears it.
    fn begin(inner: &Arc<Inner>, plan: Plan) -> Result<Self> {
        if inner.rebuilding.swap(true, Ordering::AcqRel) {
            return Err(Error::new(
                ErrorKind::Conflict,
                BACKEND,
                "rebuild",
                "cannot start a rebuild: another rebuild is running",
            ));
        }

        let serving = inner.current.load().serving.clone();
        let mut last_epoch = serving.as_ref().map_or(0, |epoch| epoch.number);
        if let Some(files) = &inner.files {
            // The directory may have files of an epoch that could not be restored. Do not reuse its number.
            last_epoch = last_epoch.max(files.last_epoch());
        }

        let late_keys = inner.late_keys.unwrap_or(default_late_keys(plan.items()));
        // `Self` does not exist yet, so after an error no `Drop` would clear the flag.
        let next = Self::create_epoch(inner, last_epoch + 1, plan, late_keys)
            .inspect_err(|_| inner.rebuilding.store(false, Ordering::Release))?;

        let next = Arc::new(next);
        inner.publish(CurrentFilters {
            serving,
            next: Some(Arc::clone(&next)),
        });

        Ok(Self {
            inner: Arc::clone(inner),
            next,
            is_finished: false,
        })
    }

    /// Creates an empty filter, and its journal if there is a directory.
    fn create_epoch(inner: &Inner, number: u64, plan: Plan, late_keys: u64) -> Result<Epoch> {
        let epoch = Epoch::new(number, inner.kind, plan, late_keys)?;
        if let Some(files) = &inner.files {
            files.begin(number, late_keys)?;
        }

        Ok(epoch)
    }

    /// Puts the next filter into use. `static_keys` holds all keys for a static kind, and is `None`
    /// otherwise.
    async fn finish(self, static_keys: Option<Vec<u64>>, plan: Plan) -> Result<()> {
        // Use a task that runs to its end, because nothing may interrupt it between the commit and the swap.
        run_blocking("rebuild", move || self.commit_and_swap(static_keys, plan)).await?
    }

    /// Completes the next filter, stores it if there is a directory, and makes it the serving one.
    fn commit_and_swap(mut self, static_keys: Option<Vec<u64>>, plan: Plan) -> Result<()> {
        let inner = &self.inner;
        inner.check_open("rebuild")?;

        if let Some(hashes) = static_keys {
            self.next.build_static_part(inner.kind, plan, &hashes)?;
        }

        let new_filters = CurrentFilters {
            serving: Some(Arc::clone(&self.next)),
            next: None,
        };
        if let Some(files) = &inner.files {
            files.commit(self.next.number, &self.next.encode(inner.hasher))?;

            // Swap the journal and the filter under the lock that `add` takes, so that a writer never pairs
            // an epoch with the journal of another.
            let mut journals = files.journals.lock();
            journals.serving = journals.next.take();
            inner.publish(new_filters);
        } else {
            inner.publish(new_filters);
        }

        self.is_finished = true;
        if let Some(files) = &inner.files {
            files.remove_other_epochs(self.next.number);
        }
        Ok(())
    }
}

impl Drop for RunningRebuild {
    fn drop(&mut self) {
        if !self.is_finished {
            let serving = self.inner.current.load().serving.clone();
            self.inner.publish(CurrentFilters { serving, next: None });
            if let Some(files) = &self.inner.files {
                files.abandon(self.next.number);
            }
        }

        self.inner.rebuilding.store(false, Ordering::Release);
    }
}

backends::impl_debug!(Local {
    kind: inner.kind,
    files: inner.files
});
