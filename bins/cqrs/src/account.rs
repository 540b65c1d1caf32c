//! A bank account, whose balance cannot become negative.

use cqrs::{Aggregate, Event, EventError, Kind};

#[derive(Clone, Debug, Default)]
pub(crate) struct Account {
    cents: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum AccountCommand {
    Deposit(u32),
    Withdraw(u32),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum AccountEvent {
    Deposited(u32),
    Withdrawn(u32),
}

/// The error for a withdrawal above the balance.
#[derive(Debug, PartialEq)]
pub(crate) struct InsufficientFunds;

impl AccountEvent {
    /// The change of the balance.
    pub(crate) fn change(self) -> i64 {
        match self {
            Self::Deposited(cents) => i64::from(cents),
            Self::Withdrawn(cents) => -i64::from(cents),
        }
    }
}

impl Event for AccountEvent {
    fn kind(&self) -> Kind {
        match self {
            Self::Deposited(_) => Kind::new("deposited", 1),
            Self::Withdrawn(_) => Kind::new("withdrawn", 1),
        }
    }

    fn encode(&self, payload: &mut Vec<u8>) -> Result<(), EventError> {
        let (Self::Deposited(cents) | Self::Withdrawn(cents)) = self;
        payload.extend_from_slice(&cents.to_le_bytes());
        Ok(())
    }

    fn decode(name: &str, version: u32, payload: &[u8]) -> Result<Self, EventError> {
        let cents = u32::from_le_bytes(payload.try_into().map_err(EventError::new)?);
        match (name, version) {
            ("deposited", 1) => Ok(Self::Deposited(cents)),
            ("withdrawn", 1) => Ok(Self::Withdrawn(cents)),
            _ => Err(EventError::unknown(name, version)),
        }
    }
}

impl Aggregate for Account {
    const CATEGORY: &'static str = "account";
    type Command = AccountCommand;
    type Event = AccountEvent;
    type Error = InsufficientFunds;

    fn handle(&self, command: &AccountCommand) -> Result<Vec<AccountEvent>, InsufficientFunds> {
        match *command {
            AccountCommand::Deposit(cents) => Ok(vec![AccountEvent::Deposited(cents)]),
            AccountCommand::Withdraw(cents) if u64::from(cents) > self.cents => Err(InsufficientFunds),
            AccountCommand::Withdraw(cents) => Ok(vec![AccountEvent::Withdrawn(cents)]),
        }
    }

    fn apply(&mut self, event: &AccountEvent) {
        self.cents = self.cents.saturating_add_signed(event.change());
    }
}

#[test]
fn a_withdrawal_above_the_balance_is_refused() {
    use cqrs::Scenario;

    let given = || Scenario::<Account>::given([AccountEvent::Deposited(100), AccountEvent::Withdrawn(30)]);
    given()
        .when(AccountCommand::Withdraw(70))
        .then([AccountEvent::Withdrawn(70)]);
    given()
        .when(AccountCommand::Withdraw(71))
        .then_refused(InsufficientFunds);
    given()
        .when(AccountCommand::Deposit(1))
        .then([AccountEvent::Deposited(1)]);
}
