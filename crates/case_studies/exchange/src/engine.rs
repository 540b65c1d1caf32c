//! The matching engine: traders, their cash and shares, and the order books.
//!
//! A command is checked against the last command number of its trader, and against their free cash or shares.
//! Then the book of its symbol matches it, and each match moves cash and shares at once. What an order needs
//! while it rests in the book is *held*: the trader cannot spend it on another order.

use backends::{Error, ErrorKind, Result};
use hashbrown::HashSet;

use super::{
    accounts::{Accounts, Balance},
    book::{self, Book, MatchEvent},
    command::{Action, Command, Outcome, Reply, Response, Trade},
    order::{Kind, Order, OrderId, Refusal, Side},
    wire::{DecodeError, Wire},
};

/// The initial state of an exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    /// The number of traders; they are numbered from 0.
    pub traders: u32,
    /// The names of the symbols, of letters, digits, `-` and `_`. Commands refer to a symbol by its index in
    /// this list.
    pub symbols: Vec<String>,
    /// The highest price, in ticks, up to 2^24.
    pub max_price: u32,
    /// The initial cash of each trader, in ticks.
    pub cash: u64,
    /// The initial shares of each trader, for each symbol.
    pub shares: u64,
}

/// The matching engine: a pure function of its setup and the sequence of commands.
///
/// Traders cannot spend more than they have, since resting orders hold back what they need. The total cash
/// therefore never changes, and neither does the total number of shares of each symbol.
///
/// ```
/// use exchange::{Action, Command, Exchange, Kind, Order, Reply, Setup, Side};
///
/// let setup = Setup { traders: 1, symbols: vec!["ACME".into()], max_price: 1_000, cash: 10_000, shares: 0 };
/// let mut exchange = Exchange::new(setup)?;
/// let order = Order { side: Side::Buy, kind: Kind::Limit, price: 100, quantity: 5 };
/// let command = Command { trader: 0, number: 1, symbol: 0, action: Action::Place(order) };
///
/// assert!(matches!(exchange.apply(&command, |_| {}), Reply::New(_)));
/// assert!(matches!(exchange.apply(&command, |_| {}), Reply::Known(_))); // a repetition counts once
/// assert_eq!(exchange.accounts().cash(0).held, 500);
/// # Ok::<(), backends::Error>(())
/// ```
///
/// You can replace or cancel an order while it rests in the book. If a trader would trade with themselves,
/// their resting order is cancelled instead.
#[derive(Clone, Debug)]
pub struct Exchange {
    setup: Setup,
    books: Vec<Book>,
    accounts: Accounts,
    /// The last response of each trader.
    last_responses: Vec<Response>,
}

/// The maximum number of balances of shares (traders times symbols) that an exchange supports.
const MAX_BALANCES: u64 = 1 << 26;

impl Exchange {
    /// Opens an exchange with empty books.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid), with the reason, if the setup is not valid.
    pub fn new(setup: Setup) -> Result<Self> {
        setup.check()?;

        let Setup {
            traders,
            symbols,
            max_price,
            cash,
            shares,
        } = &setup;

        let accounts = Accounts::new(*traders, symbols.len(), *cash, *shares);
        let last_responses = (0..*traders)
            .map(|trader| initial_response(&accounts, trader))
            .collect();
        let books = symbols.iter().map(|_| Book::new(*max_price)).collect();

        Ok(Self {
            setup,
            books,
            accounts,
            last_responses,
        })
    }

    /// Executes a command, unless it is a repetition. Calls `on_trade` for each trade before it returns.
    pub fn apply(&mut self, command: &Command, mut on_trade: impl FnMut(Trade)) -> Reply {
        let symbol = command.symbol;
        self.execute(command, |side, event| {
            if let MatchEvent::Trade {
                order,
                price,
                quantity,
                ..
            } = event
            {
                on_trade(Trade {
                    symbol,
                    side,
                    order,
                    price,
                    quantity,
                });
            }
        })
    }

