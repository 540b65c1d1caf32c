//! The matching engine: traders, their cash and shares, and the order books.

use backends::{Error, ErrorKind, Result};

use super::{
    accounts::{Accounts, Balance},
    book::{self, Book, Met},
    order::{Kind, Order, OrderId, Placed, Refusal, Side},
    wire::{Unreadable, Wire},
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
    pub highest: u32,
    /// The initial cash of each trader, in ticks.
    pub cash: u64,
    /// The initial shares of each trader, for each symbol.
    pub shares: u64,
}

/// A command of a trader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Command {
    /// The trader.
    pub trader: u32,
    /// The number of the command; each trader counts from 1. A repeated command is executed once.
    pub number: u64,
    /// The index of the symbol in [`Setup::symbols`].
    pub symbol: u32,
    /// What to do.
    pub action: Action,
}

/// What a command asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Places a new order.
    Place(Order),
    /// Changes the price or the quantity of a resting order: see [`Book::replace`].
    Replace {
        /// The order to change.
        order: OrderId,
        /// The new price.
        price: u32,
        /// The new quantity, including what has already traded.
        quantity: u32,
    },
    /// Cancels a resting order.
    Cancel(OrderId),
    /// Asks for the last answer again, when the client does not know the number of its last command. It has
    /// no number of its own.
    Resume,
}

/// The answer to a command: one for each number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Answer {
    /// The trader.
    pub trader: u32,
    /// The number of the command.
    pub number: u64,
    /// The result of the command.
    pub outcome: Outcome,
    /// The cash of the trader after the command.
    pub cash: Balance,
    /// The trader's shares of the symbol after the command, including trades with orders of others in the
    /// meantime.
    pub shares: Balance,
}

/// The result of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The order was accepted.
    Placed(Placed),
    /// The order left the book with this many shares untraded.
    Cancelled(u32),
    /// The command was refused and changed nothing.
    Refused(Refusal),
}

/// A trade between two orders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Trade {
    /// The index of the symbol.
    pub symbol: u32,
    /// The side of the incoming order.
    pub side: Side,
    /// The resting order, which set the price.
    pub order: OrderId,
    /// The price of the trade.
    pub price: u32,
    /// The number of shares.
    pub quantity: u32,
}

/// An answer, and whether its command was executed just now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The command was executed: it belongs in the journal.
    New(Answer),
    /// The command was not executed: it is a repetition, or it is invalid.
    Known(Answer),
    /// The command is older than the last one of its trader, so its answer is no longer awaited.
    Stale,
}

/// The matching engine: a pure function of its setup and the sequence of commands.
///
/// Traders cannot spend more than they have, since resting orders hold back what they need. The total cash
/// therefore never changes, and neither does the total number of shares of each symbol.
#[derive(Clone, Debug)]
pub struct Exchange {
    setup: Setup,
    books: Vec<Book>,
    accounts: Accounts,
    /// The last answer of each trader.
    last: Vec<Answer>,
}

/// The most balances of shares (traders times symbols) that an exchange supports.
const MOST: u64 = 1 << 26;

impl Setup {
    fn check(&self) -> Result<()> {
        let error = |text: &str| Err(Error::new(ErrorKind::Invalid, "memory", "setup", text));
        let Setup {
            traders,
            symbols,
            highest,
            cash,
            shares,
        } = self;

        let is_name = |name: &String| {
            let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            (1..=32).contains(&name.len()) && name.bytes().all(is_letter)
        };

        let balances = u64::from(*traders) * symbols.len() as u64;
        if balances == 0 || balances > MOST {
            return error("traders x symbols must be from 1 to 2^26");
        }

        if !symbols.iter().all(is_name) || (1..symbols.len()).any(|at| symbols[..at].contains(&symbols[at])) {
            return error("each symbol needs a unique name of 1 to 32 letters, digits, - and _");
        }

        if !(1..=book::HIGHEST).contains(highest) {
            return error("the highest price must be from 1 to 2^24");
        }

        if [cash, shares]
            .iter()
            .any(|each| each.checked_mul(u64::from(*traders)).is_none())
        {
            return error("the total cash or shares of all traders are too large");
        }

        Ok(())
    }
}

