//! Dispatches the commands, and sets up the load run that needs no service.
//!
//! That run has four parts on one message bus: the exchange in a task of its own, a gateway through which the
//! simulated traders send orders, and a fast and a slow subscriber of the prices.
//!
//! It ends in two steps. `is_over` is set when all traders have their responses, and `is_delivered` when both
//! subscribers have the final prices.

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use backends::Redis;
use bench::{Ceiling, ExitStatus, Fact, Report, Rng, Usage, format::grouped};
use binkit::{Backend, Runtime, servers};
use clock::{Clock, PreciseClock};
use exchange::{
    Action, Command as ExchangeCommand, Exchange, Gateway, Kind, Order, Prices, Setup, Side, Venue,
    page::Page,
};
use parking_lot::Mutex;
use pubsub::{Bus, Memory, RedisBus};
use servicekit::http;
use tokio::sync::watch;

use crate::{
    args::{Args, Command},
    exchange_task::{Counts, ExchangeTask, NAME},
    journal::Journal,
    prices::{FinalQuotes, Values, follow},
    serving, socket_load,
    workload::{RunState, TradeWorkload, executed_commands},
};

/// An order without a response is sent again after this time, or after twice as long at the latest.
const RETRY_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs the service or the load test that the flags describe.
///
/// # Errors
///
/// If the flags contradict each other, a server is unreachable, or the report cannot be written.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    match &args.command {
        Some(Command::Serve(args)) => return serving::serve(args),
        Some(Command::Bench(args)) => return socket_load::drive(args),
        None => {}
    }

    args.check().map_err(Usage)?;
    // The exchange, its connections and its page outlive the run.
    let runtime = Runtime::with_threads(1)?;
    let url = args.url.as_deref().unwrap_or_else(|| args.backend.url());

    match args.backend {
        Backend::Memory => run_on_bus(args, &runtime, &Memory::new(), Vec::new),
        Backend::Redis | Backend::RedisCluster => {
            let config = servers::config("--url", url)?;
            let connect = async {
                RedisBus::with_prefix(
                    Redis::connect(&config).await?,
                    &format!("{}:", servers::run_name("exchange")),
                )
            };

            let bus = runtime.block_on(connect)?;
            run_on_bus(args, &runtime, &bus, || {
                runtime.block_on(servers::memory(&config))
            })
        }
        #[cfg(feature = "kafka")]
        Backend::Kafka | Backend::KafkaCluster => {
            let bus = runtime.block_on(binkit::kafka::bus(url, "exchange"))?;
            let status = run_on_bus(args, &runtime, &bus, Vec::new);
            let removed = runtime.block_on(bus.remove_topics());
            status.and_then(|status| Ok(removed.map(|()| status)?))
        }
        _ => unreachable!("checked before"),
    }
}

