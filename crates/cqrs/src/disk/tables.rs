//! Read models in SQL tables, in the same database as the events. Feature `rusqlite-0_39`.
//!
//! The *progress* is the last event that was seen, and the *parked* streams: those whose event failed, and
//! whose later events wait. It is stored in a *register*, a named value with a revision, in the same
//! transaction as the changes to the tables.
//!
//! A `Follower` reads the events, and offers them in batches. The *pass* of a batch says why: its events are
//! new, or they are read again for streams that were parked.

use std::{
    error, fmt,
    ops::Deref,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use backends::{
    __private::disk::rusqlite::{self, Connection, ErrorCode},
    Error, ErrorKind, Result,
};
use parking_lot::Mutex;

use super::sql;
use crate::{
    DiskStore, EventError, Follower, Recorded,
    backend::{Batch, BoxFuture},
    follower::{EventSink, Round},
    progress::{Pass, Progress, TooManyParked},
    telemetry,
    view::too_many_parked,
};

/// The error that [`TableProjection::apply`] returns. It can hold any error, for example from SQLite or
/// [`Recorded::decode`].
pub type TableError = Box<dyn error::Error + Send + Sync>;

/// A read model that is kept in SQLite tables, in the event store's directory. Run it with [`Tables`].
pub trait TableProjection: Send + Sync + 'static {
    /// The read model's name, under which its checkpoint is stored.
    const NAME: &'static str;
    /// The read model's version. Increase it when you change the schema or how events are applied, and the
    /// tables are rebuilt from the events.
    const VERSION: u32;

    /// Creates the read model's empty tables. Your implementation must first drop any tables left by an earlier
    /// version.
    ///
    /// # Errors
    ///
    /// Returns an error if a SQL statement fails.
    fn create(&self, connection: &Connection) -> rusqlite::Result<()>;

    /// Updates the tables for one event. Events arrive in order, and each takes effect exactly once.
    ///
    /// # Errors
    ///
    /// Return an error if the event cannot be decoded or applied. The event's changes are rolled back and its
    /// stream is parked (set aside for a later retry), while other streams continue. If the disk itself failed,
    /// the event is simply retried later.
    fn apply(&self, connection: &Connection, event: &Recorded<'_>) -> Result<(), TableError>;
}

/// Keeps a [`TableProjection`] up to date with the events in a [`DiskStore`].
///
/// An event's changes and the checkpoint are written in one transaction, so no event is skipped or applied
/// twice, even after `kill -9`.
///
/// This type dereferences to [`Follower`], which lets you wait until a write has been applied. Query the tables
/// with [`Disk::read`](backends::Disk::read).
///
/// ```no_run
/// use backends::rusqlite_0_39::rusqlite::{self, Connection};
/// use cqrs::{DiskStore, Recorded, TableError, TableProjection, Tables};
///
/// struct Accounts;
///
/// impl TableProjection for Accounts {
///     const NAME: &'static str = "accounts";
///     const VERSION: u32 = 1;
///
///     fn create(&self, db: &Connection) -> rusqlite::Result<()> {
///         db.execute_batch("DROP TABLE IF EXISTS accounts; CREATE TABLE accounts (name TEXT PRIMARY KEY)")
///     }
///
///     fn apply(&self, db: &Connection, event: &Recorded<'_>) -> Result<(), TableError> {
///         db.execute("INSERT OR IGNORE INTO accounts VALUES (?1)", [event.key()])?;
///         Ok(())
///     }
/// }
///
/// # async fn f(bank: DiskStore) -> cqrs::Result<()> {
/// let accounts = Tables::follow(&bank, Accounts).await?;
/// accounts.ready(std::time::Duration::from_secs(5)).await?;
/// # Ok(())
/// # }
/// ```
#[must_use = "the tables are no longer updated when this is dropped"]
pub struct Tables {
    follower: Follower,
}

/// Applies the batches of a follower to the tables.
struct TableSink<P> {
    projection: Arc<P>,
    store: DiskStore,
    register: String,
    /// A copy of the stored progress, as of the last transaction.
    progress: Mutex<Progress>,
}

impl Tables {
    /// Starts applying the store's events in the background, from the saved checkpoint. First creates the
    /// tables if they do not exist or have a different [version](TableProjection::VERSION). Needs a Tokio
    /// runtime.
    ///
    /// Not cancel safe, but safe to retry.
    ///
    /// # Errors
    ///
    /// Returns an error if the disk or [`TableProjection::create`] fails.
    pub async fn follow<P: TableProjection>(store: &DiskStore, projection: P) -> Result<Self> {
        let register = store.register(&format!("tables/{}", P::NAME));
        let projection = Arc::new(projection);
        // The job runs on the thread of the disk, so it needs copies of its own.
        let name = register.clone();
        let projection_to_create = Arc::clone(&projection);

        let create = move |connection: &Connection| {
            let (revision, found) = load_progress::<P>(connection, &name)?;
            if let Some(progress) = found {
                return Ok(progress);
            }

            projection_to_create.create(connection)?;
            let progress = Progress::default();
            // The revision was read in this transaction, so there can be no conflict.
            let _ = sql::save(connection, &name, revision, &encode_progress::<P>(&progress))?;
            Ok(progress)
        };

        let progress = Mutex::new(store.disk().write("create", create).await?);
        let sink = TableSink {
            projection,
            store: store.clone(),
            register,
            progress,
        };

        Ok(Self {
            // Streams that were parked before this start are retried once, without a delay.
            follower: Follower::start(P::NAME, Arc::new(store.clone()), Arc::new(sink), Duration::ZERO),
        })
    }
}

/// The value of the register: the version of the tables, and the progress.
fn encode_progress<P: TableProjection>(progress: &Progress) -> Vec<u8> {
    [P::VERSION.to_le_bytes().as_slice(), &progress.encode(&[])].concat()
}

/// Returns the revision of the register, and the progress if it belongs to this version of the tables.
fn load_progress<P: TableProjection>(
    connection: &Connection,
    register: &str,
) -> rusqlite::Result<(u64, Option<Progress>)> {
    let Some(found) = sql::load(connection, register)? else {
        return Ok((0, None));
    };

    let progress = found
        .value
        .strip_prefix(P::VERSION.to_le_bytes().as_slice())
        .and_then(Progress::decode)
        .map(|(progress, _)| progress);
    Ok((found.revision, progress))
}

/// The result of a transaction.
enum BatchOutcome {
    /// The events were applied up to here.
    Complete(Progress),
    /// The events were applied up to here, and too many streams are parked.
    ParkingFull(Progress),
    /// Another process has replaced the tables by another version.
    Replaced,
}

impl<P: TableProjection> TableSink<P> {
    async fn apply_in_transaction(&self, pass: Pass, batch: &Batch) -> Result<()> {
        let projection = Arc::clone(&self.projection);
        let register = self.register.clone();
        let batch = batch.clone();

        let transaction =
            move |connection: &Connection| apply_batch(&*projection, connection, &register, pass, &batch);
        match self.store.disk().write("apply", transaction).await? {
            BatchOutcome::Complete(progress) => *self.progress.lock() = progress,
            BatchOutcome::ParkingFull(progress) => {
                *self.progress.lock() = progress;
                return Err(too_many_parked(P::NAME));
            }
            BatchOutcome::Replaced => {
                let text = format!(
                    "cannot apply events: another process has replaced the tables of {} with a different version",
                    P::NAME
                );
                return Err(Error::new(ErrorKind::Closed, "disk", "apply", text));
            }
        }

        Ok(())
    }
}

/// Applies a batch in one transaction with the progress. Reads the progress first, because another process
/// may have continued.
fn apply_batch<P: TableProjection>(
    projection: &P,
    connection: &Connection,
    register: &str,
    pass: Pass,
    batch: &Batch,
) -> rusqlite::Result<BatchOutcome> {
    let (revision, Some(mut progress)) = load_progress::<P>(connection, register)? else {
        return Ok(BatchOutcome::Replaced);
    };

    let first = batch.get(0).map_or(0, |first| first.position().number);
    // A store on disk has only shard 0.
    let has_gap = first > progress.seen().at(0) + 1;
    if pass == Pass::New && has_gap {
        // The batch begins after the next unseen event. Nothing of it is applied, because the events in
        // between have to come first.
        return Ok(BatchOutcome::Complete(progress));
    }

    let mut is_parking_full = false;
    for event in batch.iter() {
        // Skips events that were applied already, and those that wait in a parked stream.
        if !progress.admits(pass, &event) {
            continue;
        }

        match apply_event(projection, connection, &event)? {
            Ok(()) => progress.record_applied(pass, &event),
            Err(reason) => {
                // Tables park a stream at the first failure, so the number of the attempt is always 1.
                telemetry::parked(P::NAME, &event, 1, &reason);
                if let Err(TooManyParked) = progress.park(pass, &event, &reason) {
                    is_parking_full = true;
                    break;
                }
            }
        }
    }

    // If the loop has ended early, the progress must not move past the events that it did not reach.
    if let Some(last) = batch.last()
        && !is_parking_full
    {
        progress.finish_batch(pass, last.position());
    }

    // The revision was read in this transaction, so there can be no conflict.
    let _ = sql::save(connection, register, revision, &encode_progress::<P>(&progress))?;
    Ok(if is_parking_full {
        BatchOutcome::ParkingFull(progress)
    } else {
        BatchOutcome::Complete(progress)
    })
}

/// Applies one event, or rolls back all its changes. The inner error is a failure of the event, which parks
/// its stream. The outer one is a failure of the disk, which ends the transaction.
fn apply_event<P: TableProjection>(
    projection: &P,
    connection: &Connection,
    event: &Recorded<'_>,
) -> rusqlite::Result<Result<(), EventError>> {
    let execute = |sql| connection.prepare_cached(sql)?.execute([]).map(|_| ());
    execute("SAVEPOINT event")?;

    let applied = catch_unwind(AssertUnwindSafe(|| projection.apply(connection, event)));
    let reason = match applied {
        Ok(Ok(())) => {
            execute("RELEASE event")?;
            return Ok(Ok(()));
        }
        Ok(Err(error)) => match error.downcast::<rusqlite::Error>() {
            Ok(error) if is_disk_failure(&error) => return Err(*error),
            Ok(error) => EventError::new(error),
            Err(error) => EventError::new(error),
        },
        Err(_) => EventError::new("the projection panicked"),
    };

    execute("ROLLBACK TO event")?;
    execute("RELEASE event")?;
    Ok(Err(reason))
}

/// Returns whether the error is one of the disk rather than of the event.
fn is_disk_failure(error: &rusqlite::Error) -> bool {
    matches!(
        error.sqlite_error_code(),
        Some(
            ErrorCode::DatabaseBusy
                | ErrorCode::DatabaseLocked
                | ErrorCode::DiskFull
                | ErrorCode::OutOfMemory
                | ErrorCode::SystemIoFailure
                | ErrorCode::DatabaseCorrupt
        )
    )
}

impl<P: TableProjection> EventSink for TableSink<P> {
    fn read_progress(&self, inspect: &mut dyn FnMut(&Progress)) {
        inspect(&self.progress.lock());
    }

    fn apply<'a>(&'a self, pass: Pass, batch: &'a Batch) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.apply_in_transaction(pass, batch))
    }

    fn begin_round(&self) -> Round {
        Round::Offer(self.progress.lock().begin_round())
    }
}

impl Deref for Tables {
    type Target = Follower;

    fn deref(&self) -> &Follower {
        &self.follower
    }
}

impl fmt::Debug for Tables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.follower.fmt(f)
    }
}
