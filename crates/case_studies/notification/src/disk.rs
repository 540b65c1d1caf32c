//! A queue in a folder of this machine. Feature `disk`.

use std::{fs::File, sync::Arc};

use backends::{Error, ErrorKind, Result, Retry};
use clock::{Clock, Time};
use service::ownership;

use super::{
    delivery_queue::{Change, Entry},
    journaled_queue::{Inserted, Journal, JournaledQueue, Written},
    memory::pause,
    notice::{Notice, Person},
    people::{Record, Register},
    provider::BoxFuture,
    queue::Settings,
};

mod rows;

const BACKEND: &str = "disk";
/// The file whose lock the owner of the queue holds.
pub(super) const LOCK: &str = "notification.lock";

/// A queue that survives `kill -9` and a power cut, and a [`Register`] of its recipients.
///
/// A notice is acknowledged once it is on disk, and a message is recorded there before it is sent. So nothing
/// is lost in a crash, and what may have been sent is sent again as a [`repeat`](super::Letter::repeat).
///
/// The notices in progress are in memory, too, so one process at a time can open the queue of a folder.
#[derive(Clone, Debug)]
pub struct Disk(pub(super) JournaledQueue<DiskJournal>);

#[derive(Debug)]
pub(super) struct DiskJournal {
    folder: backends::Disk,
    /// Holds the lock until it is closed, which the system does when the process dies.
    _lock: File,
}

impl Disk {
    /// Opens the queue in `folder`, with all notices that were in progress.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// `Unavailable` if another queue is open in the folder, since both would send the same messages; errors
    /// of the folder.
    pub async fn open(folder: backends::Disk, settings: Settings, clock: Arc<dyn Clock>) -> Result<Self> {
        let lock = ownership::lock(folder.folder(), LOCK, "the notifications")?;
        folder.migrate("notification", rows::STEPS).await?;
        let stored = folder.read("open", rows::load).await?;

        Ok(Self(JournaledQueue::new(
            DiskJournal { folder, _lock: lock },
            settings,
            clock,
            stored,
        )))
    }

    /// The secret of this folder, which is `new` if it has none yet. Links that are signed with it stay valid
    /// after a restart.
    ///
    /// # Errors
    ///
    /// Errors of the folder.
    ///
    /// # Cancel safety
    ///
    /// The next call returns the same secret.
    pub async fn secret(&self, new: [u8; 32]) -> Result<[u8; 32]> {
        let secret = self
            .folder()
            .write("secret", move |connection| rows::secret(connection, new))
            .await?;
        secret.ok_or_else(|| Error::new(ErrorKind::Corrupt, BACKEND, "secret", "the secret is damaged"))
    }

    fn folder(&self) -> &backends::Disk {
        &self.0.journal.folder
    }
}

impl Journal for DiskJournal {
    fn backend(&self) -> &'static str {
        BACKEND
    }

    fn insert(&self, new: Vec<(Entry, Notice)>, now: Time, settings: &Settings) -> Written<Inserted> {
        let folder = self.folder.clone();
        let keys_for = settings.keys_for;

        let write = move |connection: &_| {
            let receipts = rows::insert(connection, &new, now, keys_for)?;
            Ok((receipts, new))
        };
        Box::pin(async move { folder.write("put", write).await })
    }

    fn record(&self, op: &'static str, changes: Vec<Change>) -> Written<()> {
        let folder = self.folder.clone();
        Box::pin(record(folder, op, changes))
    }

    fn replace(&self, changes: Vec<Change>, entry: Entry, notice: Notice) -> Written<()> {
        let folder = self.folder.clone();
        Box::pin(async move {
            record(folder.clone(), "replace", changes).await?;
            folder
                .write("replace", move |connection| {
                    rows::replace(connection, &entry, &notice)
                })
                .await
        })
    }
}

/// Stores `changes`. Waits while the disk is full or the database is locked.
async fn record(folder: backends::Disk, op: &'static str, changes: Vec<Change>) -> Result<()> {
    if changes.is_empty() {
        return Ok(());
    }

    let changes = Arc::new(changes);
    loop {
        let changes = Arc::clone(&changes);
        match folder
            .write(op, move |connection| rows::record(connection, &changes))
            .await
        {
            Err(error) if error.retry() != Retry::Never => pause().await,
            written => return written,
        }
    }
}

impl Register for Disk {
    fn load(&self, from: Person, most: usize) -> BoxFuture<'_, Result<Vec<Record>>> {
        Box::pin(async move {
            self.folder()
                .read("load", move |connection| rows::people(connection, from, most))
                .await
        })
    }

    fn save(&self, record: Record) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.folder()
                .write("save", move |connection| rows::save(connection, &record))
                .await
        })
    }
}
