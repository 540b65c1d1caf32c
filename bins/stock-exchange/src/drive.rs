use std::{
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
    Args,
    args::Command,
    exchange_task::{ExchangeTask, NAME, Tally},
    journal::Journal,
    prices::{Close, Values, follow},
    serving, socket_load,
    workload::{RunState, TradeWorkload, carried_out},
};

/// An order without an answer is sent again after this time, or after twice as long at the latest.
const PATIENCE: Duration = Duration::from_millis(500);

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
        Backend::Memory => trade(args, &runtime, &Memory::new(), Vec::new),
        Backend::Redis | Backend::RedisCluster => {
            let config = servers::config("--url", url)?;
            let connect = async {
                RedisBus::with_prefix(
                    Redis::connect(&config).await?,
                    &format!("{}:", servers::run_name("exchange")),
                )
            };

            let bus = runtime.block_on(connect)?;
            trade(args, &runtime, &bus, || {
                runtime.block_on(servers::memory(&config))
            })
        }
        #[cfg(feature = "kafka")]
        Backend::Kafka | Backend::KafkaCluster => {
            let bus = runtime.block_on(binkit::kafka::bus(url, "exchange"))?;
            let status = trade(args, &runtime, &bus, Vec::new);
            let removed = runtime.block_on(bus.remove_topics());
            status.and_then(|status| Ok(removed.map(|()| status)?))
        }
        _ => unreachable!("checked before"),
    }
}

/// Opens the exchange on `bus`, and runs the traders.
fn trade<B: Bus + Clone + 'static>(
    args: &Args,
    runtime: &Runtime,
    bus: &B,
    more: impl FnOnce() -> Vec<Fact>,
) -> anyhow::Result<ExitStatus> {
    let setup = args.setup();
    let run = args.run();
    let config = run.config(None);
    Exchange::new(setup.clone()).map_err(|error| Usage(error.to_string()))?;

    let ceiling = alone(setup.clone())?;
    let (journal, exchange) = Journal::open(args.journal.as_deref(), &setup)?;
    let carried_out_before = carried_out(&exchange);
    let page = Page::new();
    let is_over = watch::Sender::new(false);
    let is_delivered = watch::Sender::new(false);

    if let Some(address) = args.serve {
        let listener = runtime.block_on(http::listen("--serve", address))?;
        bench::complain(&format!("the page is at http://{}", listener.local_addr()?));
        let mut is_delivered = is_delivered.subscribe();
        let ended = async move { drop(is_delivered.wait_for(|is_delivered| *is_delivered).await) };
        runtime.spawn(http::serve(listener, page.router(), Box::pin(ended)));
    }

    let symbols = setup.symbols.len();
    let tally = Arc::new(Mutex::new(Tally {
        lives: 1,
        ..Tally::default()
    }));
    let close = Arc::new(Close::new(None));
    let values = Arc::new(Values::new(symbols));

    let open = async {
        let venue = Venue::open(bus.clone(), NAME, exchange).await?;
        let mut followers = Vec::new();
        for is_slow in [false, true] {
            let prices = Prices::follow(bus, NAME).await?;
            followers.push(binkit::spawn(follow(
                prices,
                symbols,
                is_slow,
                Arc::clone(&close),
            )));
        }

        binkit::spawn(Arc::clone(&values).drift(run.seed));
        let gateway = Gateway::open(bus.clone(), NAME, "traders", PATIENCE).await?;
        Ok::<_, backends::Error>((venue, followers, gateway))
    };

    let (venue, followers, gateway) = runtime.block_on(open)?;
    let floor = ExchangeTask {
        bus: bus.clone(),
        venue,
        journal,
        page,
        restart: args.restart,
        is_over: is_over.subscribe(),
        close,
        is_delivered: is_delivered.subscribe(),
        tally: Arc::clone(&tally),
    };

    let shared = Arc::new(RunState {
        gateway,
        values,
        symbols: symbols as u32,
        carried_out_before,
        answered: AtomicU64::new(0),
        wrong: AtomicU64::new(0),
        tally,
        is_over,
        is_delivered,
        floor: Mutex::new(Some(runtime.spawn(floor.run()))),
        followers: Mutex::new(followers),
        followed: Mutex::default(),
    });

    let complete = |report: &mut Report| {
        args.describe(report);
        report.ceilings.push(ceiling);
        add_facts(&shared, report);
        report.facts.extend(more());
    };

    binkit::drive(
        "stock-exchange",
        &run,
        &config,
        TradeWorkload(Arc::clone(&shared)),
        complete,
    )
}

/// Adds the figures of the exchange.
fn add_facts(shared: &RunState, report: &mut Report) {
    let tally = *shared.tally.lock();
    report.add_fact("trades", grouped(tally.trades));
    report.add_fact(
        "repeated orders",
        format!("{}, each executed once", grouped(tally.repeated)),
    );

    if tally.lives > 1 {
        report.add_fact("lives of the engine", tally.lives);
    }

    let names = [
        "prices read by a fast subscriber",
        "prices read by a slow subscriber",
    ];

    for (name, (read, skipped)) in names.into_iter().zip(shared.followed.lock().iter()) {
        let value = format!(
            "{}; {} were replaced by newer ones",
            grouped(*read),
            grouped(*skipped)
        );
        report.add_fact(name, value);
    }
}

/// Measures the upper limit of the engine: a third of a second of orders in one thread, without a bus.
fn alone(setup: Setup) -> anyhow::Result<Ceiling> {
    const TIME: Duration = Duration::from_millis(300);

    let traders = u64::from(setup.traders);
    let symbols = setup.symbols.len() as u64;
    let mut exchange = Exchange::new(setup)?;
    let clock = PreciseClock::new();
    let began = clock.now();

    let mut orders = 0_u64;
    while clock.now().since(began) < TIME {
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