/// Opens the exchange on `bus`, and runs the traders. `backend_facts` is called at the end, for the report.
fn run_on_bus<B: Bus + Clone + 'static>(
    args: &Args,
    runtime: &Runtime,
    bus: &B,
    backend_facts: impl FnOnce() -> Vec<Fact>,
) -> anyhow::Result<ExitStatus> {
    let setup = args.setup();
    let run = args.run();
    let config = run.config(None);
    // An invalid setup is an error in the flags.
    Exchange::new(setup.clone()).map_err(|error| Usage(error.to_string()))?;

    let ceiling = measure_engine(setup.clone())?;
    let (journal, exchange) = Journal::open(args.journal.as_deref(), &setup)?;
    let executed_before = executed_commands(&exchange);
    let page = Page::new();
    let is_over = watch::Sender::new(false);
    let is_delivered = watch::Sender::new(false);

    if let Some(address) = args.serve {
        serve_page(runtime, address, &page, is_delivered.subscribe())?;
    }

    let symbols = setup.symbols.len();
    let counts = Arc::new(Mutex::new(Counts {
        starts: 1,
        ..Counts::default()
    }));
    let final_quotes = Arc::new(FinalQuotes::new(None));
    let values = Arc::new(Values::new(symbols));

    let open = async {
        let venue = Venue::open(bus.clone(), NAME, exchange).await?;
        let mut subscribers = Vec::new();
        for is_slow in [false, true] {
            let prices = Prices::follow(bus, NAME).await?;
            subscribers.push(binkit::spawn(follow(
                prices,
                symbols,
                is_slow,
                Arc::clone(&final_quotes),
            )));
        }

        binkit::spawn(Arc::clone(&values).drift(run.seed));
        let gateway = Gateway::open(bus.clone(), NAME, "traders", RETRY_TIMEOUT).await?;
        Ok::<_, backends::Error>((venue, subscribers, gateway))
    };

    let (venue, subscribers, gateway) = runtime.block_on(open)?;
    let exchange_task = ExchangeTask {
        bus: bus.clone(),
        venue,
        journal,
        page,
        restart: args.restart,
        is_over: is_over.subscribe(),
        final_quotes,
        is_delivered: is_delivered.subscribe(),
        counts: Arc::clone(&counts),
    };

    let state = Arc::new(RunState {
        gateway,
        values,
        symbols: symbols as u32,
        executed_before,
        answered: AtomicU64::new(0),
        mismatched: AtomicU64::new(0),
        counts,
        is_over,
        is_delivered,
        exchange_task: Mutex::new(Some(runtime.spawn(exchange_task.run()))),
        subscribers: Mutex::new(subscribers),
        read_counts: Mutex::default(),
    });

    let complete = |report: &mut Report| {
        args.describe(report);
        report.ceilings.push(ceiling);
        add_facts(&state, report);
        report.facts.extend(backend_facts());
    };

    binkit::drive(
        "stock-exchange",
        &run,
        &config,
        TradeWorkload(Arc::clone(&state)),
        complete,
    )
}

/// Serves the page until the final prices are delivered.
fn serve_page(
    runtime: &Runtime,
    address: SocketAddr,
    page: &Page,
    mut is_delivered: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    let listener = runtime.block_on(http::listen("--serve", address))?;
    bench::print_error(&format!("the page is at http://{}", listener.local_addr()?));

    let ended = async move { drop(is_delivered.wait_for(|is_delivered| *is_delivered).await) };
    runtime.spawn(http::serve(listener, page.router(), Box::pin(ended)));
    Ok(())
}

/// Adds the figures of the exchange.
fn add_facts(state: &RunState, report: &mut Report) {
    let counts = *state.counts.lock();
    report.add_fact("trades", grouped(counts.trades));
    report.add_fact(
        "repeated orders",
        format!("{}, each executed once", grouped(counts.repeated)),
    );

    if counts.starts > 1 {
        report.add_fact("lives of the engine", counts.starts);
    }

    let names = [
        "prices read by a fast subscriber",
        "prices read by a slow subscriber",
    ];

    for (name, counts) in names.into_iter().zip(state.read_counts.lock().iter()) {
        let value = format!(
            "{}; {} were replaced by newer ones",
            grouped(counts.read),
            grouped(counts.skipped)
        );
        report.add_fact(name, value);
    }
}

/// Measures the upper limit of the engine: 0.3 s of orders in one thread, without a bus.
fn measure_engine(setup: Setup) -> anyhow::Result<Ceiling> {
    const DURATION: Duration = Duration::from_millis(300);

    let traders = u64::from(setup.traders);
    let symbols = setup.symbols.len() as u64;
    let mut exchange = Exchange::new(setup)?;
    let clock = PreciseClock::new();
    let began = clock.now();

    let mut orders = 0_u64;
    while clock.now().since(began) < DURATION {
        for _ in 0..1_000 {
            let mut rng = Rng::new(1, orders);
            let trader = (orders % traders) as u32;
            let side = if rng.below(2) == 0 { Side::Buy } else { Side::Sell };
            let price = 10_000 + rng.below(60) as u32;

            let order = Order {
                side,
                kind: Kind::Limit,
                price,
                quantity: 1 + rng.below(100) as u32,
            };

            // The traders take turns, and each numbers its commands from 1.
            let number = orders / traders + 1;
            let symbol = rng.below(symbols) as u32;

            exchange.apply(
                &ExchangeCommand {
                    trader,
                    number,
                    symbol,
                    action: Action::Place(order),
                },
                |_| {},
            );

            orders += 1;
        }
    }

    let ops_per_s = orders as f64 / clock.now().since(began).as_secs_f64();
    Ok(Ceiling {
        name: "the engine alone, in one thread".to_owned(),
        ops_per_s,
    })
}
