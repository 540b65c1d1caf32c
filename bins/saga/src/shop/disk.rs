//! Accounts and stock in SQLite tables beside the saga log.
//!
//! A row has the total that was taken from an item's stock or from an account, so there are no rows at the
//! start. Each change runs in the transaction of a *barrier*, which remembers the keys of calls, so that a
//! repeated call has no second effect. The barrier rolls the change back if the step refuses.
//!
//! The closures for barriers return nested results: the outer one is SQLite's, and the inner one the step's.

use backends::{
    Disk,
    rusqlite_0_39::rusqlite::{self, Connection, params},
};
use saga::{HandlerError, HandlerResult, Key, rusqlite_0_39::DiskBarrier};

use super::{INITIAL_BALANCE, Totals};
use crate::{args::ShopArgs, catalog::price};

const MIGRATIONS: &[&str] = &["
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
    initial_stock: i64,
}

impl OnDisk {
    pub(crate) async fn open(disk: &Disk, args: &ShopArgs) -> saga::Result<Self> {
        disk.migrate("shop", MIGRATIONS).await?;

        Ok(Self {
            disk: disk.clone(),
            stock: DiskBarrier::open(disk.clone(), "stock").await?,
            bank: DiskBarrier::open(disk.clone(), "bank").await?,
            customers: args.accounts.cast_signed(),
            initial_stock: args.pieces.cast_signed(),
        })
    }
}

/// Adds `amount` to the row `id` by `sql`, which is `SELL` or `SPEND`. Returns the new total.
fn add_to_total(connection: &Connection, sql: &str, id: u64, amount: i64) -> rusqlite::Result<i64> {
    let values = params![id.cast_signed(), amount];
    connection
        .prepare_cached(sql)?
        .query_row(values, |row| row.get(0))
}

const SELL: &str = "INSERT INTO shop_sold VALUES (?1, ?2)
    ON CONFLICT DO UPDATE SET pieces = pieces + ?2 RETURNING pieces";
const SPEND: &str = "INSERT INTO shop_spent VALUES (?1, ?2)
    ON CONFLICT DO UPDATE SET cents = cents + ?2 RETURNING cents";

impl OnDisk {
    /// Takes one piece of `item` from the stock. `release` undoes that.
    pub(super) async fn reserve(&self, key: Key<'_>, item: u64) -> HandlerResult {
        let initial_stock = self.initial_stock;
        let reserve = move |connection: &Connection| {
            let sold = add_to_total(connection, SELL, item, 1)?;
            if sold > initial_stock {
                return Ok(Err(HandlerError::permanent("sold out")));
            }
            Ok(Ok(()))
        };

        self.stock.act(key, reserve).await
    }

    pub(super) async fn release(&self, key: Key<'_>, item: u64) -> HandlerResult {
        self.stock
            .undo(key, move |connection, ()| {
                add_to_total(connection, SELL, item, -1)?;
                Ok(Ok(()))
            })
            .await
    }

    /// Takes `cents` from the account of a customer, and returns the id of the payment.
    pub(super) async fn charge(&self, key: Key<'_>, customer: u64, cents: u64) -> HandlerResult<u64> {
        let charge = move |connection: &Connection| {
            let spent = add_to_total(connection, SPEND, customer, cents.cast_signed())?;
            if spent > INITIAL_BALANCE.cast_signed() {
                return Ok(Err(HandlerError::permanent("not enough money")));
            }

            let sql = "INSERT INTO shop_payments (cents) VALUES (?1)";
            connection.prepare_cached(sql)?.execute([cents.cast_signed()])?;
            Ok(Ok(connection.last_insert_rowid().cast_unsigned()))
        };

        self.bank.act(key, charge).await
    }

    pub(super) async fn refund(&self, key: Key<'_>, customer: u64) -> HandlerResult {
        // The barrier passes in what `charge` has returned: the id of the payment.
        let refund = move |connection: &Connection, payment: u64| {
            let sql = "DELETE FROM shop_payments WHERE payment = ?1 RETURNING cents";
            let mut delete = connection.prepare_cached(sql)?;
            let cents: i64 = delete.query_row([payment.cast_signed()], |row| row.get(0))?;
            add_to_total(connection, SPEND, customer, -cents)?;
            Ok(Ok(()))
        };

        self.bank.undo(key, refund).await
    }

    /// The pieces of the item that earlier runs have sold most often.
    pub(crate) async fn max_sold(&self) -> saga::Result<u64> {
        let sql = "SELECT coalesce(max(pieces), 0) FROM shop_sold";
        let read = |connection: &Connection| connection.query_row(sql, [], |row| row.get::<_, i64>(0));
        Ok(self.disk.read("sums", read).await?.unsigned_abs())
    }

    pub(super) async fn totals(&self) -> saga::Result<Totals> {
        let customers = self.customers;
        let initial_stock = self.initial_stock;

        let read = move |connection: &Connection| {
            let mut totals = money_totals(connection, customers)?;
            add_sales(connection, initial_stock, &mut totals)?;
            Ok(totals)
        };
        self.disk.read("sums", read).await
    }
}

/// The totals of the customers' balances and of the payments.
fn money_totals(connection: &Connection, customers: i64) -> rusqlite::Result<Totals> {
    let initial_balance = INITIAL_BALANCE.cast_signed();
    let query_number = |sql: &str| connection.query_row(sql, [], |row| row.get::<_, i64>(0));

    let spent = query_number("SELECT coalesce(sum(cents), 0) FROM shop_spent")?;
    let min_spent = query_number("SELECT coalesce(min(cents), 0) FROM shop_spent")?;
    let max_spent = query_number("SELECT coalesce(max(cents), 0) FROM shop_spent")?;

    Ok(Totals {
        balances: customers * initial_balance - spent,
        revenue: query_number("SELECT coalesce(sum(cents), 0) FROM shop_payments")?,
        // A negative total means that a customer was refunded more than was charged.
        is_overdrawn: min_spent < 0 || max_spent > initial_balance,
        ..Totals::default()
    })
}

/// Adds the number and the value of the pieces that were sold to `totals`.
fn add_sales(connection: &Connection, initial_stock: i64, totals: &mut Totals) -> rusqlite::Result<()> {
    let mut items = connection.prepare("SELECT item, pieces FROM shop_sold")?;
    let mut rows = items.query([])?;

    while let Some(row) = rows.next()? {
        let item: i64 = row.get(0)?;
        let sold: i64 = row.get(1)?;

        totals.sold += sold;
        totals.sold_value += sold * price(item.cast_unsigned()).cast_signed();
        totals.is_overdrawn |= sold < 0 || sold > initial_stock;
    }

    Ok(())
}
