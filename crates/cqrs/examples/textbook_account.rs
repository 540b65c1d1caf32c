//! Event-sourced accounts. Only the log of events is stored. The write side loads an account from it, decides
//! on a command, and appends the new event. The read side follows the log to answer another question.
//!
//! Run it with `cargo run -p cqrs --example textbook_account`.
#![expect(clippy::print_stdout, reason = "an example")]

#[derive(Clone, Copy, Debug)]
pub(crate) enum Command {
    Deposit(u64),
    Withdraw(u64),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Event {
    Deposited(u64),
    Withdrawn(u64),
}

/// The events of all accounts, each with the name of its account.
pub(crate) type Log = Vec<(&'static str, Event)>;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Account {
    pub(crate) balance: u64,
    /// The number of events that the account had when it was loaded.
    pub(crate) version: u64,
}

pub(crate) fn load(log: &Log, name: &str) -> Account {
    let mut account = Account::default();
    for (_, event) in log.iter().filter(|(owner, _)| *owner == name) {
        match event {
            Event::Deposited(cents) => account.balance += cents,
            Event::Withdrawn(cents) => account.balance -= cents,
        }
        account.version += 1;
    }
    account
}

/// A command may be rejected. An event is a fact, and is never changed.
pub(crate) fn decide(account: Account, command: Command) -> Result<Event, &'static str> {
    match command {
        Command::Deposit(cents) => Ok(Event::Deposited(cents)),
        Command::Withdraw(cents) if cents > account.balance => Err("not enough money"),
        Command::Withdraw(cents) => Ok(Event::Withdrawn(cents)),
    }
}

/// Appends only if the account is still at the version that the decision was based on. After a conflict, load
/// the account and decide again.
pub(crate) fn append(
    log: &mut Log,
    name: &'static str,
    expected: u64,
    event: Event,
) -> Result<(), &'static str> {
    if load(log, name).version != expected {
        return Err("conflict");
    }
    log.push((name, event));
    Ok(())
}

/// A read model: all money that has moved. You can add it later, and it still covers the whole history.
#[derive(Debug, Default)]
pub(crate) struct Turnover {
    pub(crate) cents: u64,
    /// The number of events that it has read from the log.
    position: usize,
}

impl Turnover {
    pub(crate) fn catch_up(&mut self, log: &Log) {
        for (_, Event::Deposited(cents) | Event::Withdrawn(cents)) in &log[self.position..] {
            self.cents += cents;
        }
        self.position = log.len();
    }
}

fn main() -> Result<(), &'static str> {
    let mut log = Log::new();
    let mut turnover = Turnover::default();

    let deposit = decide(load(&log, "alice"), Command::Deposit(500))?;
    append(&mut log, "alice", 0, deposit)?;
    turnover.catch_up(&log);

    // Two writers see the same balance of 500. Without the version check, both would withdraw 400.
    let account = load(&log, "alice");
    for writer in ["first", "second"] {
        let event = decide(account, Command::Withdraw(400))?;
        let result = append(&mut log, "alice", account.version, event);
        println!("{writer} writer: {result:?}");
    }
    let retry = decide(load(&log, "alice"), Command::Withdraw(400));
    println!("second writer, after loading again: {retry:?}");

    println!("the read model lags behind: {turnover:?}");
    turnover.catch_up(&log);
    println!("and catches up: {turnover:?}");
    Ok(())
}
