//! Measures the *ceilings* of a load run: the throughput of the matching engine alone, and that of the server
//! alone. The report shows them next to the throughput of the run.
//!
//! The traders' gateway sends one message at a time, with all orders that are waiting. So a server is
//! measured in the same way, with an order of every trader in each message, and its ceiling counts orders.

use bench::{Label, Rng, resp};
use binkit::{CEILING_TIME, Ceiling};
use clock::{Clock, PreciseClock};
use exchange::{Action, Command, Exchange, Kind, Order, Setup, Side};

/// About the length of an encoded order, in bytes.
const ORDER_LEN: usize = 10;
/// A gateway puts at most this many orders into a message.
const MAX_ORDERS_PER_MESSAGE: usize = 2_048;
const MESSAGES_IN_FLIGHT: usize = 1;

/// Measures the engine for [`CEILING_TIME`], in one thread and without a bus.
pub(crate) fn engine(setup: &Setup) -> anyhow::Result<Ceiling> {
    const ORDERS_PER_CLOCK_READ: u64 = 1_000;

    let mut exchange = Exchange::new(setup.clone())?;
    let clock = PreciseClock::new();
    let start = clock.now();

    let mut orders = 0_u64;
    while clock.now().since(start) < CEILING_TIME {
        for _ in 0..ORDERS_PER_CLOCK_READ {
            // Only the time counts, so the trades and the reply are discarded.
            let _ = exchange.apply(&random_order(setup, orders), |_| {});
            orders += 1;
        }
    }

    let label = Label::new("engine", "the engine alone, in one thread");
    let seconds = clock.now().since(start).as_secs_f64();
    Ok(Ceiling::new(label, orders as f64 / seconds))
}

/// The order with this index in the measurement. The traders take turns, and each numbers its commands from 1.
#[inline]
fn random_order(setup: &Setup, index: u64) -> Command {
    let traders = u64::from(setup.traders);
    let mut rng = Rng::new(1, index);

    let order = Order {
        side: if rng.below(2) == 0 { Side::Buy } else { Side::Sell },
        kind: Kind::Limit,
        price: 10_000 + rng.below(60) as u32,
        quantity: 1 + rng.below(100) as u32,
    };

    Command {
        trader: (index % traders) as u32,
        number: index / traders + 1,
        symbol: rng.below(setup.symbols.len() as u64) as u32,
        action: Action::Place(order),
    }
}

/// Measures bare `PUBLISH` commands. `None` if that fails, as it does if the server needs TLS.
pub(crate) fn redis(server: &backends::Config, traders: u32) -> Option<Ceiling> {
    /// Makes `resp::publishes` count single messages.
    const BATCH: usize = 1;

    let orders = orders_per_message(traders);
    let measured = resp::publishes(server, orders * ORDER_LEN, MESSAGES_IN_FLIGHT, BATCH);
    let messages = binkit::servers::ceiling_or_note(measured)?;
    Some(in_orders(&messages, orders))
}

/// Measures messages to a topic without subscribers, each until the broker has acknowledged it.
#[cfg(feature = "kafka")]
pub(crate) fn kafka(
    args: &crate::Args,
    runtime: &binkit::Runtime,
    bus: &pubsub::KafkaBus,
) -> anyhow::Result<Ceiling> {
    use pubsub::{Bus, KafkaBus, Message, Topic};

    struct Publishing {
        bus: KafkaBus,
        message: Message,
    }

    impl binkit::Part for Publishing {
        type Input = ();

        fn input(&self, _rng: &mut Rng) {}

        async fn op(&self, (): &()) -> bool {
            self.bus.publish(self.message.clone()).await.is_ok()
        }
    }

    let orders = orders_per_message(args.traders);
    let message = Message::new(&Topic::parse("ceiling")?, vec![0_u8; orders * ORDER_LEN]);
    // The first message creates the topic, and is not measured.
    runtime.block_on(bus.publish(message.clone()))?;

    let run = bench::RunArgs {
        concurrency: Some(MESSAGES_IN_FLIGHT),
        ..args.run()
    };
    let publishing = Publishing {
        bus: bus.clone(),
        message,
    };
    let label = Label::new("server", "messages to Kafka, without subscribers, 1 in flight");
    let messages = binkit::alone(&run.config(None), label, publishing)?;
    Ok(in_orders(&messages, orders))
}

fn orders_per_message(traders: u32) -> usize {
    (traders as usize).min(MAX_ORDERS_PER_MESSAGE)
}

/// Converts a ceiling in messages to one in orders.
fn in_orders(messages: &Ceiling, orders_per_message: usize) -> Ceiling {
    Ceiling {
        label: messages.label,
        name: format!("{}, of {orders_per_message} orders", messages.name),
        ops_per_s: messages.ops_per_s * orders_per_message as f64,
    }
}
