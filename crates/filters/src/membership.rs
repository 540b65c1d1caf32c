//! The interface of a filter in front of a database whose rows change.

use std::{fmt, sync::Arc};

use backends::{BoxFuture, Result};

use crate::Scan;

// This declares the trait as written, and also a macro `Membership!` that repeats its methods: as object-safe
// signatures (`required`), as calls that box the futures (`boxed`), or as calls on the pointee (`forwarded`).
backends::contract! {
    /// A filter that you check before you query a cache or a database. It never reports an existing row as
    /// absent.
    ///
    /// ```
    /// use filters::{Answer, KeyHasher, Local, Membership, Xxh3};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> filters::Result<()> {
    /// let filter = Local::builder().build()?;
    /// let hash = Xxh3::default().hash(b"ann");
    ///
    /// let write = filter.announce(&[hash]).await?;
    /// // Write the row to the database here.
    /// write.settle();
    ///
    /// assert_eq!(filter.check(&[hash]).await?, [Answer::Maybe]);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Contract
    ///
    /// To write a row, first [announce](Self::announce) its key, then write the row, then
    /// [settle](Announced::settle) the announcement. Once `announce` has returned, `check` answers `Maybe`
    /// for the key until the filter is rebuilt. A rebuild keeps the keys of all writes that are not settled yet.
    /// The answer for an existing row is therefore always `Maybe`: before, during and after a rebuild, and after
    /// the process is killed. If the filter has not been built yet, has lost its data or has a corrupt file, it
    /// answers `Maybe`, never `Absent`.
    ///
    /// Deleted rows remain `Maybe` until the next rebuild.
    ///
    /// If you implement this trait, test it with `filters::conformance` (feature `conformance`).
    ///
    /// # Rebuilds
    ///
    /// To drop deleted keys or to enlarge a filter, you build a new one from a scan of the database, which
    /// has to run during `rebuild`. Meanwhile, readers use the old filter, and writers in every process add
    /// keys to both. The new filter also gets the keys of writes that were running or in doubt at the start,
    /// which the scan may miss.
    ///
    /// # Costs
    ///
    /// The key reaches the filter before the row reaches the database, so a crash in between costs only an
    /// unnecessary look-up.
    ///
    /// A check is a memory access with `Local`, and one round trip per batch with `HostedBloom`.
    /// You cannot keep a filter on Kafka, which has no look-ups, or on CQL, where checking the filter would
    /// itself cost a database read.
    ///
    /// The command `patterns cache-filter` prints the share of absent keys at which a filter pays off.
    pub trait Membership: fmt::Debug + Send + Sync + 'static {
        /// Returns what this backend supports and guarantees.
        fn capability(&self) -> Capability;

        /// Checks one hash without I/O. Returns `None` if the answer needs a round trip, in which case you
        /// should call [`check`](Self::check).
        fn try_check(&self, hash: u64) -> Option<Answer>;

        /// Returns, for each of `hashes` in order, whether the database may have a row with that key. Over a
        /// network, all hashes share one round trip.
        ///
        /// # Errors
        ///
        /// Fails if the server cannot be reached, or returns an error. To carry on regardless, treat every
        /// answer as `Maybe`.
        ///
        /// # Cancel safety
        ///
        /// This method is cancel safe.
        fn check(&self, hashes: &[u64]) -> impl Future<Output = Result<Vec<Answer>>> + Send;

        /// Adds the keys with these `hashes` to the filter. Call this before you write their rows.
        ///
        /// # Errors
        ///
        /// Returns [`Overloaded`](crate::ErrorKind::Overloaded) if too many keys have a pending database write (see
        /// the backend's `max_unsettled` setting), and [`Invalid`](crate::ErrorKind::Invalid) if `hashes` alone
        /// exceeds that limit. Also returns connection and disk errors. Do not write the rows after an error,
        /// because the filter might report them as absent.
        ///
        /// # Cancel safety
        ///
        /// If you drop the future, it may have added any of the keys. This is harmless, because a key without
        /// a row only costs an unnecessary look-up.
        fn announce(&self, hashes: &[u64]) -> impl Future<Output = Result<Announced>> + Send;

        /// Returns the current state of the filter.
        ///
        /// # Errors
        ///
        /// Fails if the server cannot be reached, or returns an error.
        ///
        /// # Cancel safety
        ///
        /// This method is cancel safe.
        fn state(&self) -> impl Future<Output = Result<State>> + Send;

        /// Rebuilds the filter from all keys of the database. The old filter remains in use until `scan` has
        /// returned its last key, and is then replaced by the new one. This removes the keys of deleted rows.
        ///
        /// `scan` must return every row that exists for the whole duration of the scan, so it must read the
        /// database during the rebuild, not before. It may return or omit rows that are written while it
        /// runs. [`scan`](crate::scan()) makes one from a query. Use a new scan for each call.
        ///
        /// After a crash, let the database finish the old process's writes before you rebuild, or the scan may miss
        /// them. A filter with a directory remembers those writes, so you need not wait unless you have changed the
        /// hasher.
        ///
        /// # Errors
        ///
        /// [`Conflict`](crate::ErrorKind::Conflict) if another rebuild is running,
        /// [`Overloaded`](crate::ErrorKind::Overloaded) if there are too many keys of pending writes to copy to the
        /// new filter, or an error from `scan` or the connection. The old filter remains in use.
        ///
        /// # Cancel safety
        ///
        /// If you drop the future, either the old filter stays in use or the new one has replaced it.
        fn rebuild(&self, plan: crate::Plan, scan: &mut dyn Scan)
        -> impl Future<Output = Result<Rebuilt>> + Send;

        /// Closes the filter. Later calls fail with [`Closed`](crate::ErrorKind::Closed).
        ///
        /// # Errors
        ///
        /// Returns any connection or disk error.
        ///
        /// # Cancel safety
        ///
        /// This method is cancel safe.
        fn close(&self) -> impl Future<Output = Result<()>> + Send;

        /// Verifies that the filter was built with the hasher that you will query it with. Pass that hasher's
        /// [`fingerprint`](crate::fingerprint).
        ///
        /// # Errors
        ///
        /// [`Config`](crate::ErrorKind::Config) if the filter was built with a different hasher, because it
        /// would report existing keys as absent.
        fn check_hasher(&self, hasher: u64) -> Result<()>;
    }
}

