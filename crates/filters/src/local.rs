//! A membership filter in the memory of one process, which writes all rows.

mod epoch;
mod files;
mod journal;
mod ledger;
mod pending_writes;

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
    files::{FilterFolder, Journals, failed},
    journal::Journal,
    ledger::Ledger,
    pending_writes::PendingWrites,
};
use crate::{Announced, Answer, Capability, Kind, Membership, Plan, Rebuilt, Scan, State, Xxh3, fingerprint};

const BACKEND: &str = "memory";

/// A membership filter in memory, for a database that only this process writes to.
///
/// Clones share the filter. All answers are `Maybe` until the first [`rebuild`](Membership::rebuild). Readers
/// never wait: they use the current filter while a rebuild creates the next one, which then replaces it.
///
/// With a [`folder`](LocalBuilder::folder), the filter survives the process. It is stored when it comes into
/// use, and keys that are announced later are written to a journal before `announce` returns, so a killed
/// process loses none of them. A stored filter that is damaged or may lack keys is not used: all answers are
/// `Maybe` until the next rebuild.
#[derive(Clone)]
pub struct Local(Arc<Inner>);

struct Inner {
    kind: Kind,
    late: Option<u64>,
    hasher: u64,
    is_hasher_named: bool,
    view: ArcSwap<CurrentFilters>,
    registry: Arc<PendingWrites>,
    rebuilding: AtomicBool,
    closed: AtomicBool,
    files: Option<FilterFolder>,
    /// How much of the additions is on disk, counted as in [`files::Journals::added`].
    synced: Option<Arc<tokio::sync::Mutex<u64>>>,
}

/// Builds a [`Local`] filter.
#[derive(Debug)]
pub struct LocalBuilder {
    kind: Kind,
    late: Option<u64>,
    /// The fingerprint of the hasher, if the user has set one.
    hasher: Option<u64>,
    doubt: Duration,
    unsettled: usize,
    folder: Option<PathBuf>,
    synced: bool,
    clock: Option<Box<dyn Clock>>,
}

impl Default for LocalBuilder {
    fn default() -> Self {
        Self {
            kind: Kind::Bloom,
            late: None,
            hasher: None,
            doubt: Duration::from_secs(600),
            unsettled: 1 << 20,
            folder: None,
            synced: false,
            clock: None,
        }
    }
}

impl LocalBuilder {
    /// Sets the kind of the filters; [`Kind::Bloom`] by default.
    #[must_use]
    pub fn kind(self, kind: Kind) -> Self {
        Self { kind, ..self }
    }

    /// Sets how many keys may be added to a static filter between two rebuilds. The default is a tenth of the
    /// planned keys. These keys are kept in an additional Bloom filter. A filter that was restored from a
    /// folder keeps the limit it was built with.
    #[must_use]
    pub fn late_keys(self, keys: u64) -> Self {
        Self {
            late: Some(keys),
            ..self
        }
    }

    /// Sets the [`fingerprint`](crate::fingerprint) of the hasher that creates the hashes. A stored filter
    /// with another fingerprint is not used. The default is that of [`Xxh3`] without a seed.
    #[must_use]
    pub fn hasher(self, fingerprint: u64) -> Self {
        Self {
            hasher: Some(fingerprint),
            ..self
        }
    }

    /// Sets how long a write without a known outcome may still take effect; 10 minutes by default. Choose the
    /// longest time that the database may need to complete a write that it has not confirmed.
    #[must_use]
    pub fn in_doubt(self, time: Duration) -> Self {
        Self { doubt: time, ..self }
    }

    /// Sets the maximum number of keys in unsettled writes; 2^20 by default. Further writes are refused. Each
    /// key takes 8 bytes, and 16 more with a folder.
    #[must_use]
    pub fn unsettled(self, most: usize) -> Self {
        Self {
            unsettled: most,
            ..self
        }
    }

    /// Stores the filter in `folder`, which no other process may use. After a restart of the machine, the
    /// stored filter is used only if it was [closed](Membership::close) before, or is
    /// [`synced`](Self::synced).
    #[must_use]
    pub fn folder(self, folder: impl Into<PathBuf>) -> Self {
        Self {
            folder: Some(folder.into()),
            ..self
        }
    }

