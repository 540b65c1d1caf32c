//! Recipients in ScyllaDB and Cassandra.
//!
//! Each process that opens the store gets a range of *epochs* above all earlier ones. It writes one into each
//! partition before it uses it, and each write is conditional on it. So an earlier process can no longer write:
//! it is *fenced*.
//!
//! A save without a reply may still be on its way, and could overwrite a newer opt-out. So a process also fences
//! itself: before it saves that recipient again, it moves the partition to its next epoch.
//!
//! All recipients are in the table `notification1_people` of the keyspace. The digit is the version of its
//! columns.
//!
//! | column | holds |
//! |---|---|
//! | `register`, `page` | the partition: the name of the store, and the recipient's number divided by 10,000 |
//! | `person` | the recipient's number |
//! | `epoch` | static: the epoch that may write to the partition. The page -1 has no recipients, but the last epoch of the last process that opened the store, and in `name` of its row 0 the names of the categories |
//! | `name`, `choices`, `zone`, `quiet`, `email`, `phone`, `endpoint`, `p256dh`, `auth` | the record; `quiet` is `22:00 07:30 Europe/Berlin` |

use std::ops::RangeInclusive;

use ::scylla::statement::{Consistency, prepared::PreparedStatement};
use backends::{
    __private::{
        compile_once,
        cql::{check_durable, prepare},
    },
    Cql, Error, ErrorKind, Result,
    text::check_name,
};
use hashbrown::HashMap;
use parking_lot::Mutex;

use crate::{
    notification::RecipientId,
    profile::Profile,
    provider::BoxFuture,
    recipient_store::{RecipientRecord, RecipientStore},
    stored_profile,
};

const BACKEND: &str = "scylla";
const TABLE: &str = "notification1_people";
const COLUMNS: &str = "(register text, page int, person int, epoch bigint STATIC, name text, choices bigint, zone text, quiet text, \
                       email text, phone text, endpoint text, p256dh text, auth text, PRIMARY KEY ((register, page), person))";
/// Recipients in a partition. This is part of the stored format, and never changes.
const PAGE_SIZE: i32 = 10_000;
/// The partition with the epoch of the last process that opened the store.
const HEAD_PAGE: i32 = -1;
/// The row of the head partition that has the names of the categories.
const CATEGORIES_ROW: i32 = 0;
/// A process reserves its epochs at once. If it took them one by one, it could not tell after a timeout whether
/// the next one is its own or that of a successor.
const EPOCHS_PER_PROCESS: i64 = 1 << 32;

/// A store in a table, to which only the process that opened it last can write.
///
/// Each write is a transaction that checks the epoch, so those of an earlier process fail with
/// [`Closed`](backends::ErrorKind::Closed). An opt-out therefore holds even if a process that was frozen
/// meanwhile tries to write. Open the store once the process owns the queue.
///
/// ```no_run
/// # async fn f() -> backends::Result<()> {
/// use notification::{Category, CqlRecipientStore, Recipients};
///
/// let config = backends::Config::parse("scylla://127.0.0.1/shop")?;
/// let store = CqlRecipientStore::open(backends::Cql::connect(&config).await?, "main").await?;
/// let recipients = Recipients::open([Category::new("news")], std::sync::Arc::new(store)).await?;
/// # Ok(())
/// # }
/// ```
pub struct CqlRecipientStore {
    cql: Cql,
    name: Box<str>,
    epochs: RangeInclusive<i64>,
    /// The epoch of each partition to which earlier processes can no longer write.
    fenced_pages: Mutex<HashMap<i32, i64>>,
    /// The recipients whose last save has had no reply, each with the epoch of that save.
    unanswered: Mutex<HashMap<RecipientId, i64>>,
    statements: Statements,
}

struct Statements {
    select_epoch: PreparedStatement,
    insert_epoch: PreparedStatement,
    update_epoch: PreparedStatement,
    load: PreparedStatement,
    save: PreparedStatement,
}

type Text = Option<String>;
/// The columns of the statement `load`, which [`to_record`] names.
type Row = (i32, Text, Option<i64>, Text, Text, Text, Text, Text, Text, Text);

impl CqlRecipientStore {
    /// Opens the store called `name` in the keyspace of `cql`, and creates the table if it is missing.
    /// Processes that opened it before can no longer write.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) for a name that is not 1 to 200 letters, digits, dots,
    /// dashes, colons and underscores; [`Config`](ErrorKind::Config) if the server's settings
    /// [lose acknowledged writes](backends::Backend::choose); errors of the connection.
    ///
    /// # Cancel safety
    ///
    /// After a dropped call, processes that opened the store before may be unable to write.
    pub async fn open(cql: Cql, name: &str) -> Result<Self> {
        Self::open_boxed(cql, name).await
    }

