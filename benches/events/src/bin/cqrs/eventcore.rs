//! eventcore with its own in-memory store.

use std::hint::black_box;

use eventcore::{
    CommandError, CommandLogic, CommandStreams, Event, NewEvents, RetryPolicy, StreamDeclarations, StreamId,
    execute,
};
use eventcore_memory::InMemoryEventStore;
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;

use crate::Work;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Deposited {
    account: StreamId,
    amount: u64,
}

impl Event for Deposited {
    fn stream_id(&self) -> &StreamId {
        &self.account
    }

    fn event_type_name() -> &'static str {
        "deposited"
    }
}

struct Deposit {
    account: StreamId,
    amount: u64,
    /// The number of events of the command.
    times: usize,
}

impl CommandStreams for Deposit {
    fn stream_declarations(&self) -> StreamDeclarations {
        StreamDeclarations::single(self.account.clone())
    }
}

impl CommandLogic for Deposit {
    type Event = Deposited;
    type State = u64;

    fn apply(&self, balance: u64, event: &Deposited) -> u64 {
        balance + event.amount
    }

    fn handle(&self, balance: u64) -> Result<NewEvents<Deposited>, CommandError> {
        black_box(balance);
        let event = || Deposited {
            account: self.account.clone(),
            amount: self.amount,
        };
        Ok((0..self.times).map(|_| event()).collect::<Vec<_>>().into())
    }
}

pub(crate) fn measure(runtime: &Runtime, work: &Work) -> f64 {
    let store = &InMemoryEventStore::new();
    let deposit = |account: &str, times| {
        let account = StreamId::try_new(account.to_owned()).expect("it is a name");
        let command = Deposit {
            account,
            amount: 5,
            times,
        };
        async move {
            execute(store, command, RetryPolicy::new())
                .await
                .expect("it takes money")
        }
    };
    runtime.block_on(async {
        for account in work.long() {
            deposit(account, work.before).await;
        }
    });
    work.time(runtime, async {
        for account in work.keys() {
            black_box(deposit(black_box(account), 1).await);
        }
    })
}
