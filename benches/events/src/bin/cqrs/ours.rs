//! The aggregates of this workspace, with events as bytes.

use std::hint::black_box;

use cqrs::{Aggregate, Aggregates, Event, EventError, Kind, Memory};
use tokio::runtime::Runtime;

use crate::Work;

#[derive(Clone, Default)]
struct Account {
    balance: u64,
}

enum Command {
    Deposit(u64),
    Fill(usize),
}

struct Deposited(u64);

impl Event for Deposited {
    fn kind(&self) -> Kind {
        Kind::new("deposited", 1)
    }

    fn encode(&self, payload: &mut Vec<u8>) -> Result<(), EventError> {
        payload.extend_from_slice(&self.0.to_le_bytes());
        Ok(())
    }

    fn decode(_: &str, _: u32, payload: &[u8]) -> Result<Self, EventError> {
        payload
            .try_into()
            .map(|bytes| Self(u64::from_le_bytes(bytes)))
            .map_err(EventError::new)
    }
}

impl Aggregate for Account {
    const CATEGORY: &'static str = "account";
    type Command = Command;
    type Event = Deposited;
    type Error = ();

    fn handle(&self, command: &Command) -> Result<Vec<Deposited>, ()> {
        match *command {
            Command::Deposit(amount) => Ok(vec![Deposited(amount)]),
            Command::Fill(count) => Ok((0..count).map(|_| Deposited(1)).collect()),
        }
    }

    fn apply(&mut self, event: &Deposited) {
        self.balance += event.0;
    }
}

pub(crate) fn measure(runtime: &Runtime, work: &Work) -> f64 {
    let accounts = Aggregates::<Account, _>::new(&Memory::new());
    runtime.block_on(async {
        for account in work.long() {
            accounts
                .execute(account, Command::Fill(work.before))
                .await
                .expect("it is filled");
        }
    });
    work.time(runtime, async {
        for account in work.keys() {
            black_box(
                accounts
                    .execute(black_box(account), Command::Deposit(5))
                    .await
                    .expect("it takes money"),
            );
        }
    })
}
