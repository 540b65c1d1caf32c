//! The workload: clients that send commands, and the invariants at the end. The *oracle* sums up the commands
//! that were acknowledged; the stored events and the read models must agree with it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bench::{
    __private::format::grouped, BoxError, Check, Class, Completion, Durability, Keys, Label, Measurement,
    Outcome, Rng, RunFacts, Stage, Unit, Workload,
};
use clock::{Clock, PreciseClock};
use cqrs::{Aggregates, CommandError, CommandResult, Error, EventStore, Follower, View};
use parking_lot::Mutex;

use crate::{
    account::{Account, AccountCommand, AccountEvent},
    check::{Logs, Oracle, Tally},
    decimal_key,
    order::{Item, Order, OrderEvent, Step},
    read_models::{Balances, Sales},
};

/// The run fails if a read model has not caught up within this time.
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(1);

/// Commands on the accounts and the orders of a shop. `S` is the event store.
pub(crate) struct ShopWorkload<S>(pub(crate) Arc<RunState<S>>);

/// The state of a run, which the report also uses.
pub(crate) struct RunState<S> {
    pub(crate) store: S,
    pub(crate) accounts: Aggregates<Account, S>,
    pub(crate) orders: Aggregates<Order, S>,
    /// The read model of the accounts.
    pub(crate) balances: View<Balances>,
    /// The read model of the orders.
    pub(crate) sales: View<Sales>,
    /// Draws the account of a command.
    pub(crate) keys: Keys,
    /// The number of the first order of this run.
    pub(crate) first_order: u64,
    pub(crate) oracle: Oracle,
    /// A client reads back every Nth of its commands on accounts.
    pub(crate) read_back_every: u64,
    /// Times these reads.
    pub(crate) reads: Stage,
    /// The number of reads that did not show the write that they waited for.
    pub(crate) stale: AtomicU64,
    /// The number of commands since the warm-up that were done.
    pub(crate) done: AtomicU64,
    /// The number of those that were refused, and so stored nothing.
    pub(crate) refused: AtomicU64,
    pub(crate) durability: Durability,
    pub(crate) end: Mutex<FinalState>,
}

/// The state after the last command.
#[derive(Debug, Default)]
pub(crate) struct FinalState {
    pub(crate) streams: usize,
    pub(crate) events: u64,
    /// How long the read models took to catch up.
    pub(crate) catch_up_time: Duration,
    /// How long it took after that to see that the store has no further event.
    pub(crate) idle_time: Duration,
}

pub(crate) struct Client {
    /// A buffer for the key of the current command.
    key: String,
    account_commands: u64,
}

#[derive(Clone, Copy, Debug, Hash)]
pub(crate) enum Input {
    Account {
        account: u64,
        cents: u32,
        is_deposit: bool,
    },
    Order {
        order: u64,
        step: Step,
    },
}

pub(crate) enum Output {
    Done,
    /// The command was accepted without an event.
    NoEvents,
    Refused,
    Failed(Error),
}

// Indexes into `classes`.
const DONE: u8 = 0;
const REFUSED: u8 = 1;
const FAILED: u8 = 2;