    /// Makes `announce` wait until the keys are on disk, so that the filter can also be used after a power
    /// failure. Concurrent announcements share one wait.
    #[must_use]
    pub fn synced(self) -> Self {
        Self { synced: true, ..self }
    }

    /// Sets the clock.
    #[must_use]
    pub fn clock(self, clock: impl Clock) -> Self {
        Self {
            clock: Some(Box::new(clock)),
            ..self
        }
    }

    /// Builds the filter, and restores it from the folder if there is one. This reads files, and blocks the
    /// thread meanwhile.
    ///
    /// # Errors
    ///
    /// `Config` for a limit of zero late keys, `Conflict` if another process uses the folder, and
    /// `Unavailable` for errors of the file system. A stored filter that cannot be used is not an error.
    pub fn build(self) -> Result<Local> {
        if self.late == Some(0) {
            return Err(Error::new(
                ErrorKind::Config,
                BACKEND,
                "build",
                "the capacity for late keys must be at least 1",
            ));
        }

        let clock = self.clock.unwrap_or_else(|| Box::new(PreciseClock::new()));
        let hasher = self.hasher.unwrap_or_else(|| fingerprint(&Xxh3::default()));
        let registry = PendingWrites::new(clock, self.doubt, self.unsettled);

        let mut view = CurrentFilters::default();
        let files = match self.folder {
            None => None,
            Some(folder) => {
                let (files, found) = FilterFolder::open(&folder, hasher, self.synced)?;
                registry.inherit(Ledger::open(&folder, hasher)?);

                if let Some(found) = found {
                    let epoch = Epoch::restore(found.epoch, found.filter, found.late, &found.later)?;
                    view.serving = Some(Arc::new(epoch));
                }
                Some(files)
            }
        };

        Ok(Local(Arc::new(Inner {
            kind: self.kind,
            late: self.late,
            hasher,
            is_hasher_named: self.hasher.is_some(),
            view: ArcSwap::from_pointee(view),
            registry: Arc::new(registry),
            rebuilding: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            synced: (self.synced && files.is_some()).then(Default::default),
            files,
        })))
    }
}

/// The default number of keys that may be added to a static filter for `planned` keys.
const fn late(planned: u64) -> u64 {
    if planned < 10 { 1 } else { planned / 10 }
}

impl Local {
    /// Returns a builder.
    #[must_use]
    pub fn builder() -> LocalBuilder {
        LocalBuilder::default()
    }

    /// Returns whether the database may have a row with the key of this `hash`.
    #[inline]
    #[must_use]
    pub fn answer(&self, hash: u64) -> Answer {
        Answer::may_be(
            self.0
                .view
                .load()
                .serving
                .as_ref()
                .is_none_or(|epoch| epoch.contains(hash)),
        )
    }
}

impl Inner {
    fn open(&self, op: &'static str) -> Result<()> {
        if self.closed.load(Ordering::SeqCst) {
            return Err(closed(op));
        }
        Ok(())
    }

    /// Adds keys to the current filter, to the one being built, and to their journals. Returns the total
    /// number of additions so far.
    fn add(&self, hashes: &[u64]) -> Result<u64> {
        // Hold one lock for both: a key that is in the filter must also be in the journal.
        let mut journals = self.files.as_ref().map(|files| files.journals.lock());
        let view = self.view.load();

        // Check this after loading the view. The filter may have been closed in the meantime, and then has
        // nothing to add to.
        self.open("announce")?;

        let (serving, next) = match journals.as_deref_mut() {
            Some(Journals { serving, next, added }) => {
                *added += 1;
                (serving.as_mut(), next.as_mut())
            }
            None => (None, None),
        };

        for (epoch, journal) in [(&view.serving, serving), (&view.next, next)] {
            let Some(epoch) = epoch else { continue };
            let new: Vec<u64> = hashes
                .iter()
                .copied()
                .filter(|hash| epoch.insert(*hash))
                .collect();

            if let Some(journal) = journal {
                journal
                    .append(&new)
                    .map_err(|error| self.failed("announce", error))?;
            }
        }

        Ok(journals.map_or(0, |journals| journals.added))
    }

