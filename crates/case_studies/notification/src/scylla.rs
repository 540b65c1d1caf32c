//! Recipients in ScyllaDB and Cassandra. Feature `scylla`.
//!
//! All recipients are in the table `notification1_people` of the keyspace. The digit is the version of its
//! columns.
//!
//! | column | holds |
//! |---|---|
//! | `register`, `page` | the partition: the name of the register, and the recipient's number divided by 10,000 |
//! | `person` | the recipient's number |
//! | `epoch` | static: the epoch that may write to the partition. The page -1 has no recipients, but the epoch of the last process that opened the register |
//! | `name`, `choices`, `zone`, `quiet`, `email`, `phone`, `endpoint`, `p256dh`, `auth` | the record; `quiet` is `22:00 07:30 Europe/Berlin` |

use ::scylla::statement::{Consistency, prepared::PreparedStatement};
use backends::{Cql, Error, ErrorKind, Result, scylla_1::prepare, text::check_name};
use hashbrown::HashSet;
use parking_lot::Mutex;

use super::{
    notice::Person,
    people::{Record, Register},
    provider::BoxFuture,
    stored_profile,
};

const BACKEND: &str = "scylla";
const TABLE: &str = "notification1_people";
const COLUMNS: &str = "(register text, page int, person int, epoch bigint STATIC, name text, choices bigint, zone text, quiet text, \
                       email text, phone text, endpoint text, p256dh text, auth text, PRIMARY KEY ((register, page), person))";
/// Recipients in a partition. This is part of the stored format, and never changes.
const PAGE: i32 = 10_000;
/// The partition with the epoch of the last process that opened the register.
const HEAD: i32 = -1;

/// A register in a table, to which only the process that opened it last can write.
///
/// Each write is a transaction that checks the epoch, so those of an earlier process fail with `Closed`. An
/// opt-out therefore holds even if a process that was frozen meanwhile tries to write. Open the register once
/// the process owns the queue.
///
/// ```no_run
/// # async fn f() -> backends::Result<()> {
/// use notification::{Category, CqlRegister, People};
///
/// let config = backends::Config::parse("scylla://127.0.0.1/shop")?;
/// let register = CqlRegister::open(backends::Cql::connect(&config).await?, "main").await?;
/// let people = People::open([Category::new("news")], std::sync::Arc::new(register)).await?;
/// # Ok(())
/// # }
/// ```
pub struct CqlRegister {
    cql: Cql,
    name: Box<str>,
    epoch: i64,
    /// Partitions to which earlier epochs can no longer write.
    pages: Mutex<HashSet<i32>>,
    by: Statements,
}

struct Statements {
    epoch: PreparedStatement,
    first: PreparedStatement,
    next: PreparedStatement,
    load: PreparedStatement,
    save: PreparedStatement,
}

type Text = Option<String>;
type Row = (i32, Text, Option<i64>, Text, Text, Text, Text, Text, Text, Text);

impl CqlRegister {
    /// Opens the register called `name` in the keyspace of `cql`, and creates the table if it is missing.
    /// Processes that opened it before can no longer write.
    ///
    /// # Errors
    ///
    /// `Invalid` for a name that is not 1 to 200 letters, digits, dots, dashes, colons and underscores;
    /// errors of the connection.
    ///
    /// # Cancel safety
    ///
    /// After a dropped call, processes that opened the register before may be unable to write.
    pub async fn open(cql: Cql, name: &str) -> Result<Self> {
        check_name("a register", name)
            .map_err(|text| Error::new(ErrorKind::Invalid, BACKEND, "open", text))?;
        let by = Statements::new(&cql).await?;

        let mut register = Self {
            cql,
            name: name.into(),
            epoch: 0,
            pages: Mutex::default(),
            by,
        };

        loop {
            let before = register.epoch_of(HEAD).await?;
            register.epoch = before.unwrap_or_default() + 1;
            if register.replace_epoch(HEAD, before).await? {
                return Ok(register);
            }
        }
    }

    async fn epoch_of(&self, page: i32) -> Result<Option<i64>> {
        let row = self
            .cql
            .row::<(Option<i64>,)>("open", &self.by.epoch, (&*self.name, page))
            .await?;
        Ok(row.and_then(|(epoch,)| epoch))
    }