    fn open_boxed(cql: Cql, name: &str) -> impl Future<Output = Result<Self>> {
        compile_once(Self::create_and_prepare(cql, name))
    }

    async fn create_and_prepare(cql: Cql, name: &str) -> Result<Self> {
        check_name("a register", name)
            .map_err(|text| Error::new(ErrorKind::Invalid, BACKEND, "open", text))?;
        check_durable(&cql, "recipients").await?;
        let statements = Statements::new(&cql).await?;

        let mut store = Self {
            cql,
            name: name.into(),
            epochs: 0..=0,
            fenced_pages: Mutex::default(),
            unanswered: Mutex::default(),
            statements,
        };

        // Takes the next epochs by compare-and-set. If another process takes them first, the loop tries those
        // after.
        loop {
            let expected = store.epoch_of(HEAD_PAGE).await?;
            let last_taken = expected.unwrap_or_default();
            store.epochs = last_taken.saturating_add(1)..=last_taken.saturating_add(EPOCHS_PER_PROCESS);
            if store
                .replace_epoch(HEAD_PAGE, expected, *store.epochs.end())
                .await?
            {
                return Ok(store);
            }
        }
    }

    /// The epoch that may write to a partition; `None` if the partition is new.
    async fn epoch_of(&self, page: i32) -> Result<Option<i64>> {
        let row = self
            .cql
            .row::<(Option<i64>,)>("open", &self.statements.select_epoch, (&*self.name, page))
            .await?;
        Ok(row.and_then(|(epoch,)| epoch))
    }

    /// Changes the epoch of the partition to `epoch`, if it is still `expected`. Returns whether it was.
    async fn replace_epoch(&self, page: i32, expected: Option<i64>, epoch: i64) -> Result<bool> {
        let name = &*self.name;

        match expected {
            None => {
                self.cql
                    .transact("open", &self.statements.insert_epoch, (epoch, name, page))
                    .await
            }
            Some(expected) => {
                self.cql
                    .transact(
                        "open",
                        &self.statements.update_epoch,
                        (epoch, name, page, expected),
                    )
                    .await
            }
        }
    }

    /// Prevents writes to the partition with an epoch below `min_epoch`, and returns the epoch to write with.
    async fn fence(&self, op: &'static str, page: i32, min_epoch: i64) -> Result<i64> {
        let known = self.fenced_pages.lock().get(&page).copied();
        if let Some(epoch) = known.filter(|epoch| *epoch >= min_epoch) {
            return Ok(epoch);
        }

        loop {
            let stored = self.epoch_of(page).await?;
            let epoch = stored.unwrap_or_default().max(min_epoch);
            if !self.epochs.contains(&epoch) {
                return Err(taken_over(op));
            }

            // The replacement fails if another call changes the epoch first. The loop then reads it again.
            if stored == Some(epoch) || self.replace_epoch(page, stored, epoch).await? {
                self.fenced_pages.lock().insert(page, epoch);
                return Ok(epoch);
            }
        }
    }

    async fn save_one(&self, record: &RecipientRecord) -> Result<()> {
        let page = page_of(record.person);
        let unanswered = self.unanswered.lock().get(&record.person).copied();
        let mut min_epoch = unanswered.map_or(*self.epochs.start(), |epoch| epoch + 1);

        loop {
            let epoch = self.fence("save", page, min_epoch).await?;

            // The entry stays after an error, and if this future is dropped.
            self.unanswered.lock().insert(record.person, epoch);
            let was_applied = self.write(page, record, epoch).await?;
            self.unanswered.lock().remove(&record.person);
            if was_applied {
                return Ok(());
            }

            // The partition has a later epoch. `fence` finds out whether it is one of this process.
            min_epoch = epoch + 1;
        }
    }

    /// Writes `record` to its row of `page`, if that partition still has `epoch`. Returns whether it has.
    async fn write(&self, page: i32, record: &RecipientRecord, epoch: i64) -> Result<bool> {
        let [zone, quiet, email, phone, endpoint, p256dh, auth] = stored_profile::encode(&record.profile);

        // The new columns, then the primary key, and last the epoch. `choices` has the opt-outs and the dead
        // addresses as bits.
        let values = (
            &*record.name,
            record.preferences as i64,
            zone,
            quiet,
            email,
            phone,
            endpoint,
            p256dh,
            auth,
            &*self.name,
            page,
            stored_number(record.person),
            epoch,
        );
        self.cql.transact("save", &self.statements.save, values).await
    }
}

