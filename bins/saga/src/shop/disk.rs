//! Accounts and stock in tables beside the log. A row has what was taken from an item or an account, so there
//! are no rows at the start.

use backends::{
    Disk,
    rusqlite_0_39::rusqlite::{self, Connection, params},
};
use saga::{Fail, Key, StepResult, rusqlite_0_39::DiskBarrier};

use super::{PURSE, Sums};
use crate::{args::ShopArgs, order::price};

const STEPS: &[&str] = &["
    CREATE TABLE shop_sold (item INTEGER PRIMARY KEY, pieces INTEGER NOT NULL) STRICT;
    CREATE TABLE shop_spent (customer INTEGER PRIMARY KEY, cents INTEGER NOT NULL) STRICT;
    CREATE TABLE shop_payments (payment INTEGER PRIMARY KEY, cents INTEGER NOT NULL) STRICT;
    "];

#[derive(Debug)]
pub(crate) struct OnDisk {
    disk: Disk,
    stock: DiskBarrier,
    bank: DiskBarrier,
    customers: i64,
    pieces: i64,
}

impl OnDisk {
    pub(crate) async fn open(disk: &Disk, args: &ShopArgs) -> saga::Result<Self> {
        disk.migrate("shop", STEPS).await?;

        Ok(Self {
            disk: disk.clone(),
            stock: DiskBarrier::open(disk.clone(), "stock").await?,
            bank: DiskBarrier::open(disk.clone(), "bank").await?,
            customers: args.customers.cast_signed(),
            pieces: args.pieces.cast_signed(),
        })
    }
}

/// Adds to a row; returns whether it is still at most `most`.
fn add(connection: &Connection, sql: &str, id: u64, count: i64, most: i64) -> rusqlite::Result<bool> {
    let values = params![id.cast_signed(), count];
    let now: i64 = connection
        .prepare_cached(sql)?
        .query_row(values, |row| row.get(0))?;
    Ok(now <= most)
}

const SELL: &str = "INSERT INTO shop_sold VALUES (?1, ?2)
    ON CONFLICT DO UPDATE SET pieces = pieces + ?2 RETURNING pieces";
const SPEND: &str = "INSERT INTO shop_spent VALUES (?1, ?2)
    ON CONFLICT DO UPDATE SET cents = cents + ?2 RETURNING cents";

impl OnDisk {
    pub(super) async fn reserve(&self, key: Key<'_>, item: u64) -> StepResult {
        let pieces = self.pieces;
        let reserve = move |connection: &Connection| {
            let is_there = add(connection, SELL, item, 1, pieces)?;
            Ok(if is_there {
                Ok(())
            } else {
                Err(Fail::refused("sold out"))
            })
        };

        self.stock.act(key, reserve).await
    }

    pub(super) async fn release(&self, key: Key<'_>, item: u64) -> StepResult {
        self.stock
            .undo(key, move |connection, ()| {
                add(connection, SELL, item, -1, i64::MAX).map(|_| Ok(()))
            })
            .await
    }

    pub(super) async fn charge(&self, key: Key<'_>, customer: u64, cents: u64) -> Result<u64, Fail> {
        let charge = move |connection: &Connection| {
            if !add(
                connection,
                SPEND,
                customer,
                cents.cast_signed(),
                PURSE.cast_signed(),
            )? {
                return Ok(Err(Fail::refused("not enough money")));
            }

            let sql = "INSERT INTO shop_payments (cents) VALUES (?1)";
            connection.prepare_cached(sql)?.execute([cents.cast_signed()])?;
            Ok(Ok(connection.last_insert_rowid().cast_unsigned()))
        };

        self.bank.act(key, charge).await
    }

    pub(super) async fn refund(&self, key: Key<'_>, customer: u64) -> StepResult {
        let refund = move |connection: &Connection, payment: u64| {
            let sql = "DELETE FROM shop_payments WHERE payment = ?1 RETURNING cents";
            let mut delete = connection.prepare_cached(sql)?;
            let cents: i64 = delete.query_row([payment.cast_signed()], |row| row.get(0))?;
            add(connection, SPEND, customer, -cents, i64::MAX).map(|_| Ok(()))
        };

        self.bank.undo(key, refund).await
    }

    pub(super) async fn sums(&self) -> saga::Result<Sums> {
        let customers = self.customers;
        let pieces = self.pieces;

        self.disk
            .read("sums", move |connection| {
                let sum = |sql| connection.query_row(sql, [], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)));
                let (spent, least, most): (i64, i64, i64) =
                    sum("SELECT coalesce(sum(cents), 0), coalesce(min(cents), 0), coalesce(max(cents), 0) FROM shop_spent")?;
                let (till, _, _) = sum("SELECT coalesce(sum(cents), 0), 0, 0 FROM shop_payments")?;

                let mut sums = Sums {
                    purses: customers * PURSE.cast_signed() - spent,
                    till,
                    is_overdrawn: least < 0 || most > PURSE.cast_signed(),
                    ..Sums::default()
                };

                let mut items = connection.prepare("SELECT item, pieces FROM shop_sold")?;
                let mut rows = items.query([])?;
                while let Some(row) = rows.next()? {
                    let item: i64 = row.get(0)?;
let sold: i64 = row.get(1)?;
                    sums.sold += sold;
                    sums.worth += sold * price(item.cast_unsigned()).cast_signed();
                    sums.is_overdrawn |= sold < 0 || sold > pieces;
                }

                Ok(sums)
            })
            .await
    }
}
