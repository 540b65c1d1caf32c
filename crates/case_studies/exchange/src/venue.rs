use std::collections::BTreeMap;

use backends::{Error, ErrorKind, Result};
use pubsub::{Bus, Event, Message, Options, Overflow, Pattern, Subscription, Topic};

use super::{
    Action, Command, Exchange, Quote, Reply, Trade,
    journal::{self, Event as Happened},
    wire::Wire,
};

/// The engine on a bus: it receives and answers the commands of [`Gateway`](super::Gateway)s.
///
/// The owner calls each step, and so decides what happens in between: write the journal after
/// [`receive`](Self::receive) and before [`tell`](Self::tell).
///
/// | topic | what |
/// |---|---|
/// | `NAME-orders.GATEWAY` | the commands of the traders of a gateway |
/// | `NAME-answers.GATEWAY` | the answers |
/// | `NAME-trades.SYMBOL` | every trade |
/// | `NAME-prices.SYMBOL` | the newest prices |
///
/// Messages may be lost: gateways repeat unanswered commands, and the venue answers a repeated command again
/// without executing it twice. A trader that misses a trade sees its effect in the balances of the next
/// answer.
#[derive(Debug)]
pub struct Venue<B> {
    bus: B,
    name: String,
    exchange: Exchange,
    orders: Subscription,
    /// Indexed by symbol.
    feeds: Vec<MarketData>,
}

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
    /// The trades and answers, in order.
    pub events: Vec<Happened>,
    /// The number of commands that were repetitions.
    pub repeated: u64,
    /// By the topic of the gateway.
    answers: BTreeMap<Topic, Vec<u8>>,
}

pub(super) const ORDERS: &str = "orders";
pub(super) const ANSWERS: &str = "answers";
const TRADES: &str = "trades";
pub(super) const PRICES: &str = "prices";
/// The first byte of every message.
pub(super) const VERSION: u8 = 1;
/// The most messages in a batch.
const TOGETHER: usize = 64;

/// `NAME-KIND`. It is one token, since brokers keep topics together that share their first token.
pub(super) fn topic(exchange: &str, kind: &str) -> Result<Topic> {
    match Topic::parse(&format!("{exchange}-{kind}")) {
        Ok(topic) if !exchange.contains('.') => Ok(topic),
        Ok(_) => Err(Error::new(
            ErrorKind::Invalid,
            "pubsub",
            "parse",
            "the name of an exchange cannot contain a dot",
        )),
        Err(error) => Err(error),
    }
}

/// On a bus with back pressure, publishers wait, so no command has to be repeated.
pub(super) fn lossless(bus: &impl Bus) -> Options {
    let can_wait = bus.capability().back_pressure;
    Options::new().overflow(if can_wait {
        Overflow::Block
    } else {
        Overflow::DropOldest
    })
}

impl<B: Bus> Venue<B> {
    /// Opens the venue under this name on the bus.
    ///
    /// # Errors
    ///
    /// The errors of [`Bus::subscribe`], and `Invalid` for a name that is not a valid token of a topic.
    pub async fn open(bus: B, name: &str, exchange: Exchange) -> Result<Self> {
        let orders = Pattern::parse(&format!("{}.*", topic(name, ORDERS)?))?;
        let feed = |(place, symbol): (u32, &String)| {
            let of = |kind| Topic::parse(&format!("{}.{symbol}", topic(name, kind)?));
            let quote = Quote {
                symbol: place,
                ..Quote::default()
            };

            Ok(MarketData {
                trades: of(TRADES)?,
                prices: of(PRICES)?,
                quote,
                published: None,
            })
        };

        let feeds = (0..)
            .zip(&exchange.setup().symbols)
            .map(feed)
            .collect::<Result<_>>()?;
        let orders = bus.subscribe(&orders, lossless(&bus)).await?;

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
        let mut event = self.orders.next().await?;
        let mut batch = Batch::default();
        for left in (0..TOGETHER).rev() {
            match event {
                Event::Message(message) => self.take(&message, &mut batch),
                // Gateways repeat unanswered commands.
                Event::Lagged(_) | Event::Gap(_) => {}
                Event::Closed => return None,
            }

            match self.orders.try_next().filter(|_| left > 0) {
                Some(next) => event = next,
                None => break,
            }
        }

        Some(batch)
    }

    /// Publishes the answers to the commands, and the trades.
    ///
    /// # Errors
    ///
    /// The error of the first message that the bus did not take. The caller need not publish it again:
    /// gateways repeat unanswered commands.
    pub async fn tell(&mut self, batch: Batch) -> Result<()> {
        let mut trades = vec![Vec::new(); self.feeds.len()];
        for event in &batch.events {
            if let Happened::Trade(trade) = event {
                let trades = &mut trades[trade.symbol as usize];
                if trades.is_empty() {
                    trades.push(VERSION);
                }
                trade.write(trades);
            }
        }

        let answers = batch
            .answers
            .into_iter()
            .map(|(topic, answers)| Message::new(&topic, answers));

        let trades = self
            .feeds
            .iter()
            .zip(trades)
            .filter(|(_, trades)| !trades.is_empty());

        let trades = trades.map(|(feed, trades)| Message::new(&feed.trades, trades));
        let messages = answers.chain(trades).collect();
        self.bus.publish_batch(messages).await.into_iter().collect()
    }

    /// Publishes the prices that changed since the last call, or all prices if `all` is set. Publish all
    /// regularly, so that a reader that missed a price does not keep an old one for long.
    ///
    /// # Errors
    ///
    /// The error of the first message that the bus did not take.
    pub async fn quote(&mut self, all: bool) -> Result<()> {
        let mut messages = Vec::new();
        for feed in &mut self.feeds {
            self.exchange
                .book(feed.quote.symbol)
                .iter()
                .for_each(|book| feed.quote.look(book));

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

    fn take(&mut self, message: &Message, batch: &mut Batch) {
        let commands = message
            .payload()
            .strip_prefix(&[VERSION])
            .and_then(Command::read_all);
        let gateway = message.topic().tokens().next_back().unwrap_or_default();
        let answers =
            topic(&self.name, ANSWERS).and_then(|topic| Topic::parse(&format!("{topic}.{gateway}")));

        // Messages in another format get no answer.
        let (Some(commands), Ok(answers)) = (commands, answers) else {
            return;
        };

        let answers = batch.answers.entry(answers).or_insert_with(|| vec![VERSION]);
        for command in commands {
            let events = &mut batch.events;
            let feeds = &mut self.feeds;

            let reply = self.exchange.apply(&command, |trade| {
                let Trade {
                    symbol,
                    price,
                    quantity,
                    ..
                } = trade;

                let quote = &mut feeds[symbol as usize].quote;
                (quote.last, quote.volume) = (price, quote.volume + u64::from(quantity));
                events.push(Happened::Trade(trade));
            });

            match reply {
                Reply::New(answer) => {
                    journal::note(&command, &mut batch.journal);
                    answer.write(answers);
                    batch.events.push(Happened::Answer(answer));
                }
                Reply::Known(answer) => {
                    batch.repeated += u64::from(command.action != Action::Resume);
                    answer.write(answers);
                }
                Reply::Stale => batch.repeated += 1,
            }
        }
    }
}