impl Statements {
    async fn new(cql: &Cql) -> Result<Self> {
        let table = cql.table("open", TABLE, COLUMNS).await?;
        let session = cql.session()?;

        let prepare = async |statement: String, consistency| {
            let mut prepared = prepare(&session, "open", statement).await?;
            prepared.set_consistency(consistency);
            Ok::<_, Error>(prepared)
        };

        let partition = "WHERE register = ? AND page = ?";
        // Serial reads see the writes of all earlier transactions.
        let read = Consistency::Serial;
        let write = Consistency::Quorum;
        let columns = "name, choices, zone, quiet, email, phone, endpoint, p256dh, auth";
        let assignments = "name = ?, choices = ?, zone = ?, quiet = ?, email = ?, phone = ?, endpoint = ?, \
                           p256dh = ?, auth = ?";

        Ok(Self {
            select_epoch: prepare(format!("SELECT epoch FROM {table} {partition} LIMIT 1"), read).await?,
            insert_epoch: prepare(
                format!("UPDATE {table} SET epoch = ? {partition} IF epoch = null"),
                write,
            )
            .await?,
            update_epoch: prepare(
                format!("UPDATE {table} SET epoch = ? {partition} IF epoch = ?"),
                write,
            )
            .await?,
            load: prepare(
                format!("SELECT person, {columns} FROM {table} {partition} AND person >= ? LIMIT ?"),
                read,
            )
            .await?,
            save: prepare(
                format!("UPDATE {table} SET {assignments} {partition} AND person = ? IF epoch = ?"),
                write,
            )
            .await?,
        })
    }
}

impl RecipientStore for CqlRecipientStore {
    fn load(&self, from: RecipientId, max: usize) -> BoxFuture<'_, Result<Vec<RecipientRecord>>> {
        Box::pin(async move {
            let mut records = Vec::new();
            let mut page = page_of(from);
            let first_number = stored_number(from);

            // Numbers are consecutive, so a page that is not full is the last one. `first_number` limits only
            // the first page, since all numbers of later ones are higher.
            while records.len() < max {
                // Fencing comes first, so that no earlier process can change the page after it was read.
                self.fence("load", page, *self.epochs.start()).await?;
                let limit = i32::try_from(max - records.len()).unwrap_or(i32::MAX);
                let rows = self
                    .cql
                    .rows::<Row>(
                        "load",
                        &self.statements.load,
                        (&*self.name, page, first_number, limit),
                    )
                    .await?;
                // The page is full if the last row has the highest number that belongs to it.
                let is_page_full = rows
                    .last()
                    .is_some_and(|(number, ..)| (number + 1) % PAGE_SIZE == 0);

                records.extend(rows.into_iter().filter_map(to_record));
                if !is_page_full {
                    break;
                }
                page += 1;
            }

            Ok(records)
        })
    }

    fn save(&self, records: Vec<RecipientRecord>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            for record in &records {
                self.save_one(record).await?;
            }
            Ok(())
        })
    }

    fn load_category_names(&self) -> BoxFuture<'_, Result<Option<String>>> {
        Box::pin(async move {
            let values = (&*self.name, HEAD_PAGE, CATEGORIES_ROW, 1);
            let row = self.cql.row::<Row>("load", &self.statements.load, values).await?;
            Ok(row.and_then(|(_, names, ..)| names))
        })
    }

    fn save_category_names(&self, names: String) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            // A row that looks like a recipient needs no change of the schema.
            let record = RecipientRecord {
                person: RecipientId(CATEGORIES_ROW as u32),
                name: names.into(),
                profile: Profile::default(),
                preferences: 0,
            };

            if self.write(HEAD_PAGE, &record, *self.epochs.end()).await? {
                Ok(())
            } else {
                Err(taken_over("save"))
            }
        })
    }
}

/// `None` for a row that is no recipient: one without a name, or with a negative number.
fn to_record(
    (person, name, preferences, zone, quiet, email, phone, endpoint, p256dh, auth): Row,
) -> Option<RecipientRecord> {
    let profile = stored_profile::decode([zone, quiet, email, phone, endpoint, p256dh, auth]);
    let person = RecipientId(u32::try_from(person).ok()?);

    Some(RecipientRecord {
        person,
        name: name?.into(),
        profile,
        preferences: preferences.unwrap_or_default() as u64,
    })
}

fn page_of(person: RecipientId) -> i32 {
    stored_number(person) / PAGE_SIZE
}

fn stored_number(person: RecipientId) -> i32 {
    i32::try_from(person.0).unwrap_or(i32::MAX)
}

fn taken_over(op: &'static str) -> Error {
    Error::new(
        ErrorKind::Closed,
        BACKEND,
        op,
        "another process has taken over this recipient store",
    )
}

backends::impl_debug!(CqlRecipientStore { name, epochs });
