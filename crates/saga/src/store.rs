//! The contract of a backend ([`SagaLog`]), and the types of its calls.
//!
//! A log stores a list of opaque records for each saga, and a [`Head`] with its phase and owner. The
//! *epoch* is a fencing token: it grows with each new owner, and appends of earlier epochs are rejected.

use std::{fmt, pin::Pin, sync::Arc, time::Duration};

use backends::{__private::excerpt, Error, ErrorKind, Result, Retry};

use crate::SagaId;

/// A boxed future, as returned by the methods of object-safe traits.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

backends::contract! {
    /// The storage for sagas, which every backend implements. It keeps each saga's records in order, and
    /// decides which engine may append to them.
    ///
    /// # Contract
    ///
    /// - A saga has one owner at a time, identified by its epoch. Each [`claim`](Self::claim) starts the next
    ///   epoch. From then on, the log rejects every append of an earlier epoch, however late it arrives.
    /// - Retrying a call whose response was lost changes nothing, and returns the same response. The exception
    ///   is an append that finishes the saga without adding a record. A retry of that append fails, and the
    ///   engine then loads the saga to check its state.
    /// - A call about a single saga should take one round trip.
    /// - All numbers are integers below 2^53. Times are microseconds since the Unix epoch. The log does not
    ///   read a clock.
    /// - A durable log removes a saga only in [`forget`](Self::forget), and never by a time to live.
    /// - Logs with different names on the same backend are independent.
    ///
    /// Test your implementation with the cases in `saga::conformance` (feature `conformance`).
    pub trait SagaLog: fmt::Debug + Send + Sync + 'static {
        /// Describes what this backend supports.
        fn capability(&self) -> Capability;

        /// Starts a saga in epoch 1 with its first record. Returns `false` if a saga with this id already
        /// exists and has a different first record.
        ///
        /// # Errors
        ///
        /// Returns [`Closed`](crate::ErrorKind::Closed) after [`close`](Self::close), or an error from the
        /// connection.
        ///
        /// # Cancel safety
        ///
        /// If the future is dropped, the saga may or may not have started.
        fn begin(
            &self,
            saga: &SagaId,
            lease: &Lease,
            record: &[u8],
            at: u64,
        ) -> impl Future<Output = Result<bool>> + Send;

        /// Appends a record, or changes only the phase and the lease. Returns `true` if someone has asked to
        /// [cancel](Self::cancel) the saga.
        ///
        /// After a request to cancel the saga, its owner may have to undo the steps. An append with a record
        /// must therefore leave such a saga running, even if the append asks to finish it. The owner finishes
        /// the saga with a separate append that has no record.
        ///
        /// # Errors
        ///
        /// Returns [`Conflict`](crate::ErrorKind::Conflict), which must not be retried, if the epoch is no
        /// longer current. Otherwise, returns the same errors as [`begin`](Self::begin).
        ///
        /// # Cancel safety
        ///
        /// If the future is dropped, the record may or may not have been appended.
        fn append(&self, saga: &SagaId, append: Append<'_>) -> impl Future<Output = Result<bool>> + Send;

        /// Transfers the saga to the owner of `lease`, starts the next epoch, and returns all records. Returns
        /// `None` and changes nothing if the saga has finished, or if its epoch or lease expiry differs from
        /// `head`.
        ///
        /// # Errors
        ///
        /// Returns the same errors as [`begin`](Self::begin).
        ///
        /// # Cancel safety
        ///
        /// If the future is dropped, the saga may or may not have been claimed.
        fn claim(&self, head: &Head, lease: &Lease) -> impl Future<Output = Result<Option<Stored>>> + Send;

        /// Returns a saga with all its records, or `None` if there is no saga with this id. Cancel safe.
        ///
        /// # Errors
        ///
        /// Returns the same errors as [`begin`](Self::begin).
        fn load(&self, saga: &SagaId) -> impl Future<Output = Result<Option<Stored>>> + Send;

        /// Returns up to `limit` sagas that match `filter` and whose ids are greater than `after`, sorted by
        /// id. To get the next page, pass the last id as `after`. A saga that exists throughout the listing
        /// appears exactly once. Cancel safe.
        ///
        /// # Errors
        ///
        /// Returns the same errors as [`begin`](Self::begin).
        fn list(
            &self,
            filter: ListFilter,
            after: Option<&SagaId>,
            limit: usize,
        ) -> impl Future<Output = Result<Vec<Head>>> + Send;

        /// Asks the saga's current or next owner to cancel it. Returns `false` if the saga is not running.
        ///
        /// # Errors
        ///
        /// Returns the same errors as [`begin`](Self::begin).
        ///
        /// # Cancel safety
        ///
        /// If the future is dropped, the request may or may not have been stored.
        fn cancel(&self, saga: &SagaId) -> impl Future<Output = Result<bool>> + Send;

        /// Removes up to `limit` sagas that finished before `before`, and returns how many it removed.
        ///
        /// # Errors
        ///
        /// Returns the same errors as [`begin`](Self::begin).
        ///
        /// # Cancel safety
        ///
        /// If the future is dropped, only some of the sagas may be removed. No saga is removed partially.
        fn forget(&self, before: u64, limit: usize) -> impl Future<Output = Result<usize>> + Send;

        /// Checks that the backend responds. Cancel safe.
        ///
        /// # Errors
        ///
        /// Fails if the backend cannot currently serve requests.
        fn health(&self) -> impl Future<Output = Result<()>> + Send;

        /// Closes the log: later calls return [`Closed`](crate::ErrorKind::Closed). Closing it again is not
        /// an error. Cancel safe.
        ///
        /// # Errors
        ///
        /// Fails if operations in progress could not be finished.
        fn close(&self) -> impl Future<Output = Result<()>> + Send;
    }
}

