//! A queue in a directory of this machine. It is stored in SQLite; `rows` has the tables.
//!
//! A `Queue` runs in memory, and passes each change to a `Journal`. This file has the journal for SQLite.

use std::{fs::File, sync::Arc};

use backends::{Result, Retry};
use clock::{Clock, Time};
use service::ownership;

use crate::{
    delivery_queue::{Change, Entry},
    journal::{Inserted, Journal, NewEntry, PendingWrite, RETRY_DELAY},
    notification::RecipientId,
    provider::BoxFuture,
    queue::{Queue, Settings},
    recipient_store::{RecipientRecord, RecipientStore},
};

mod rows;

const BACKEND: &str = "disk";
/// The file whose lock the owner of the queue holds.
pub(super) const LOCK: &str = "notification.lock";

/// A queue that survives `kill -9` and a power cut, and a [`RecipientStore`] of its recipients.
///
/// A notification is acknowledged once it is on disk, and a message is recorded there before it is sent. So
/// nothing is lost in a crash, and what may have been sent is sent again as a
/// [`repeat`](crate::OutgoingMessage::repeat).
/// The notifications in progress are in memory, too, so only one process at a time can open the queue of a
/// directory.
///
/// ```no_run
/// # async fn example() -> backends::Result<()> {
/// use std::sync::Arc;
/// use notification::{Category, Center, Disk, Recipients, Settings};
///
/// let directory = backends::Disk::open("./data").await?;
/// let disk = Arc::new(Disk::open(directory, Settings::default(), Arc::new(clock::WallClock)).await?);
/// let recipients = Recipients::open([Category::new("news")], disk.clone()).await?;
/// let builder = Center::builder(Arc::new(recipients)).queue(disk.queue().clone());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Disk {
    queue: Queue,
    directory: backends::Disk,
}

/// Writes the changes of the queue in memory to SQLite.
struct DiskJournal {
    directory: backends::Disk,
    /// The lock file, which keeps other processes from opening the queue. The system releases the lock when
    /// the file is closed, even if the process dies.
    _lock: File,
}

impl Disk {
    /// Opens the queue in `directory`, with all notifications that were in progress.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Unavailable`](backends::ErrorKind::Unavailable) if another queue is open in the directory, since
    /// both would send the same messages; errors of the directory.
    pub async fn open(directory: backends::Disk, settings: Settings, clock: Arc<dyn Clock>) -> Result<Self> {
        let lock = ownership::lock(directory.directory(), LOCK, "the notifications")?;
        directory.migrate("notification", rows::STEPS).await?;
        directory
            .migrate("notification_additions", rows::ADDITIONS)
            .await?;
        directory.migrate("notification_values", rows::VALUES).await?;
        let stored = directory.read("open", rows::load).await?;

        let journal = DiskJournal {
            directory: directory.clone(),
            _lock: lock,
        };
        let queue = Queue::durable(Arc::new(journal), settings, clock, stored);
        Ok(Self { queue, directory })
    }

    /// Reads the value that the queue in `directory` has [stored](Queue::set) under `name`, even while another process
    /// owns that queue.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// Errors of the directory.
    pub async fn peek(directory: &backends::Disk, name: &str) -> Result<Option<Box<[u8]>>> {
        let name = name.to_owned();
        let read = move |connection: &_| rows::peek_value(connection, &name);
        directory.read("peek", read).await
    }

    /// The queue, for [`Builder::queue`](crate::Builder::queue). A clone of it keeps the lock of the directory.
    #[must_use]
    pub fn queue(&self) -> &Queue {
        &self.queue
    }
}

impl Journal for DiskJournal {
    fn backend(&self) -> &'static str {
        BACKEND
    }

    fn insert(&self, entries: Vec<NewEntry>, now: Time, settings: &Settings) -> PendingWrite<Inserted> {
        let directory = self.directory.clone();
        let key_lifetime = settings.keys_for;

        // Unlike changes, new notifications are not retried here: they are not in the queue yet, so the
        // sender can get the error.
        let write = move |connection: &_| {
            let receipts = rows::insert(connection, &entries, now, key_lifetime)?;
            Ok(Inserted { entries, receipts })
        };
        Box::pin(async move { directory.write("put", write).await })
    }

    fn fingerprints<'a>(
        &'a self,
        keys: &'a [Box<str>],
        now: Time,
        settings: Settings,
    ) -> BoxFuture<'a, Result<Vec<Option<u64>>>> {
        let keys = keys.to_vec();
        let read = move |connection: &_| rows::fingerprints(connection, &keys, now, settings.keys_for);
        Box::pin(self.directory.read("put", read))
    }

    fn store(&self, op: &'static str, changes: Vec<Change>) -> PendingWrite<()> {
        let directory = self.directory.clone();
        Box::pin(store_with_retries(directory, op, changes))
    }

    fn replace(&self, changes: Vec<Change>, entry: Entry) -> PendingWrite<()> {
        let directory = self.directory.clone();
        Box::pin(async move {
            store_with_retries(directory.clone(), "replace", changes).await?;
            directory
                .write("replace", move |connection| rows::replace(connection, &entry))
                .await
        })
    }

    fn get_or_insert<'a>(&'a self, name: &'a str, new: &'a [u8]) -> BoxFuture<'a, Result<Box<[u8]>>> {
        let (name, new) = (name.to_owned(), new.to_vec());
        let write = move |connection: &_| rows::get_or_insert_value(connection, &name, &new);
        Box::pin(self.directory.write("keep", write))
    }

    fn set<'a>(&'a self, name: &'a str, value: &'a [u8]) -> BoxFuture<'a, Result<()>> {
        let (name, value) = (name.to_owned(), value.to_vec());
        let write = move |connection: &_| rows::set_value(connection, &name, &value);
        Box::pin(self.directory.write("keep", write))
    }
}

/// Stores `changes`. Waits while the disk is full or the database is locked.
async fn store_with_retries(directory: backends::Disk, op: &'static str, changes: Vec<Change>) -> Result<()> {
    if changes.is_empty() {
        return Ok(());
    }

    let changes = Arc::new(changes);
    loop {
        let changes = Arc::clone(&changes);
        match directory
            .write(op, move |connection| rows::store_changes(connection, &changes))
            .await
        {
            Err(error) if error.retry() != Retry::Never => tokio::time::sleep(RETRY_DELAY).await,
            written => return written,
        }
    }
}

impl RecipientStore for Disk {
    fn load(&self, from: RecipientId, max: usize) -> BoxFuture<'_, Result<Vec<RecipientRecord>>> {
        Box::pin(async move {
            self.directory
                .read("load", move |connection| {
                    rows::load_recipients(connection, from, max)
                })
                .await
        })
    }

    fn save(&self, records: Vec<RecipientRecord>) -> BoxFuture<'_, Result<()>> {
        let save = move |connection: &_| {
            records
                .iter()
                .try_for_each(|record| rows::save_recipient(connection, record))
        };
        Box::pin(self.directory.write("save", save))
    }

    fn load_category_names(&self) -> BoxFuture<'_, Result<Option<String>>> {
        Box::pin(self.directory.read("load", rows::load_category_names))
    }

    fn save_category_names(&self, names: String) -> BoxFuture<'_, Result<()>> {
        let save = move |connection: &_| rows::save_category_names(connection, &names);
        Box::pin(self.directory.write("save", save))
    }
}
