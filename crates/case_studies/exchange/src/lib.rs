//! A stock exchange: an engine that matches orders, and a way to reach it over a bus that may lose messages.
//!
//! | | |
//! |---|---|
//! | [`Book`] | the orders of one symbol, in price-time priority |
//! | [`Exchange`] | the engine: traders, their cash and shares, and a book for each symbol; a pure function of its commands |
//! | [`journal`] | the executed commands, and an exchange that is rebuilt from them |
//! | [`Market`] | the engine with names of traders, and ids that they give their orders |
//! | [`Venue`] | the engine on a bus: receives orders, answers them, publishes trades and prices |
//! | [`Gateway`], [`Trader`] | the client: one answer for each order, even if messages are lost |
//! | [`Prices`] | the newest prices, for slow readers too |
//! | `http` | a service with accounts, a WebSocket and the page; feature `http` |
//! | `page` | books, trades and prices in a browser; feature `http` |
//!
//! A [`Trader`] hands a command to its [`Gateway`], which publishes the commands of all its traders in
//! batches, and repeats those that get no answer. The [`Venue`] passes each command to [`Exchange::apply`],
//! which checks its number and the balances of the trader, and matches the order against the [`Book`] of the
//! symbol. The owner of the venue writes the executed commands to the journal, and only then lets the venue
//! publish the answers.
//!
//! An order is a limit, post-only, immediate-or-cancel, fill-or-kill or market order; a resting order can be
//! replaced and cancelled. A trader never trades with themselves: their resting order leaves the book
//! instead. All numbers are integers: prices in ticks, quantities in shares.
//!
//! ```
//! use exchange::{Action, Answer, Command, Exchange, Kind, Order, Outcome, Placed, Reply, Setup, Side};
//!
//! let setup = Setup { traders: 2, symbols: vec!["ACME".into()], highest: 100_000, cash: 1_000_000, shares: 500 };
//! let mut exchange = Exchange::new(setup)?;
//! let mut say = |trader, side, kind, price| {
//!     let action = Action::Place(Order { side, kind, price, quantity: 10 });
//!     exchange.apply(&Command { trader, number: 1, symbol: 0, action }, |trade| assert_eq!(trade.price, 1_005))
//! };
//! say(0, Side::Sell, Kind::Limit, 1_005);
//! let Reply::New(answer) = say(1, Side::Buy, Kind::Limit, 1_010) else { unreachable!("the command is new") };
//! assert_eq!(answer.outcome, Outcome::Placed(Placed { filled: 10, value: 10_050, resting: None }));
//! assert_eq!((answer.cash.free, answer.shares.free), (989_950, 510));
//! # Ok::<(), backends::Error>(())
//! ```

mod accounts;
mod book;
mod engine;
mod gateway;
#[cfg(feature = "http")]
pub mod http;
pub mod journal;
#[cfg_attr(
    not(feature = "http"),
    expect(dead_code, unused_imports, reason = "the service uses all of it")
)]
mod market;
mod order;
#[cfg(feature = "http")]
pub mod page;
mod prices;
mod quote;
mod venue;
mod wire;

pub use accounts::{Accounts, Balance};
pub use book::{Book, Met};
pub use engine::{Action, Answer, Command, Exchange, Outcome, Reply, Setup, Trade};
pub use gateway::{Gateway, Trader};
pub use market::{ClientOrder, Market, PastTrade, Rejection, Status};
pub use order::{Kind, Order, OrderId, Placed, Refusal, Resting, Side};
pub use quote::{Prices, Quote};
pub use venue::{Batch, Venue};