    /// Changes the epoch of the partition to this one, if it is still `before`.
    async fn replace_epoch(&self, page: i32, before: Option<i64>) -> Result<bool> {
        let epoch = self.epoch;
        let name = &*self.name;

        match before {
            None => {
                self.cql
                    .transact("open", &self.by.first, (epoch, name, page))
                    .await
            }
            Some(before) => {
                self.cql
                    .transact("open", &self.by.next, (epoch, name, page, before))
                    .await
            }
        }
    }

    /// Prevents processes that opened the register before from writing to the partition.
    async fn fence(&self, op: &'static str, page: i32) -> Result<()> {
        while !self.pages.lock().contains(&page) {
            let before = self.epoch_of(page).await?;
            if before.is_some_and(|before| before > self.epoch) {
                return Err(over(op));
            }

            if before == Some(self.epoch) || self.replace_epoch(page, before).await? {
                self.pages.lock().insert(page);
            }
        }

        Ok(())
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

        let whose = "WHERE register = ? AND page = ?";
        // Serial reads see the writes of all earlier transactions.
        let read = Consistency::Serial;
        let write = Consistency::Quorum;
        let known = "name, choices, zone, quiet, email, phone, endpoint, p256dh, auth";
        let set = known.replace(',', " = ?,");

        Ok(Self {
            epoch: prepare(format!("SELECT epoch FROM {table} {whose} LIMIT 1"), read).await?,
            first: prepare(
                format!("UPDATE {table} SET epoch = ? {whose} IF epoch = null"),
                write,
            )
            .await?,
            next: prepare(
                format!("UPDATE {table} SET epoch = ? {whose} IF epoch = ?"),
                write,
            )
            .await?,
            load: prepare(
                format!("SELECT person, {known} FROM {table} {whose} AND person >= ? LIMIT ?"),
                read,
            )
            .await?,
            save: prepare(
                format!("UPDATE {table} SET {set} = ? {whose} AND person = ? IF epoch = ?"),
                write,
            )
            .await?,
        })
    }
}

impl Register for CqlRegister {
    fn load(&self, from: Person, most: usize) -> BoxFuture<'_, Result<Vec<Record>>> {
        Box::pin(async move {
            let mut records = Vec::new();
            let mut page = page_of(from);
            let from = number(from);

            // Numbers are consecutive, so a page that is not full is the last one.
            while records.len() < most {
                self.fence("load", page).await?;
                let left = i32::try_from(most - records.len()).unwrap_or(i32::MAX);
                let rows = self
                    .cql
                    .rows::<Row>("load", &self.by.load, (&*self.name, page, from, left))
                    .await?;
                let is_full = rows.last().is_some_and(|row| (row.0 + 1) % PAGE == 0);

                records.extend(rows.into_iter().filter_map(record));
                if !is_full {
                    break;
                }
                page += 1;
            }

            Ok(records)
        })
    }

    fn save(&self, record: Record) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Record {
                person,
                name,
                profile,
                choices,
            } = record;

            let page = page_of(person);
            self.fence("save", page).await?;
            let [zone, quiet, email, phone, endpoint, p256dh, auth] = stored_profile::write(&profile);

            let values = (
                &*name,
                choices as i64,
                zone,
                quiet,
                email,
                phone,
                endpoint,
                p256dh,
                auth,
                &*self.name,
                page,
                number(person),
                self.epoch,
            );

            if self.cql.transact("save", &self.by.save, values).await? {
                Ok(())
            } else {
                Err(over("save"))
            }
        })
    }
}

fn record((person, name, choices, zone, quiet, email, phone, endpoint, p256dh, auth): Row) -> Option<Record> {
    let profile = stored_profile::read([zone, quiet, email, phone, endpoint, p256dh, auth]);
    let person = Person(u32::try_from(person).ok()?);

    Some(Record {
        person,
        name: name?.into(),
        profile,
        choices: choices.unwrap_or_default() as u64,
    })
}

fn page_of(person: Person) -> i32 {
    number(person) / PAGE
}

fn number(person: Person) -> i32 {
    i32::try_from(person.0).unwrap_or(i32::MAX)
}

fn over(op: &'static str) -> Error {
    Error::new(
        ErrorKind::Closed,
        BACKEND,
        op,
        "another process has taken over these recipients",
    )
}

backends::impl_debug!(CqlRegister { name, epoch });