/// An object-safe version of [`Membership`].
pub trait DynMembership: fmt::Debug + Send + Sync + 'static {
    Membership!(required);
}

impl<M: Membership> DynMembership for M {
    Membership!(boxed);
}

/// Lets several parts of a service share a filter.
impl<M: DynMembership + ?Sized> Membership for Arc<M> {
    Membership!(forwarded);
}

/// Describes what a backend supports and guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Capability {
    /// The name of the backend: `memory`, `redis` or `redis-cluster`.
    pub backend: &'static str,
    /// Whether all processes use the same filter and see each other's keys. If not, only one process may
    /// write rows.
    pub shared: bool,
    /// Whether the filter survives a restart.
    pub durable: bool,
}

impl Capability {
    /// Creates the description of a backend that is neither shared nor durable.
    #[must_use]
    pub const fn new(backend: &'static str) -> Self {
        Self {
            backend,
            shared: false,
            durable: false,
        }
    }

    /// Sets whether all processes use the same filter.
    #[must_use]
    pub const fn shared(self, shared: bool) -> Self {
        Self { shared, ..self }
    }

    /// Sets whether the filter survives a restart.
    #[must_use]
    pub const fn durable(self, durable: bool) -> Self {
        Self { durable, ..self }
    }
}

/// The result of checking a key against a filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Answer {
    /// The database has no row with this key.
    Absent,
    /// The database may have a row with this key.
    Maybe,
}

impl Answer {
    /// Returns [`Maybe`](Self::Maybe) if `found`, otherwise [`Absent`](Self::Absent).
    #[must_use]
    pub const fn from_found(found: bool) -> Self {
        if found { Self::Maybe } else { Self::Absent }
    }
}

