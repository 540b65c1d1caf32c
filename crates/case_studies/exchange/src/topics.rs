//! What a venue, its gateways and the readers of prices agree on: the topics, and the format of messages.
//!
//! A topic is `EXCHANGE-KIND.NAME`, where the name is that of a gateway or of a symbol. A message is the byte
//! [`VERSION`], and then any number of encoded values of one type.

use backends::{Error, ErrorKind, Result};
use pubsub::{Bus, Message, Options, Overflow, Pattern, Topic};

use crate::wire::Wire;

// The kinds of topics.
pub(crate) const ORDERS: &str = "orders";
pub(crate) const RESPONSES: &str = "answers";
pub(crate) const TRADES: &str = "trades";
pub(crate) const PRICES: &str = "prices";

/// The first byte of every message.
pub(crate) const VERSION: u8 = 1;

/// The topic of one gateway or symbol.
pub(crate) fn topic(exchange: &str, kind: &str, name: &str) -> Result<Topic> {
    Topic::parse(&format!("{}.{name}", prefix(exchange, kind)?))
}

/// Matches the topics of all gateways or symbols.
pub(crate) fn pattern(exchange: &str, kind: &str) -> Result<Pattern> {
    Pattern::parse(&format!("{}.*", prefix(exchange, kind)?))
}

/// `EXCHANGE-KIND`. It is one token, since brokers keep topics together that share their first token.
fn prefix(exchange: &str, kind: &str) -> Result<Topic> {
    let prefix = Topic::parse(&format!("{exchange}-{kind}"))?;
    if exchange.contains('.') {
        let text = "the name of an exchange cannot contain a dot";
        return Err(Error::new(ErrorKind::Invalid, "pubsub", "parse", text));
    }

    Ok(prefix)
}

/// The values in a message; `None` if it has another format.
pub(crate) fn decode<T: Wire>(message: &Message) -> Option<Vec<T>> {
    T::read_all(message.payload().strip_prefix(&[VERSION])?)
}

/// The options of a subscription that loses as little as the bus allows. On a bus with back pressure,
/// publishers wait, so no command has to be repeated.
pub(crate) fn lossless(bus: &impl Bus) -> Options {
    let overflow = if bus.capability().back_pressure {
        Overflow::Block
    } else {
        Overflow::DropOldest
    };
    Options::new().overflow(overflow)
}