/// An object-safe version of [`SagaLog`], for choosing the backend at run time. Every `SagaLog` implements it,
/// and `Arc<dyn DynSagaLog>` implements `SagaLog`.
pub trait DynSagaLog: fmt::Debug + Send + Sync + 'static {
    // `contract!` also defines the macro `SagaLog!`, which repeats the methods of the trait in the given
    // form.
    SagaLog!(declared);
}

impl<L: SagaLog> DynSagaLog for L {
    SagaLog!(boxed);
}

impl SagaLog for Arc<dyn DynSagaLog> {
    SagaLog!(forwarded);
}

/// Gives an engine the exclusive right to run a saga until a certain time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The name of the engine that holds the lease.
    pub owner: Arc<str>,
    /// When the lease expires, in microseconds since the Unix epoch.
    pub until: u64,
}

/// The arguments of [`SagaLog::append`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Append<'a> {
    /// The writer's epoch, which acts as a fencing token. It is 1 for the engine that started the saga. An
    /// engine that takes the saga over gets its epoch from [`SagaLog::claim`].
    pub epoch: u64,
    /// The index of the new record, which is the number of records that the saga already has.
    pub index: u64,
    /// The record to append, or `None` to change only the phase and the lease.
    pub record: Option<&'a [u8]>,
    /// The saga's phase after this append.
    pub phase: Phase,
    /// The lease's new expiry time, or `None` to leave it unchanged.
    pub until: Option<u64>,
    /// The current time, in microseconds since the Unix epoch.
    pub at: u64,
}

impl Append<'_> {
    /// The phase of the saga after this append. After a cancel request, a record cannot end the saga: its
    /// owner may have to undo it.
    #[inline]
    pub(crate) fn resulting_phase(&self, is_cancelled: bool) -> Phase {
        let ends_with_record = self.record.is_some() && self.phase == Phase::Ended;
        if is_cancelled && ends_with_record {
            Phase::Running
        } else {
            self.phase
        }
    }
}

/// Whether a saga is running, [parked](crate::SagaOutcome::Parked) or finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    /// The saga is in progress. Another engine may claim it once its lease has expired.
    Running,
    /// The saga cannot continue until an operator resolves it.
    Parked,
    /// The saga has finished: it was either completed or undone.
    Ended,
}