    /// Waits until the first `added` additions are on disk.
    async fn wait_for_disk(self: &Arc<Self>, added: u64) -> Result<()> {
        let Some(synced) = &self.synced else { return Ok(()) };
        let mut synced = Arc::clone(synced).lock_owned().await;
        if *synced >= added {
            // The previous holder of the lock has also waited for this addition.
            return Ok(());
        }

        let inner = Arc::clone(self);
        // Use a task that runs to its end and holds the lock until then, because the system reports a write
        // error only once.
        blocking("announce", move || inner.sync().map(|added| *synced = added)).await?
    }

    /// Writes all additions to disk, and returns how many there are.
    fn sync(&self) -> Result<u64> {
        let Some(files) = &self.files else { return Ok(0) };
        let (added, handles) = {
            let journals = files.journals.lock();
            let open = [&journals.serving, &journals.next].into_iter().flatten();
            let handles = open.map(Journal::handle).chain(self.registry.handle());
            (journals.added, handles.collect::<io::Result<Vec<_>>>())
        };

        let handles = handles.map_err(|error| self.failed("announce", error))?;
        handles
            .iter()
            .try_for_each(fs::File::sync_data)
            .map_err(|error| {
                // The system has dropped the data that it could not write, and no caller would add it again.
                files.journals.lock().give_up();
                self.failed("announce", error)
            })?;

        Ok(added)
    }

    fn failed(&self, op: &'static str, error: io::Error) -> Error {
        failed(
            op,
            self.files.as_ref().map_or(Path::new(""), FilterFolder::folder),
            error,
        )
    }

    /// After `close`, no new keys arrive, so the view must be empty and every answer `Maybe`.
    fn show(&self, serving: Option<Arc<Epoch>>, next: Option<Arc<Epoch>>) {
        self.view.store(Arc::new(CurrentFilters { serving, next }));
        if self.closed.load(Ordering::SeqCst) {
            self.view.store(Arc::default());
        }
    }
}

fn closed(op: &'static str) -> Error {
    Error::new(ErrorKind::Closed, BACKEND, op, "the filter was closed")
}

async fn blocking<T: Send + 'static>(
    op: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    spawn_blocking(work).await.map_err(|error| {
        Error::new(ErrorKind::Closed, BACKEND, op, "the runtime has ended").with_source(error)
    })
}

impl Membership for Local {
    fn capability(&self) -> Capability {
        Capability::new(BACKEND).durable(self.0.files.is_some())
    }

    #[inline]
    fn look(&self, hash: u64) -> Option<Answer> {
        Some(self.answer(hash))
    }

    async fn check(&self, hashes: &[u64]) -> Result<Vec<Answer>> {
        self.0.open("check")?;
        let view = self.0.view.load();
        let Some(epoch) = &view.serving else {
            return Ok(vec![Answer::Maybe; hashes.len()]);
        };

        let mut found = Vec::with_capacity(hashes.len());
        epoch.contains_many(hashes, &mut found);
        Ok(found.into_iter().map(Answer::may_be).collect())
    }

    fn asked_with(&self, hasher: u64) -> Result<()> {
        let Inner {
            hasher: own,
            is_hasher_named,
            files,
            ..
        } = &*self.0;

        let fits = match files {
            // Without a folder, the filter has only the keys of this process.
            None => true,
            Some(_) if *is_hasher_named => *own == hasher,
            Some(files) => files.is_of(hasher)?,
        };

        if fits {
            return Ok(());
        }

        let message = "the filter was built with another hasher or seed, and would deny rows that exist: name the hasher by \
                       LocalBuilder::hasher, which drops filters of other hashers";
        Err(Error::new(ErrorKind::Config, BACKEND, "build", message))
    }

    async fn announce(&self, hashes: &[u64]) -> Result<Announced> {
        self.0.open("announce")?;
        // Enter the registry first. A rebuild that starts now then either finds the keys there, or is seen by
        // `add` below.
        let entered = self.0.registry.enter(hashes)?;
        let added = self.0.add(hashes)?;
        self.0.wait_for_disk(added).await?;
        Ok(Announced::new(Box::new(entered)))
    }

    async fn state(&self) -> Result<State> {
        self.0.open("state")?;
        let view = self.0.view.load();

        let mut state = State::none();
        if let Some(epoch) = &view.serving {
            state.epoch = epoch.number;
            state.len = epoch.len();
            state.planned = epoch.planned();
            state.size_bytes = epoch.size_bytes();
            state.expected_rate = epoch.expected_rate();
        }

        state.rebuilding = view.next.is_some();
        state.unsettled = self.0.registry.len() as u64;
        Ok(state)
    }

