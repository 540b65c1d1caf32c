//! The server side of the bus: receives the commands of gateways, executes them, and publishes responses,
//! trades and prices.

use std::collections::BTreeMap;

use backends::Result;
use pubsub::{Bus, Event, Message, Subscription, Topic};

use crate::{
    command::{Action, Command, Reply},
    engine::Exchange,
    journal,
    quote::Quote,
    topics::{self, ORDERS, PRICES, RESPONSES, TRADES, VERSION},
    wire::Wire,
};

/// The engine on a bus: it executes the commands of [`Gateway`](super::Gateway)s.
///
/// The owner calls each step, and so decides what happens in between: write the journal after
/// [`receive`](Self::receive) and before [`publish`](Self::publish).
///
/// | topic | what |
/// |---|---|
/// | `NAME-orders.GATEWAY` | the commands of the traders of a gateway |
/// | `NAME-answers.GATEWAY` | the responses |
/// | `NAME-trades.SYMBOL` | every trade |
/// | `NAME-prices.SYMBOL` | the newest prices |
///
/// Messages may be lost: gateways repeat unanswered commands, and the venue responds to a repeated command
/// again without executing it twice. A trader that misses a trade sees its effect in the balances of the next
/// response.
///
/// ```
/// use exchange::{Exchange, Venue};
///
/// async fn serve(bus: pubsub::Memory, exchange: Exchange, journal: &mut Vec<u8>) -> backends::Result<()> {
///     let mut venue = Venue::open(bus, "market", exchange).await?;
///     while let Some(batch) = venue.receive().await {
///         journal.extend_from_slice(&batch.journal); // durable before anyone learns the results
///         venue.publish(batch).await?;
///         venue.publish_quotes(false).await?;
///     }
///     Ok(())
/// }
/// ```
#[derive(Debug)]
pub struct Venue<B> {
    bus: B,
    name: String,
    exchange: Exchange,
    orders: Subscription,
    /// Indexed by symbol.
    feeds: Vec<MarketData>,
}

/// The topics and the newest prices of one symbol.
#[derive(Debug)]
struct MarketData {
    trades: Topic,
    prices: Topic,
    quote: Quote,
    /// The quote that was published last.
    published: Option<Quote>,
}

/// The results of some commands, before they are published.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// The executed commands, for the journal.
    pub journal: Vec<u8>,
    /// The trades and responses, in order.
    pub events: Vec<journal::Event>,
    /// The number of commands that were repetitions.
    pub repeated: u64,
    /// The encoded responses, by the topic of their gateway.
    responses: BTreeMap<Topic, Vec<u8>>,
}

/// The maximum number of messages in a batch.
const MAX_BATCH: usize = 64;

impl<B: Bus> Venue<B> {
    /// Opens the venue under this name on the bus.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) for a name that is not a valid token of a topic. Any other
    /// kind means that [`Bus::subscribe`] has failed.
    pub async fn open(bus: B, name: &str, exchange: Exchange) -> Result<Self> {
        let mut feeds = Vec::new();
        for (index, symbol) in (0..).zip(&exchange.setup().symbols) {
            feeds.push(MarketData {
                trades: topics::topic(name, TRADES, symbol)?,
                prices: topics::topic(name, PRICES, symbol)?,
                quote: Quote {
                    symbol: index,
                    ..Quote::default()
                },
                published: None,
            });
        }

        let orders = topics::pattern(name, ORDERS)?;
        // `lossless` chooses options that lose no command, as far as this bus can promise that.
        let orders = bus.subscribe(&orders, topics::lossless(&bus)).await?;

        Ok(Self {
            bus,
            name: name.to_owned(),
            exchange,
            orders,
            feeds,
        })
    }

    /// Waits for commands and executes them; `None` when the bus was closed.
    ///
    /// Cancel safe: a dropped call has executed nothing.
    pub async fn receive(&mut self) -> Option<Batch> {
        let first = self.orders.next().await?;
        let mut batch = Batch::default();

        // The messages that are already waiting join the batch.
        let mut next = Some(first);
        let mut received = 0;
        while let Some(event) = next.take() {
            match event {
                Event::Message(message) => self.execute(&message, &mut batch),
                // Gateways repeat the commands that get no response.
                Event::Lagged(_) | Event::Gap(_) => {}
                Event::Closed if received == 0 => return None,
                // The commands that were executed must still reach the journal. The next call returns `None`.
                Event::Closed => break,
            }

            received += 1;
            if received < MAX_BATCH {
                next = self.orders.try_next();
            }
        }

        Some(batch)
    }

