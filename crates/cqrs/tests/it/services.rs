//! Code that services write and that has to compile, with a store that is chosen at run time: in a spawned
//! task, and in the handler of a web server.

use std::{sync::Arc, time::Duration};

use cqrs::{Aggregates, CommandId, EventStore, Feed, Memory, SharedStore, StreamId, View};
use testkit::answered;

use crate::bank::{Account, Balances, BankCommand};

#[derive(Clone)]
struct Bank {
    store: SharedStore,
    accounts: Aggregates<Account, SharedStore>,
    balances: View<Balances>,
}

async fn deposit(bank: Bank) -> u64 {
    let done = bank.accounts.execute("a", BankCommand::Deposit(1)).await.unwrap();
    let again = bank
        .accounts
        .execute_once(CommandId(7), "a", BankCommand::Deposit(2))
        .await
        .unwrap();

    assert!(done.version < again.version);
    assert_eq!(bank.accounts.current("a").await.unwrap().version, again.version);
    Feed::health(&bank.store).await.unwrap();

    let stream = StreamId::new("account", "a").unwrap();
    assert!(
        !EventStore::read(&bank.store, &stream, 0, 10)
            .await
            .unwrap()
            .is_empty()
    );

    // Without a time limit.
    bank.balances
        .read_after(again.position, Duration::MAX, |balances| balances.accounts["a"])
        .await
        .unwrap()
}

#[tokio::test]
async fn a_bank_whose_store_is_chosen_at_run_time_serves_requests() {
    let store: SharedStore = Arc::new(Memory::new());
    let accounts = Aggregates::new(&store);
    let balances = View::follow(&store, Balances::default());

    let bank = Bank {
        store,
        accounts,
        balances,
    };

    let accounts = bank.accounts.clone();
    let first = tokio::spawn(async move {
        accounts
            .execute("a", BankCommand::Deposit(4))
            .await
            .unwrap()
            .version
    });
    assert_eq!(first.await.unwrap(), 1);
    assert_eq!(answered(deposit, bank).await, 7);
}