    async fn rebuild(&self, plan: Plan, scan: &mut dyn Scan) -> Result<Rebuilt> {
        self.0.open("rebuild")?;
        let build = RunningRebuild::begin(&self.0, plan)?;

        // Read the registry before the database. From now on, announcements also add their keys to the next
        // filter.
        let mut hashes = self.0.registry.keys();
        let carried = hashes.len() as u64;
        let mut scanned = 0;
        let mut more = true;

        // A static filter is built from all keys at once.
        let mut kept = self.0.kind.is_static().then(Vec::new);
        loop {
            match &mut kept {
                Some(kept) => kept.append(&mut hashes),
                None => {
                    for hash in hashes.drain(..) {
                        build.next.insert(hash);
                    }
                }
            }

            if !more {
                break;
            }

            more = scan.next(&mut hashes).await?;
            scanned += hashes.len() as u64;
        }

        let epoch = build.next.number;
        build.finish(kept, plan).await?;
        Ok(Rebuilt::new(epoch, scanned, carried))
    }

    async fn close(&self) -> Result<()> {
        if self.0.closed.swap(true, Ordering::SeqCst) {
            return Ok(());
        }
        self.0.show(None, None);
        self.0.files.as_ref().map_or(Ok(()), FilterFolder::close)
    }
}

/// A running rebuild. If it is dropped, the old filter remains in use.
struct RunningRebuild {
    inner: Arc<Inner>,
    next: Arc<Epoch>,
    done: bool,
}

impl RunningRebuild {
    fn begin(inner: &Arc<Inner>, plan: Plan) -> Result<Self> {
        if inner.rebuilding.swap(true, Ordering::AcqRel) {
            return Err(Error::new(
                ErrorKind::Conflict,
                BACKEND,
                "rebuild",
                "another rebuild runs",
            ));
        }

        let serving = inner.view.load().serving.clone();
        let last = serving.as_ref().map_or(0, |epoch| epoch.number);
        let last = inner
            .files
            .as_ref()
            .map_or(last, |files| files.last_epoch().max(last));

        let late = inner.late.unwrap_or(late(plan.items()));
        let next = Epoch::new(last + 1, inner.kind, plan, late)
            .and_then(|next| {
                inner
                    .files
                    .as_ref()
                    .map_or(Ok(()), |files| files.begin(next.number, late))
                    .map(|()| next)
            })
            .inspect_err(|_| inner.rebuilding.store(false, Ordering::Release))?;

        let next = Arc::new(next);
        inner.show(serving, Some(Arc::clone(&next)));

        Ok(Self {
            inner: Arc::clone(inner),
            next,
            done: false,
        })
    }

    /// Puts the next filter into use.
    async fn finish(self, kept: Option<Vec<u64>>, plan: Plan) -> Result<()> {
        // Use a task that runs to its end, because nothing may interrupt it between the commit and the swap.
        blocking("rebuild", move || {
            let mut build = self;
            build.inner.open("rebuild")?;
            let Inner { kind, hasher, .. } = *build.inner;

            if let Some(hashes) = kept {
                build.next.build(kind, plan, &hashes)?;
            }

            let inner = Arc::clone(&build.inner);
            let number = build.next.number;
            let next = Some(Arc::clone(&build.next));

            if let Some(files) = &inner.files {
                files.commit(number, &build.next.encode(hasher))?;
                // Writers must see both changes together.
                let mut journals = files.journals.lock();
                journals.serving = journals.next.take();
                inner.show(next, None);
            } else {
                inner.show(next, None);
            }

            build.done = true;
            if let Some(files) = &inner.files {
                files.sweep(number);
            }
            Ok(())
        })
        .await?
    }
}

impl Drop for RunningRebuild {
    fn drop(&mut self) {
        if !self.done {
            let serving = self.inner.view.load().serving.clone();
            self.inner.show(serving, None);
            if let Some(files) = &self.inner.files {
                files.abandon(self.next.number);
            }
        }

        self.inner.rebuilding.store(false, Ordering::Release);
    }
}

backends::impl_debug!(Local {
    kind: 0.kind,
    files: 0.files
});