/// A summary of a saga in the log, such as its id, phase and lease. It does not include the saga's records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    /// The id of the saga.
    pub saga: SagaId,
    /// Whether the saga is running, [parked](crate::SagaOutcome::Parked) or finished.
    pub phase: Phase,
    /// The saga's epoch: a fencing token that increases each time an engine claims the saga.
    pub epoch: u64,
    /// The number of records that the saga has in the log.
    pub length: u64,
    /// Which engine owns the saga, and when its lease expires.
    pub lease: Lease,
    /// Whether someone has asked to cancel the saga.
    pub is_cancelled: bool,
    /// The time of the last append, in microseconds since the Unix epoch.
    pub changed: u64,
}

/// A saga with all its records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The saga's current state, including its phase and lease.
    pub head: Head,
    /// The saga's records, oldest first.
    pub records: Vec<Vec<u8>>,
}

/// Which sagas to list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListFilter {
    /// Running sagas whose lease expires at or before this time, in microseconds since the Unix epoch.
    Due(u64),
    /// Parked sagas, which are waiting for an operator.
    Parked,
    /// All sagas.
    All,
}

impl ListFilter {
    /// Whether the saga of this head is listed.
    #[inline]
    pub(crate) fn matches(self, head: &Head) -> bool {
        match self {
            Self::Due(at) => head.phase == Phase::Running && head.lease.until <= at,
            Self::Parked => head.phase == Phase::Parked,
            Self::All => true,
        }
    }
}

backends::capability! {
    /// Describes what a backend supports.
    pub struct Capability {
        /// The backend's name, as it appears in errors and metrics.
        pub backend: &'static str,
        /// Whether acknowledged records survive when the process exits.
        pub durable: bool = false,
        /// Whether other processes see the same sagas.
        pub shared: bool = false,
        /// How long finished sagas are kept if the user does not say.
        pub default_retention: DefaultRetention = DefaultRetention::Forever,
    }
}

/// What an engine without a [`retention`](crate::EngineBuilder::retention) does with the finished sagas of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DefaultRetention {
    /// It keeps them. This suits a log whose finished sagas take only disk space.
    Forever,
    /// It removes them after this time. Only a log that is not [durable](Capability::durable) may choose this.
    Limited(Duration),
    /// It fails to build. This suits a durable log that holds all its sagas in memory, where keeping them leaks, and
    /// removing them lets their ids run again.
    MustBeChosen,
}

#[cfg(any(
    feature = "disk",
    feature = "redis",
    feature = "kafka",
    feature = "scylla",
    feature = "postgres"
))]
impl Phase {
    /// The number that all logs store for this phase. It must not change.
    pub(crate) const fn number(self) -> u8 {
        match self {
            Self::Running => 0,
            Self::Parked => 1,
            Self::Ended => 2,
        }
    }

    /// The phase with this number, if there is one.
    pub(crate) fn from_number(number: impl TryInto<u8>) -> Option<Self> {
        match number.try_into().ok()? {
            0 => Some(Self::Running),
            1 => Some(Self::Parked),
            2 => Some(Self::Ended),
            _ => None,
        }
    }
}

/// Converts a number for a signed SQL column. It fits: the numbers of a log are below 2^53.
#[cfg(any(feature = "disk", feature = "postgres"))]
pub(crate) fn sql_int(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// The error of all calls after [`close`](SagaLog::close).
#[cold]
pub(crate) fn closed_error(backend: &'static str, op: &'static str) -> Error {
    Error::new(ErrorKind::Closed, backend, op, "the log was closed")
}

/// The error for an append by an engine that no longer owns the saga.
#[cold]
pub(crate) fn taken_over_error(backend: &'static str, saga: &SagaId) -> Error {
    let message = format!(
        "saga {} has been taken over by another owner, or interrupted by an operator",
        excerpt(saga)
    );
    Error::new(ErrorKind::Conflict, backend, "append", message).with_retry(Retry::Never)
}