impl Exchange {
    /// Opens an exchange with empty books.
    ///
    /// # Errors
    ///
    /// `Invalid`, with the reason, if the setup is not valid.
    pub fn new(setup: Setup) -> Result<Self> {
        setup.check()?;

        let Setup {
            traders,
            symbols,
            highest,
            cash,
            shares,
        } = &setup;

        let accounts = Accounts::new(*traders, symbols.len(), *cash, *shares);
        let last = (0..*traders)
            .map(|trader| first_answer(&accounts, trader))
            .collect();
        let books = symbols.iter().map(|_| Book::new(*highest)).collect();

        Ok(Self {
            setup,
            books,
            accounts,
            last,
        })
    }

    /// Executes a command, unless it is a repetition. Calls `on_trade` for each trade before it returns.
    pub fn apply(&mut self, command: &Command, mut on_trade: impl FnMut(Trade)) -> Reply {
        let symbol = command.symbol;
        self.execute(command, |side, met| {
            if let Met::Trade {
                order,
                price,
                quantity,
                ..
            } = met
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

    /// The same, but calls `on_match` for each resting order that the command has met, with the side of the
    /// incoming order.
    pub fn execute(&mut self, command: &Command, on_match: impl FnMut(Side, Met)) -> Reply {
        let Command {
            trader,
            number,
            symbol,
            action,
        } = *command;

        let Some(last) = self.last.get(trader as usize) else {
            let outcome = Outcome::Refused(Refusal::Trader);
            let none = Balance::default();

            return Reply::Known(Answer {
                trader,
                number,
                outcome,
                cash: none,
                shares: none,
            });
        };

        if action == Action::Resume || number == last.number {
            return Reply::Known(*last);
        }

        if number < last.number {
            return Reply::Stale;
        }

        if number > last.number + 1 {
            return Reply::Known(Answer {
                number,
                outcome: Outcome::Refused(Refusal::Number),
                ..*last
            });
        }

        let outcome = match (self.books.get(symbol as usize), action) {
            (None, _) => Outcome::Refused(Refusal::Symbol),
            (_, Action::Place(order)) => self.place(trader, symbol, order, on_match),
            (
                _,
                Action::Replace {
                    order,
                    price,
                    quantity,
                },
            ) => self.replace(trader, symbol, order, price, quantity, on_match),
            (_, Action::Cancel(order)) => self.cancel(trader, symbol, order),
            (_, Action::Resume) => Outcome::Refused(Refusal::Unknown),
        };

        let cash = self.accounts.cash(trader);
        let shares = self.accounts.shares(trader, symbol);

        let answer = Answer {
            trader,
            number,
            outcome,
            cash,
            shares,
        };

        self.last[trader as usize] = answer;
        Reply::New(answer)
    }

    fn place(
        &mut self,
        trader: u32,
        symbol: u32,
        order: Order,
        mut on_match: impl FnMut(Side, Met),
    ) -> Outcome {
        let Order {
            side,
            kind,
            price,
            quantity,
        } = order;

        let Self { books, accounts, .. } = self;
        let book = &mut books[symbol as usize];

        let (price, needs) = match (side, kind) {
            (Side::Buy, Kind::Market) => {
                let highest = book.worst(side);
                (highest, book.reach(trader, side, highest, quantity).1)
            }
            (Side::Buy, _) => (price, u64::from(price) * u64::from(quantity)),
            (Side::Sell, _) => (price, quantity.into()),
        };

        if needs > accounts.free(trader, symbol, side) {
            return Outcome::Refused(Refusal::Funds);
        }

        let placed = book.place(trader, order, |met| {
            accounts.settle(trader, symbol, side, met);
            on_match(side, met);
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

    fn replace(
        &mut self,
        trader: u32,
        symbol: u32,
        order: OrderId,
        price: u32,
        quantity: u32,
        mut on_match: impl FnMut(Side, Met),
    ) -> Outcome {
        let Self { books, accounts, .. } = self;
        let book = &mut books[symbol as usize];
        let Some(before) = book.order(trader, order) else {
            return Outcome::Refused(Refusal::Unknown);
        };

        let side = before.side;
        let left = quantity.saturating_sub(before.whole - before.left);
        accounts.release(trader, symbol, side, before.price, before.left);

        let needs = match side {
            Side::Buy => u64::from(price) * u64::from(left),
            Side::Sell => left.into(),
        };

        let replaced = if needs > accounts.free(trader, symbol, side) {
            Err(Refusal::Funds)
        } else {
            let settle = |met| {
                accounts.settle(trader, symbol, side, met);
                on_match(side, met);
            };
            book.replace(trader, order, price, quantity, settle)
        };

        match replaced {
            Ok(placed) => {
                if placed.resting.is_some() {
                    accounts.hold(trader, symbol, side, price, left - placed.filled);
                }
                Outcome::Placed(placed)
            }
            Err(refusal) => {
                accounts.hold(trader, symbol, side, before.price, before.left);
                Outcome::Refused(refusal)
            }
        }
    }

    fn cancel(&mut self, trader: u32, symbol: u32, order: OrderId) -> Outcome {
        match self.books[symbol as usize].cancel(trader, order) {
            Some(resting) => {
                self.accounts
                    .release(trader, symbol, resting.side, resting.price, resting.left);
                Outcome::Cancelled(resting.left)
            }
            None => Outcome::Refused(Refusal::Unknown),
        }
    }

    /// Adds a trader, who gets the initial cash and shares, and returns the number.
    ///
    /// # Errors
    ///
    /// `Invalid` if the exchange supports no more traders.
    pub fn add_trader(&mut self) -> Result<u32> {
        let trader = self.setup.traders;
        let setup = Setup {
            traders: trader + 1,
            ..self.setup.clone()
        };

        setup.check()?;
        self.setup = setup;
        self.accounts.add_trader(self.setup.cash, self.setup.shares);
        self.last.push(first_answer(&self.accounts, trader));
        Ok(trader)
    }

    /// Adds a symbol, of which each trader gets the initial shares, and returns its index.
    ///
    /// # Errors
    ///
    /// `Invalid` for a name that is taken or malformed, and if the exchange supports no more symbols.
    pub fn add_symbol(&mut self, name: &str) -> Result<u32> {
        let mut setup = self.setup.clone();
        setup.symbols.push(name.to_owned());
        setup.check()?;
        self.setup = setup;
        self.accounts.add_symbol(self.setup.shares);
        self.books.push(Book::new(self.setup.highest));
        Ok(self.books.len() as u32 - 1)
    }

    /// Writes everything but the setup, with all on which later commands depend.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        self.last.iter().for_each(|answer| answer.write(out));
        self.accounts.write(out);
        self.books.iter().for_each(|book| book.write(out));
    }

    /// Reads what [`write`](Self::write) has written, into an exchange with the same setup.
    pub(super) fn read(&mut self, from: &mut &[u8]) -> Result<(), Unreadable> {
        for (trader, last) in (0..).zip(&mut self.last) {
            *last = Answer::read(from)?;
            if last.trader != trader {
                return Err(Unreadable::Wrong);
            }
        }

        self.accounts.read(from)?;
        for book in &mut self.books {
            *book = Book::read(self.setup.highest, self.setup.traders, from)?;
        }

        // Later commands rely on what is checked here.
        self.audit().map_err(|_| Unreadable::Wrong)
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

    /// The last answer of a trader.
    #[must_use]
    pub fn last(&self, trader: u32) -> Option<&Answer> {
        self.last.get(trader as usize)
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

        let mut held = Accounts::new(*traders, symbols.len(), 0, 0);
        for (symbol, book) in (0..).zip(&self.books) {
            let orders = book.orders(Side::Buy).chain(book.orders(Side::Sell));
            orders.for_each(|(_, owner, order)| held.need(owner, symbol, order));

            if let (Some(bid), Some(ask)) = (book.best(Side::Buy), book.best(Side::Sell))
                && bid >= ask
            {
                return Err(format!(
                    "{} is crossed: {bid} is bid and {ask} asked",
                    symbols[symbol as usize]
                ));
            }
        }

        self.accounts.audit(&held, *cash, *shares)
    }
}

/// The last answer of a trader who has sent no command.
fn first_answer(accounts: &Accounts, trader: u32) -> Answer {
    Answer {
        trader,
        number: 0,
        outcome: Outcome::Refused(Refusal::Unknown),
        cash: accounts.cash(trader),
        shares: accounts.shares(trader, 0),
    }
}
