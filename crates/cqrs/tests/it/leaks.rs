//! Aggregates and streams that have come and gone leave no memory behind, apart from their events.

#[path = "../../../backends/tests/shared/heap.rs"]
mod heap;

use std::{
    assert_matches,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use cqrs::{
    Aggregates, CommandError, CommandIds, EventHandler, HandlerError, HandlerResult, Memory, Reactor,
    Recorded,
};
use heap::{HELD, LARGEST_ALIGNED, assert_no_leak};
use tokio::task::unconstrained;

use crate::{
    bank::{Account, BankCommand, SOON},
    link::Link,
};

/// Fails every second call.
#[derive(Default)]
struct Flaky(AtomicBool);

impl EventHandler for Flaky {
    async fn handle(&self, _: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        if self.0.fetch_not(Relaxed) {
            return Ok(());
        }
        Err(HandlerError::transient("busy"))
    }
}

#[tokio::test]
async fn aggregates_that_were_evicted() {
    for is_immediate in [false, true] {
        let link = Link {
            is_immediate,
            ..Link::default()
        };
        let accounts = Aggregates::<Account, _>::builder(&link).capacity(64).build();

        assert_no_leak(async |account| {
            // A refusal stores no event.
            let result = accounts
                .execute(&account.to_string(), BankCommand::Withdraw(1))
                .await;
            assert_matches!(result, Err(CommandError::Refused(_)));
        })
        .await;
    }
}

/// glibc may never reuse the gap that an aligned block leaves between two cached states.
#[tokio::test]
async fn a_command_allocates_no_large_aligned_block() {
    let accounts = Aggregates::<Account, _>::new(&Link::default());

    LARGEST_ALIGNED.set(0);
    accounts.execute("ann", BankCommand::Deposit(1)).await.unwrap();

    let bytes = LARGEST_ALIGNED.get();
    assert!((1..=256).contains(&bytes), "{bytes} bytes");
}

#[tokio::test(start_paused = true)]
async fn streams_that_a_reactor_has_handled_after_a_failure() {
    let store = Memory::with_shards(1);
    let accounts = Aggregates::<Account, _>::new(&store);
    let reactor = Reactor::builder("mail")
        .start_at_beginning()
        .start(&store, &store, Flaky::default())
        .await
        .unwrap();

    assert_no_leak(async |account| {
        // The store keeps every event, so the command is not counted. No other task runs meanwhile.
        let key = account.to_string();
        let held = HELD.get();
        let position = unconstrained(accounts.execute(&key, BankCommand::Deposit(1)))
            .await
            .unwrap()
            .position;
        HELD.set(held);

        reactor.wait(position, SOON).await.unwrap();
    })
    .await;
}