impl<S: EventStore + Clone + 'static> RunState<S> {
    /// Reads the account from its read model after a command, and counts it as stale if the command is
    /// missing.
    async fn read_back(&self, account: u64, result: &CommandResult<AccountEvent>) -> Result<(), Error> {
        let version = |balances: &Balances| {
            balances
                .accounts
                .get(account as usize)
                .map(|balance| balance.version)
        };

        let read = self
            .reads
            .time(
                self.balances
                    .read_after(result.position, CATCH_UP_TIMEOUT, version),
            )
            .await?;

        // `read` is the version of the account in the read model, which must include the command.
        if read.is_none_or(|read| read < result.version) {
            self.stale.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Waits until both read models have all stored events, and records how long that took.
    async fn catch_up(&self) -> cqrs::Result<()> {
        let clock = PreciseClock::new();
        let start = clock.now();
        let mut caught_up_at = start;

        let read_models: [&Follower; 2] = [&self.balances, &self.sales];
        for read_model in read_models {
            for shard in 0..self.store.capability().shards {
                // A store does not tell where a log ends, only whether an event follows a position.
                loop {
                    let seen = read_model.status().seen.at(shard);
                    let unseen = self.store.read_shard(shard, seen, 1).await?;
                    let Some(next) = unseen.get(0).map(|event| event.position()) else {
                        break;
                    };

                    read_model.wait(next, CATCH_UP_TIMEOUT).await?;
                    caught_up_at = clock.now();
                }
            }
        }

        let mut end = self.end.lock();
        end.catch_up_time = caught_up_at.since(start);
        end.idle_time = clock.now().since(caught_up_at);
        Ok(())
    }

    /// Waits until the read models have caught up, and compares the oracle, the stored events and them.
    async fn check(&self, run: &RunFacts) -> cqrs::Result<Vec<Check>> {
        // Reads and sums up all stored events. `logs.fault` says if their order is wrong.
        let logs = Logs::read(&self.store).await?;
        self.balances.wait(logs.end.clone(), CATCH_UP_TIMEOUT).await?;
        self.sales.wait(logs.end.clone(), CATCH_UP_TIMEOUT).await?;

        let acknowledged_tally = self.oracle.tally();
        let stored = &logs.tally;

        // An interrupted command may have been executed without a response. The store may then have more
        // events than the oracle, and the read models are compared with the store instead.
        let may_have_unacknowledged = run.interrupted && stored.events != acknowledged_tally.events;
        let (matches_store, expected) = if may_have_unacknowledged {
            (stored.events > acknowledged_tally.events, stored)
        } else {
            (*stored == acknowledged_tally, &acknowledged_tally)
        };

        {
            let mut end = self.end.lock();
            end.streams = logs.streams;
            end.events = stored.events;
        }

        let acknowledged = grouped(acknowledged_tally.events);
        let stored_count = grouped(stored.events);
        let ordering = logs
            .fault
            .as_deref()
            .unwrap_or("each stream in order, each log without a gap");
        let storage = Check::new(
            Label::new(
                "acknowledged_is_stored",
                "what was acknowledged is stored, and nothing else",
            ),
            matches_store && logs.fault.is_none(),
            format!("{acknowledged} events acknowledged, {stored_count} stored; {ordering}"),
        );

        let stale = self.stale.load(Ordering::Relaxed);
        let freshness = Check::new(
            Label::new("no_stale_read", "no read missed the write that it waited for"),
            stale == 0,
            format!("{} stale reads", grouped(stale)),
        );

        let [accounts, orders] = self.check_read_models(expected);
        Ok(vec![storage, accounts, orders, freshness])
    }

    /// Compares the read models of accounts and of orders with `expected`.
    fn check_read_models(&self, expected: &Tally) -> [Check; 2] {
        let balances = self
            .balances
            .read(|balances| balances.accounts.iter().map(|balance| balance.cents).collect());
        let (products, open_orders) = self
            .sales
            .read(|sales| (sales.products.clone(), sales.open_orders()));
        // `Tally::new` needs a number of events, which the read models do not count. That field is not
        // compared.
        let found = Tally::new(balances, products, expected.events);

        // A read model parks a stream whose event it cannot apply.
        let parked = self.balances.parked().len() + self.sales.parked().len();
        let wrong_accounts = count_differences(&expected.accounts, &found.accounts);
        let accounts = Check::new(
            Label::new("accounts_match", "the read model of accounts equals the oracle")
                .shown_as("the read model of accounts matches the commands"),
            found.accounts == expected.accounts && parked == 0,
            format!(
                "{} accounts, {wrong_accounts} differ, {parked} streams parked",
                grouped(found.accounts.len() as u64)
            ),
        );

        let wrong_products = count_differences(&expected.products, &found.products);
        let orders = Check::new(
            Label::new("orders_match", "the read model of orders equals the oracle")
                .shown_as("the read model of orders matches the commands"),
            found.products == expected.products && open_orders == expected.open_orders(),
            format!(
                "{} products, {wrong_products} differ; {} orders in progress",
                found.products.len(),
                grouped(open_orders)
            ),
        );

        [accounts, orders]
    }
}

impl<S: EventStore + Clone + 'static> Workload for ShopWorkload<S> {
    type Worker = Client;
    type Input = Input;
    type Output = Output;

    fn classes(&self) -> &'static [Class] {
        const {
            &[
                Class::success("done"),
                Class::rejected("refused"),
                Class::error("failed"),
            ]
        }
    }

    fn unit(&self) -> Unit {
        Unit::new("commands")
    }

    async fn worker(&self, _id: usize) -> Result<Client, BoxError> {
        Ok(Client {
            key: String::new(),
            account_commands: 0,
        })
    }

    /// Of ten commands, six change accounts, and four take one order through all its steps.
    fn input(&self, index: u64, rng: &mut Rng) -> Input {
        // Commands 6 to 9 of each ten are steps 0 to 3. One order in eight is cancelled instead of shipped.
        if let Some(step) = (index % 10).checked_sub(6) {
            let order = self.0.first_order + index / 10;
            // The price is a pseudo-random function of the order, so it also decides which orders are
            // cancelled.
            let is_cancelled = Item::of_order(order).cents.is_multiple_of(8);
            let step = if step == 3 && is_cancelled {
                Step::Cancel
            } else {
                Step::ALL[step as usize]
            };

            return Input::Order { order, step };
        }

        let account = self.0.keys.choose(rng);
        let random = rng.next_u64();

        Input::Account {
            account,
            cents: (random as u32) % 10_000 + 1,
            // The top four bits make nine of sixteen commands deposits, so that balances grow slowly.
            is_deposit: random >> 60 < 9,
        }
    }

    async fn op(&self, client: &mut Client, input: &Input) -> Output {
        let shop = &*self.0;
        match *input {
            Input::Account {
                account,
                cents,
                is_deposit,
            } => {
                // This replaces the previous content of the buffer.
                decimal_key::write(&mut client.key, account);

                let command = if is_deposit {
                    AccountCommand::Deposit(cents)
                } else {
                    AccountCommand::Withdraw(cents)
                };

                let result = match shop.accounts.execute(&client.key, command).await {
                    Ok(result) => result,
                    Err(error) => return Output::from_error(error),
                };

                client.account_commands += 1;

                if client.account_commands.is_multiple_of(shop.read_back_every)
                    && let Err(error) = shop.read_back(account, &result).await
                {
                    // A read that fails, for example by a timeout, has not shown the write either.
                    shop.stale.fetch_add(1, Ordering::Relaxed);
                    return Output::Failed(error);
                }

                if result.events.is_empty() {
                    Output::NoEvents
                } else {
                    Output::Done
                }
            }
            Input::Order { order, step } => {
                decimal_key::write(&mut client.key, order);
                let command = OrderEvent {
                    step,
                    item: Item::of_order(order),
                };

                match shop.orders.execute(&client.key, command).await {
                    Ok(_) => Output::Done,
                    Err(error) => Output::from_error(error),
                }
            }
        }
    }

    /// Adds each command that stored an event to the oracle.
    fn settle(&self, _: &mut Client, input: Input, output: Output) -> Outcome {
        match output {
            Output::Done | Output::NoEvents => _ = self.0.done.fetch_add(1, Ordering::Relaxed),
            Output::Refused => _ = self.0.refused.fetch_add(1, Ordering::Relaxed),
            Output::Failed(_) => {}
        }

        match output {
            Output::Done => {
                match input {
                    Input::Account {
                        account,
                        cents,
                        is_deposit,
                    } => {
                        let event = if is_deposit {
                            AccountEvent::Deposited(cents)
                        } else {
                            AccountEvent::Withdrawn(cents)
                        };
                        self.0.oracle.record_account_event(account, event);
                    }
                    Input::Order { order, step } => self.0.oracle.record_order_step(order, step),
                }

                Outcome::Class(DONE)
            }
            Output::NoEvents => Outcome::Class(DONE),
            Output::Refused => Outcome::Class(REFUSED),
            Output::Failed(error) => Outcome::Error(FAILED, error.to_string().into()),
        }
    }

    async fn drain(&self) {
        // `checks` waits again, and reports a read model that does not catch up.
        let _ = self.0.catch_up().await;
    }

    fn begin_measurement(&self) {
        self.0.done.store(0, Ordering::Relaxed);
        self.0.refused.store(0, Ordering::Relaxed);
        self.0.reads.reset();
        *self.0.end.lock() = FinalState::default();
    }

    /// The clock runs until the read models have the events of all commands.
    fn completed(&self) -> Option<Completion> {
        let answered = self.0.done.load(Ordering::Relaxed) + self.0.refused.load(Ordering::Relaxed);
        let completion = Completion::new("commands", answered);
        Some(completion.with_idle(self.0.end.lock().idle_time))
    }

    fn durability(&self) -> Option<Durability> {
        Some(self.0.durability.clone())
    }

    fn checks(&self, run: &RunFacts) -> Vec<Check> {
        let checked = binkit::wait(self.0.check(run));
        checked.unwrap_or_else(|error| {
            let name = Label::new(
                "read_models_catch_up",
                "the read models come to the end of the log",
            )
            .shown_as("the read models catch up with the log");
            vec![Check::new(name, false, error.to_string())]
        })
    }

    fn measures(&self) -> Vec<Measurement> {
        vec![
            Measurement::count("stale_reads", "stale reads", self.0.stale.load(Ordering::Relaxed)),
            Measurement::time(
                "read_model_lag",
                "lag of the read models",
                self.0.end.lock().catch_up_time,
            ),
            Measurement::outcome("done", self.0.done.load(Ordering::Relaxed)),
            Measurement::outcome("refused", self.0.refused.load(Ordering::Relaxed)),
        ]
    }
}

impl Output {
    fn from_error<E>(error: CommandError<E>) -> Self {
        match error {
            CommandError::Failed(error) => Self::Failed(error),
            // `Refused` is the only other variant of this non-exhaustive enum.
            _ => Self::Refused,
        }
    }
}

/// Counts the positions at which the lists differ. It is only for the text of an invariant, and ignores a
/// difference in length.
fn count_differences<T: PartialEq>(expected: &[T], found: &[T]) -> usize {
    expected
        .iter()
        .zip(found)
        .filter(|(expected, found)| expected != found)
        .count()
}