    /// Executes a command, unless it is a repetition. Calls `on_match` for each resting order that it
    /// matches, with the side of the incoming order.
    pub fn execute(&mut self, command: &Command, on_match: impl FnMut(Side, MatchEvent)) -> Reply {
        let Command {
            trader,
            number,
            symbol,
            action,
        } = *command;

        // An unknown trader is refused. `Reply::Known` is the reply to every command that is answered without
        // being executed, whether it is invalid or a repetition. Such a command does not belong in the
        // journal.
        let Some(last) = self.last_responses.get(trader as usize) else {
            return Reply::Known(Response {
                trader,
                number,
                outcome: Outcome::Refused(Refusal::Trader),
                cash: Balance::default(),
                shares: Balance::default(),
            });
        };

        // Only the command with the next number is executed. A repetition of the last one gets the same
        // response again, an older one gets none, and one that skips a number is refused.
        // `Resume` asks for the last response, whatever its own number is.
        if action == Action::Resume || number == last.number {
            return Reply::Known(*last);
        }

        if number < last.number {
            return Reply::Stale;
        }

        if number > last.number + 1 {
            return Reply::Known(Response {
                number,
                outcome: Outcome::Refused(Refusal::Number),
                ..*last
            });
        }

        let outcome = match action {
            _ if symbol as usize >= self.books.len() => Outcome::Refused(Refusal::Symbol),
            Action::Place(order) => self.place(trader, symbol, order, on_match),
            Action::Replace {
                order,
                price,
                quantity,
            } => self.replace(trader, symbol, order, price, quantity, on_match),
            Action::Cancel(order) => self.cancel(trader, symbol, order),
            // Unreachable: `Resume` has returned above. The refusal is a placeholder.
            Action::Resume => Outcome::Refused(Refusal::Unknown),
        };

        let cash = self.accounts.cash(trader);
        let shares = self.accounts.shares(trader, symbol);

        let response = Response {
            trader,
            number,
            outcome,
            cash,
            shares,
        };

        self.last_responses[trader as usize] = response;
        Reply::New(response)
    }

    /// Places an order if the trader can cover it. Settles its matches, and holds what its resting part
    /// needs.
    fn place(
        &mut self,
        trader: u32,
        symbol: u32,
        order: Order,
        mut on_match: impl FnMut(Side, MatchEvent),
    ) -> Outcome {
        let Order {
            side,
            kind,
            price,
            quantity,
        } = order;

        let Self { books, accounts, .. } = self;
        let book = &mut books[symbol as usize];

        // A buy needs free cash, and a sell needs free shares.
        let required = match (side, kind) {
            // A market order has no price, so it needs what the shares in the book cost.
            (Side::Buy, Kind::Market) => {
                let (_, cost) = book.fillable(trader, side, book.max_price(), quantity);
                cost
            }
            (Side::Buy, _) => u64::from(price) * u64::from(quantity),
            (Side::Sell, _) => quantity.into(),
        };
        if required > accounts.free(trader, symbol, side) {
            return Outcome::Refused(Refusal::Funds);
        }

        let placed = book.place(trader, order, |event| {
            accounts.settle(trader, symbol, side, event);
            on_match(side, event);
        });

        match placed {
            Ok(placed) => {
                if placed.resting.is_some() {
                    accounts.hold(trader, symbol, side, price, quantity - placed.filled);
                }
                Outcome::Placed(placed)
            }
            Err(refusal) => Outcome::Refused(refusal),
        }
    }

    /// Changes the price and the quantity of a resting order, which may then match.
    fn replace(
        &mut self,
        trader: u32,
        symbol: u32,
        order: OrderId,
        price: u32,
        quantity: u32,
        mut on_match: impl FnMut(Side, MatchEvent),
    ) -> Outcome {
        let Self { books, accounts, .. } = self;
        let book = &mut books[symbol as usize];
        let Some(old) = book.order(trader, order) else {
            return Outcome::Refused(Refusal::Unknown);
        };

        let side = old.side;
        // The new quantity includes the shares that have already traded.
        let already_traded = old.quantity - old.remaining;
        let remaining = quantity.saturating_sub(already_traded);

        // Release what the old order holds, so that the new one can use it. If the replacement is refused, it
        // is held again below.
        accounts.release(trader, symbol, side, old.price, old.remaining);

        let required = match side {
            Side::Buy => u64::from(price) * u64::from(remaining),
            Side::Sell => remaining.into(),
        };

        let replaced = if required > accounts.free(trader, symbol, side) {
            Err(Refusal::Funds)
        } else {
            let settle = |event| {
                accounts.settle(trader, symbol, side, event);
                on_match(side, event);
            };
            book.replace(trader, order, price, quantity, settle)
        };

        match replaced {
            Ok(placed) => {
                if placed.resting.is_some() {
                    accounts.hold(trader, symbol, side, price, remaining - placed.filled);
                }
                Outcome::Placed(placed)
            }
            Err(refusal) => {
                accounts.hold(trader, symbol, side, old.price, old.remaining);
                Outcome::Refused(refusal)
            }
        }
    }

    fn cancel(&mut self, trader: u32, symbol: u32, order: OrderId) -> Outcome {
        match self.books[symbol as usize].cancel(trader, order) {
            Some(resting) => {
                self.accounts
                    .release(trader, symbol, resting.side, resting.price, resting.remaining);
                Outcome::Cancelled(resting.remaining)
            }
            None => Outcome::Refused(Refusal::Unknown),
        }
    }

    /// Adds a trader, who gets the initial cash and shares, and returns the number.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if the exchange supports no more traders.
    pub fn add_trader(&mut self) -> Result<u32> {
        let trader = self.setup.traders;
        let setup = Setup {
            traders: trader + 1,
            ..self.setup.clone()
        };

        setup.check()?;
        self.setup = setup;
        self.accounts.add_trader(self.setup.cash, self.setup.shares);
        self.last_responses.push(initial_response(&self.accounts, trader));
        Ok(trader)
    }