    /// Publishes the responses to the commands, and the trades.
    ///
    /// A dropped call may have published a part. Gateways then repeat their commands, but trades are not
    /// published again.
    ///
    /// # Errors
    ///
    /// The error of the first message that the bus did not take. The caller need not publish it again:
    /// gateways repeat unanswered commands.
    pub async fn publish(&mut self, batch: Batch) -> Result<()> {
        let trades_by_symbol = self.encode_trades(&batch.events);

        let mut messages = Vec::new();
        for (topic, responses) in batch.responses {
            messages.push(Message::new(&topic, responses));
        }
        for (feed, trades) in self.feeds.iter().zip(trades_by_symbol) {
            if !trades.is_empty() {
                messages.push(Message::new(&feed.trades, trades));
            }
        }

        // There is a result for each message. `collect` returns the first error.
        self.bus.publish_batch(messages).await.into_iter().collect()
    }

    /// Publishes the prices that changed since the last call, or all prices if `all` is set. Publish all
    /// regularly, so that a reader that missed a price does not keep an old one for long.
    ///
    /// After a dropped call, a price may be missing until the next call with `all`.
    ///
    /// # Errors
    ///
    /// The error of the first message that the bus did not take.
    pub async fn publish_quotes(&mut self, all: bool) -> Result<()> {
        let mut messages = Vec::new();
        for feed in &mut self.feeds {
            if let Some(book) = self.exchange.book(feed.quote.symbol) {
                feed.quote.set_best_prices(book);
            }

            if all || feed.published != Some(feed.quote) {
                feed.published = Some(feed.quote);
                messages.push(Message::new(&feed.prices, feed.quote.encode()));
            }
        }

        if messages.is_empty() {
            return Ok(());
        }
        self.bus.publish_batch(messages).await.into_iter().collect()
    }

    /// The engine.
    #[must_use]
    pub const fn exchange(&self) -> &Exchange {
        &self.exchange
    }

    /// Drops the bus, and returns the engine.
    #[must_use]
    pub fn into_exchange(self) -> Exchange {
        self.exchange
    }

    /// The newest prices of all symbols.
    pub fn quotes(&self) -> impl Iterator<Item = Quote> {
        self.feeds.iter().map(|feed| feed.quote)
    }

    /// The payload of a message with the trades of each symbol; empty for a symbol without trades.
    #[inline]
    fn encode_trades(&self, events: &[journal::Event]) -> Vec<Vec<u8>> {
        let mut payloads = vec![Vec::new(); self.feeds.len()];
        for event in events {
            if let journal::Event::Trade(trade) = event {
                let payload = &mut payloads[trade.symbol as usize];
                if payload.is_empty() {
                    payload.push(VERSION);
                }
                trade.write(payload);
            }
        }

        payloads
    }

    /// Executes the commands in a message, and adds their results to the batch.
    fn execute(&mut self, message: &Message, batch: &mut Batch) {
        // The last token of the topic names the gateway. Without a valid name, there is no topic to respond
        // on.
        let gateway = message.topic().tokens().next_back().unwrap_or_default();
        let Ok(reply_topic) = topics::topic(&self.name, RESPONSES, gateway) else {
            return;
        };
        // Messages in another format get no response.
        let Some(commands) = topics::decode::<Command>(message) else {
            return;
        };

        let responses = batch
            .responses
            .entry(reply_topic)
            // A payload starts with the version of its format.
            .or_insert_with(|| vec![VERSION]);
        for command in commands {
            let reply = self.exchange.apply(&command, |trade| {
                let quote = &mut self.feeds[trade.symbol as usize].quote;
                quote.last = trade.price;
                quote.volume += u64::from(trade.quantity);
                batch.events.push(journal::Event::Trade(trade));
            });

            match reply {
                // The command was executed now. Only such commands go to the journal.
                Reply::New(response) => {
                    journal::append_command(&command, &mut batch.journal);
                    response.write(responses);
                    batch.events.push(journal::Event::Response(response));
                }
                // The command was not executed now, because it is a repetition or invalid. It still gets a
                // response.
                Reply::Known(response) => {
                    // `Resume` only requests the last response, and is no repetition.
                    if command.action != Action::Resume {
                        batch.repeated += 1;
                    }
                    response.write(responses);
                }
                // The trader has sent a later command since, and no longer waits for this response.
                Reply::Stale => batch.repeated += 1,
            }
        }
    }
}