/// A snapshot of a filter's version, size and accuracy.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct State {
    /// The version of the filter in use, which increases with each rebuild. It is 0 if there is no filter, in
    /// which case every answer is `Maybe`.
    pub epoch: u64,
    /// Whether a rebuild is running.
    pub rebuilding: bool,
    /// The number of keys. Duplicates are not counted, and neither are keys that were false positives when
    /// you added them.
    pub len: u64,
    /// The number of keys that the filter was sized for. With more keys its false-positive rate rises, and you
    /// should rebuild it with a larger plan.
    pub planned: u64,
    /// The size of the table in bytes.
    pub size_bytes: u64,
    /// The theoretical false-positive rate for the current keys, or 1 if the filter has not been built. A part of a
    /// filter that has lost its data counts with a rate of 1.
    pub expected_rate: f64,
    /// The number of keys with a pending database write: keys that were [announced](Membership::announce) but not
    /// yet [settled](Announced::settle). This includes writes whose outcome is unknown.
    pub unsettled: u64,
}

impl State {
    /// Returns the state of a filter that has not been built yet.
    #[must_use]
    pub const fn none() -> Self {
        Self {
            epoch: 0,
            rebuilding: false,
            len: 0,
            planned: 0,
            size_bytes: 0,
            expected_rate: 1.0,
            unsettled: 0,
        }
    }

    /// Returns whether the filter has more keys than planned.
    #[must_use]
    pub const fn is_overloaded(&self) -> bool {
        self.len > self.planned
    }
}

/// The result of a rebuild.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rebuilt {
    /// The version of the new filter. See [`State::epoch`].
    pub epoch: u64,
    /// The number of keys that the scan returned.
    pub scanned: u64,
    /// The number of keys that were copied to the new filter because their database writes were still pending (not
    /// yet [settled](Announced::settle)) when the rebuild started.
    pub carried: u64,
}

impl Rebuilt {
    /// Creates the result of a rebuild from its fields.
    #[must_use]
    pub const fn new(epoch: u64, scanned: u64, carried: u64) -> Self {
        Self {
            epoch,
            scanned,
            carried,
        }
    }
}

/// A guard for a pending database write, returned by [`Membership::announce`]. Call [`settle`](Self::settle) once
/// the database has responded.
///
/// If you drop it without calling [`settle`](Self::settle), the write is *in doubt*: the database may still
/// apply it, for example after a timeout. Rebuilds then keep its keys for the backend's `in_doubt` period.
///
/// ```
/// use filters::{KeyHasher, Local, Membership, Xxh3};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> filters::Result<()> {
/// let filter = Local::builder().build()?;
/// let write = filter.announce(&[Xxh3::default().hash(b"ann")]).await?;
/// // Write the row to the database here.
/// write.settle();
/// # Ok(())
/// # }
/// ```
#[must_use = "a write that is not settled is carried over by rebuilds"]
pub struct Announced(Option<Box<dyn PendingWrite>>);

/// A hook that notifies a filter backend when a database write has finished. The write's [`Announced`] guard holds
/// the hook, and calls it from [`settle`](Announced::settle). If the hook is dropped without a call to `settled`,
/// the outcome of the write is unknown.
pub trait PendingWrite: Send {
    /// Called when the database has reported the outcome of the write.
    fn settled(self: Box<Self>);
}

impl Announced {
    /// Creates a guard that calls [`PendingWrite::settled`] on `write` when you call [`settle`](Self::settle).
    pub fn new(write: Box<dyn PendingWrite>) -> Self {
        Self(Some(write))
    }

    /// Creates a guard that does nothing when it is settled or dropped. Use it in a backend that does not track the
    /// outcome of writes.
    pub const fn fire_and_forget() -> Self {
        Self(None)
    }

    /// Tells the filter that the database has responded, so the row either exists now or will never be
    /// created by this write.
    pub fn settle(self) {
        if let Some(write) = self.0 {
            write.settled();
        }
    }
}

backends::impl_debug!(Announced {});
