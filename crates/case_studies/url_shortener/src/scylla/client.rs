//! The state that the clones of a `CqlStore` share, and how it runs lightweight transactions. In every
//! method, `op` names the operation in errors.

use std::hash::RandomState;

use ::scylla::{
    serialize::row::SerializeRow,
    statement::prepared::PreparedStatement,
    value::{CqlTimestamp, MaybeUnset},
};
use backends::{Cql, Error, Result, Retry};
use clock::Time;
use tokio::sync::Mutex;

use super::{numbers::NumberRange, tables::Statements};
use crate::{
    Key, Numbering,
    system::{from_seconds, seconds},
};

pub(super) const BACKEND: &str = "scylla";
/// How often a transaction is attempted if its reply is lost.
const MAX_ATTEMPTS: usize = 4;

pub(super) struct Client {
    pub(super) cql: Cql,
    /// The name of the store, with which every key begins.
    pub(super) name: Box<str>,
    pub(super) numbering: Numbering,
    pub(super) statements: Statements,
    /// The numbers for links that this process has reserved.
    numbers: Mutex<NumberRange>,
    /// Locks by the hash of owner and URL, so that requests of one process for the same link do not compete
    /// in the database.
    pub(super) url_locks: Box<[Mutex<()>]>,
    pub(super) hasher: RandomState,
}

impl Client {
    /// Creates missing tables, and reads the key that scatters the codes of the store `name`.
    pub(super) async fn open(cql: Cql, name: &str) -> Result<Self> {
        let mut client = Self {
            statements: Box::pin(Statements::new(&cql)).await?,
            cql,
            name: name.into(),
            // Replaced below.
            numbering: Numbering::Sequential,
            numbers: Mutex::default(),
            url_locks: (0..1_024).map(|_| Mutex::default()).collect(),
            hasher: RandomState::new(),
        };

        // The first process that opens the store creates its key.
        let mut key = client.read_key("open").await?;
        if key.is_none() {
            // Another process may insert its key first. So the result of the transaction is ignored, and the
            // stored key is read again.
            let new_key = Key::random().to_bytes().to_vec();
            client
                .transact("open", &client.statements.insert_store, (name, new_key))
                .await?;
            key = client.read_key("open").await?;
        }

        let key = key
            .and_then(|key| key.try_into().ok())
            .ok_or_else(|| Error::unexpected_reply(BACKEND, "open"))?;
        client.numbering = Numbering::Scattered(Key::from_bytes(key));
        Ok(client)
    }

    pub(super) async fn read_key(&self, op: &'static str) -> Result<Option<Vec<u8>>> {
        let row = self
            .cql
            .row::<(Vec<u8>,)>(op, &self.statements.select_key, (&*self.name,));
        Ok(row.await?.map(|(key,)| key))
    }

    /// Returns whether a transaction was applied. It is repeated if its reply is lost, so `false` may also
    /// mean that the first attempt was applied: the row shows which.
    pub(super) async fn transact(
        &self,
        op: &'static str,
        statement: &PreparedStatement,
        values: impl SerializeRow,
    ) -> Result<bool> {
        let mut attempts = 1;
        loop {
            match self.cql.transact(op, statement, &values).await {
                Err(error) if error.retry() == Retry::Ambiguous && attempts < MAX_ATTEMPTS => attempts += 1,
                // An earlier attempt may have been applied, so the outcome is unknown whatever this error
                // says.
                Err(error) if attempts > 1 => return Err(error.with_retry(Retry::Ambiguous)),
                done => return done,
            }
        }
    }

    /// Takes a number for a link, which no other process gets.
    pub(super) async fn take_number(&self, now: Time) -> Result<u64> {
        let second = seconds(now);
        let mut range = self.numbers.lock().await;

        // A range is replaced when it is used up or its second has passed, so that numbers grow with time
        // across processes. The next free number is its end, unless another process has reserved some since.
        if let Some(size) = range.replacement_size(second) {
            let start = self.reserve_numbers(range.end(), size).await?;
            *range = NumberRange::new(start, size, second);
        }
        Ok(range.take())
    }

    /// Reserves `size` numbers by compare-and-set, and returns the first. `start` is a guess at it.
    async fn reserve_numbers(&self, mut start: u64, size: u64) -> Result<u64> {
        loop {
            // Sets the next free number of the store to `start + size`, if it still is `start`.
            let values = ((start + size).cast_signed(), &*self.name, start.cast_signed());
            let is_applied = self
                .transact("create", &self.statements.take_numbers, values)
                .await?;
            if is_applied {
                return Ok(start);
            }

            // The guess was wrong, so the next attempt starts at the stored number.
            let row = self
                .cql
                .row::<(i64,)>("create", &self.statements.select_next_number, (&*self.name,));
            let (next,) = row
                .await?
                .ok_or_else(|| Error::unexpected_reply(BACKEND, "create"))?;
            start = next.cast_unsigned();
        }
    }
}

/// Leaves a cell as it is for `None`. Writing a null would create a tombstone.
pub(super) fn unset_if_none<T>(value: Option<T>) -> MaybeUnset<T> {
    value.map_or(MaybeUnset::Unset, MaybeUnset::Set)
}

/// Cuts `time` to whole seconds. A CQL timestamp counts milliseconds.
pub(super) fn to_timestamp(time: Time) -> CqlTimestamp {
    CqlTimestamp(seconds(time).cast_signed().saturating_mul(1_000))
}

pub(super) fn from_timestamp(timestamp: CqlTimestamp) -> Time {
    from_seconds(timestamp.0.cast_unsigned() / 1_000)
}
