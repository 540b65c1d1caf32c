//! [`Exchange`]: crate::Exchange
//! [`Venue`]: crate::Venue
//! [`Gateway`]: crate::Gateway
//! [`journal`]: crate::journal
//! [`venue.rs`]: ../src/exchange/venue.rs.html
//! [`gateway.rs`]: ../src/exchange/gateway.rs.html
//! [`quote.rs`]: ../src/exchange/quote.rs.html
#![doc = include_str!("../README.md")]
//!
//! ## The way of an order over a bus
//!
//! A [`Trader`] hands a command to its [`Gateway`], which publishes the commands of all its traders in
//! batches, and repeats those that get no response. The [`Venue`] passes each command to [`Exchange::apply`],
//! which checks its number and the balances of the trader, and matches the order against the [`Book`] of the
//! symbol. The owner of the venue writes the executed commands to the journal, and only then lets the venue
//! publish the responses. The module `http` describes the way of an order through the service.
#![cfg_attr(docsrs, feature(doc_cfg))]

mod accounts;
mod book;
mod command;
mod engine;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod gateway;
#[cfg(feature = "http")]
pub mod http;
pub mod journal;
#[cfg_attr(
    not(feature = "http"),
    expect(dead_code, reason = "the service uses all of it")
)]
mod market;
mod order;
#[cfg(feature = "http")]
pub mod page;
mod quote;
mod topics;
mod venue;
mod wire;

pub use accounts::{Accounts, Balance};
pub use book::{Book, MatchEvent};
pub use command::{Action, Command, Outcome, Reply, Response, Trade};
pub use engine::{Exchange, Setup};
pub use gateway::{Gateway, Trader};
pub use market::{CancelReason, ClientOrder, Market, PastTrade, Rejection, Status};
pub use order::{Kind, Order, OrderId, Placed, Refusal, Resting, Side};
pub use quote::{Prices, Quote};
pub use venue::{Batch, Venue};
