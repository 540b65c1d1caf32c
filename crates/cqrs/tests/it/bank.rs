//! Accounts, whose rules and events the tests share.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use cqrs::{Aggregate, Event, EventError, Kind, Projection, Recorded, Snapshot};

/// The time limit of everything that the tests wait for.
pub(crate) const SOON: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Account {
    pub(crate) balance: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum BankCommand {
    Deposit(u64),
    Withdraw(u64),
    /// Does nothing if the balance has this value.
    Reach(u64),
    Panic,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Happened {
    Deposited(u64),
    Withdrawn(u64),
}

#[derive(Debug, PartialEq)]
pub(crate) struct TooLittle;

impl Event for Happened {
    fn kind(&self) -> Kind {
        match self {
            Self::Deposited(_) => Kind::new("deposited", 1),
            Self::Withdrawn(_) => Kind::new("withdrawn", 1),
        }
    }

    fn encode(&self, payload: &mut Vec<u8>) -> Result<(), EventError> {
        let (Self::Deposited(amount) | Self::Withdrawn(amount)) = self;
        payload.extend(amount.to_le_bytes());
        Ok(())
    }

    fn decode(name: &str, version: u32, payload: &[u8]) -> Result<Self, EventError> {
        let amount = u64::from_le_bytes(payload.try_into().map_err(EventError::new)?);
        match (name, version) {
            ("deposited", 1) => Ok(Self::Deposited(amount)),
            ("withdrawn", 1) => Ok(Self::Withdrawn(amount)),
            _ => Err(EventError::unknown(name, version)),
        }
    }
}

impl Aggregate for Account {
    const CATEGORY: &'static str = "account";
    type Command = BankCommand;
    type Event = Happened;
    type Error = TooLittle;

    fn handle(&self, command: &BankCommand) -> Result<Vec<Happened>, TooLittle> {
        match *command {
            BankCommand::Deposit(amount) => Ok(vec![Happened::Deposited(amount)]),
            BankCommand::Withdraw(amount) if amount > self.balance => Err(TooLittle),
            BankCommand::Withdraw(amount) => Ok(vec![Happened::Withdrawn(amount)]),
            BankCommand::Reach(balance) if balance > self.balance => {
                Ok(vec![Happened::Deposited(balance - self.balance)])
            }
            BankCommand::Reach(_) => Ok(Vec::new()),
            BankCommand::Panic => panic!("a command's own"),
        }
    }

    fn apply(&mut self, event: &Happened) {
        match event {
            Happened::Deposited(amount) => self.balance += amount,
            Happened::Withdrawn(amount) => self.balance -= amount,
        }
    }
}

impl Snapshot for Account {
    const SCHEMA: u32 = 1;

    fn encode_state(&self, bytes: &mut Vec<u8>) -> Result<(), EventError> {
        bytes.extend(self.balance.to_le_bytes());
        Ok(())
    }

    fn decode_state(bytes: &[u8]) -> Result<Self, EventError> {
        let balance = u64::from_le_bytes(bytes.try_into().map_err(EventError::new)?);
        Ok(Self { balance })
    }
}

/// The balance of each account, and the number of events. It cannot apply the amount `cursed`.
#[derive(Debug, Default)]
pub(crate) struct Balances {
    pub(crate) accounts: BTreeMap<String, u64>,
    pub(crate) events: u64,
    pub(crate) total: u64,
    pub(crate) cursed: Arc<AtomicU64>,
}

impl Projection for Balances {
    fn apply(&mut self, event: &Recorded<'_>) -> Result<(), EventError> {
        let happened: Happened = event.decode()?;
        let (Happened::Deposited(amount) | Happened::Withdrawn(amount)) = happened;
        if amount == self.cursed.load(Ordering::Relaxed) {
            return Err(EventError::new("this amount is cursed"));
        }

        let balance = self.accounts.entry(event.key().to_owned()).or_default();
        match happened {
            Happened::Deposited(amount) => (*balance, self.total) = (*balance + amount, self.total + amount),
            Happened::Withdrawn(amount) => (*balance, self.total) = (*balance - amount, self.total - amount),
        }

        self.events += 1;
        Ok(())
    }
}