    /// Adds a symbol, of which each trader gets the initial shares, and returns its index.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) for a name that is taken or malformed, and if the exchange supports no
    /// more symbols.
    pub fn add_symbol(&mut self, name: &str) -> Result<u32> {
        let mut setup = self.setup.clone();
        setup.symbols.push(name.to_owned());
        setup.check()?;
        self.setup = setup;
        self.accounts.add_symbol(self.setup.shares);
        self.books.push(Book::new(self.setup.max_price));
        Ok(self.books.len() as u32 - 1)
    }

    /// Writes the state without the setup: the last response of each trader, the balances, and the books.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        for response in &self.last_responses {
            response.write(out);
        }
        self.accounts.write(out);
        for book in &self.books {
            book.write(out);
        }
    }

    /// Reads what [`write`](Self::write) has written, into an exchange with the same setup.
    pub(super) fn read(&mut self, input: &mut &[u8]) -> Result<(), DecodeError> {
        for (trader, last) in (0..).zip(&mut self.last_responses) {
            *last = Response::read(input)?;
            if last.trader != trader {
                return Err(DecodeError::Malformed);
            }
        }

        self.accounts.read(input)?;
        for book in &mut self.books {
            *book = Book::read(self.setup.max_price, self.setup.traders, input)?;
        }

        // Bytes that decode may still be inconsistent. Later commands assume that the balances hold what the
        // resting orders need.
        self.audit().map_err(|_| DecodeError::Malformed)
    }

    /// The setup: the initial one, and the traders and symbols that were added.
    #[must_use]
    pub const fn setup(&self) -> &Setup {
        &self.setup
    }

    /// The book of a symbol, by its index in the setup.
    #[must_use]
    pub fn book(&self, symbol: u32) -> Option<&Book> {
        self.books.get(symbol as usize)
    }

    /// The balances of all traders.
    #[must_use]
    pub const fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// The last response of a trader.
    #[must_use]
    pub fn last(&self, trader: u32) -> Option<&Response> {
        self.last_responses.get(trader as usize)
    }

    /// Checks that the total cash and shares are those of the setup, that no book is crossed, and that the
    /// balances hold back exactly what the resting orders need.
    ///
    /// # Errors
    ///
    /// Describes the first violation.
    pub fn audit(&self) -> Result<(), String> {
        let Setup {
            traders,
            symbols,
            cash,
            shares,
            ..
        } = &self.setup;

        // Sum up what the resting orders need, in accounts that start empty.
        let mut held = Accounts::new(*traders, symbols.len(), 0, 0);
        for (symbol, book) in (0..).zip(&self.books) {
            let orders = book.orders(Side::Buy).chain(book.orders(Side::Sell));
            for (_, owner, order) in orders {
                held.add_held(owner, symbol, order);
            }

            if let (Some(bid), Some(ask)) = (book.best(Side::Buy), book.best(Side::Sell))
                && bid >= ask
            {
                return Err(format!(
                    "the order book of {} is crossed: the best bid {bid} is not below the best ask {ask}",
                    symbols[symbol as usize]
                ));
            }
        }

        self.accounts.audit(&held, *cash, *shares)
    }
}

impl Setup {
    fn check(&self) -> Result<()> {
        let balances = u64::from(self.traders) * self.symbols.len() as u64;
        if balances == 0 || balances > MAX_BALANCES {
            return Err(invalid_setup(
                "the number of traders times the number of symbols must be from 1 to 2^26",
            ));
        }

        let mut names = HashSet::new();
        for name in &self.symbols {
            let is_new = names.insert(name);
            if !is_new || !is_symbol_name(name) {
                return Err(invalid_setup(
                    "each symbol needs a unique name of 1 to 32 letters, digits, - and _",
                ));
            }
        }

        if !(1..=book::MAX_PRICE).contains(&self.max_price) {
            return Err(invalid_setup("the highest price must be from 1 to 2^24"));
        }

        // One trader may come to own everything, so the totals must fit into one balance.
        let largest_total = self.cash.max(self.shares).checked_mul(self.traders.into());
        if largest_total.is_none() {
            return Err(invalid_setup(
                "the total cash or shares of all traders are too large",
            ));
        }

        Ok(())
    }
}

fn is_symbol_name(name: &str) -> bool {
    (1..=32).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

fn invalid_setup(text: &str) -> Error {
    Error::new(ErrorKind::Invalid, "memory", "setup", text)
}

/// The last response of a trader who has sent no command. `Resume` returns it: its number 0 tells the trader
/// to begin with 1, and its outcome is a placeholder.
fn initial_response(accounts: &Accounts, trader: u32) -> Response {
    Response {
        trader,
        number: 0,
        outcome: Outcome::Refused(Refusal::Unknown),
        cash: accounts.cash(trader),
        shares: accounts.shares(trader, 0),
    }
}
