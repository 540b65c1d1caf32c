//! Dispatches the commands, and sets up the load run that needs no service.
//!
//! That run has four parts on one message bus: the exchange in a task of its own, a gateway through which the
//! simulated traders send orders, and a fast and a slow subscriber of the prices.
//!
//! It ends in two steps. `traders_done` is set when all traders have their responses, and `prices_delivered`
//! when both subscribers have the final prices.

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use backends::Storage;
use bench::{__private::format::grouped, ExitStatus, Highlight, Report, Usage};
use binkit::LoadRun;
use exchange::{Exchange, Gateway, Prices, Venue, page::Page};
use parking_lot::Mutex;
use pubsub::{Bus, Memory, RedisBus};
use servicekit::http;
use tokio::{sync::watch, task::JoinHandle};

use crate::{
    args::{Args, Command},
    bench_service,
    exchange_task::{Counts, EXCHANGE_NAME, ExchangeTask},
    journal::Journal,
    prices::{FinalQuotes, Pace, ReadCounts, Values, follow},
    report::add_facts,
    serve,
    warm_up::warm_up,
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
        Some(Command::Serve(args)) => return serve::serve(args),
        Some(Command::Bench(args)) => return bench_service::drive(args),
        None => {}
    }

    binkit::drive(args, |run| match run.target.storage() {
        Storage::Memory => run_on_bus(args, run, &Memory::new()),
        Storage::Redis(redis) => {
            let bus = RedisBus::with_prefix(redis.clone(), &format!("{}:", run.target.name()))?;
            run_on_bus(args, run, &bus)
        }
        #[cfg(feature = "kafka")]
        Storage::Kafka(_) => run_on_bus(args, run, &run.target.kafka_bus()?),
        _ => Err(run.target.not_built_in()),
    })
}

/// Opens the exchange on `bus`, and runs the traders.
fn run_on_bus<B: Bus + Clone + 'static>(
    args: &Args,
    run: &LoadRun<'_>,
    bus: &B,
) -> anyhow::Result<ExitStatus> {
    let runtime = run.target.runtime();
    let setup = args.initial_state();
    // This exchange is built only to check the setup, so that an invalid one is an error in the flags.
    Exchange::new(setup.clone()).map_err(|error| Usage(error.to_string()))?;

    let (journal, exchange) = Journal::open(args.journal.as_deref(), &setup)?;
    // The journal may have commands of earlier runs. The final check subtracts them.
    let executed_before = executed_commands(&exchange);
    let page = Page::new();
    let traders_done = watch::Sender::new(false);
    let prices_delivered = watch::Sender::new(false);

    if let Some(address) = args.serve {
        // `wait_for` fails if the sender is gone. The run is over then too.
        let mut delivered = prices_delivered.subscribe();
        let ended = async move { drop(delivered.wait_for(|delivered| *delivered).await) };
        let address = http::serve(runtime, address, page.router(), Box::pin(ended))?;
        bench::print_error(&format!("the page is at http://{address}"));
    }

    let symbols = setup.symbols.len();
    // `starts` counts this first start of the engine, and later its restarts.
    let counts = Arc::new(Mutex::new(Counts {
        starts: 1,
        ..Counts::default()
    }));
    let final_quotes = Arc::new(FinalQuotes::new(None));
    // What the traders think that each symbol is worth. The task `drift` changes it during the run.
    let values = Arc::new(Values::new(symbols));

    // The venue is the exchange's end of the bus, and the gateway is the traders' end.
    let open = async {
        let mut venue = Venue::open(bus.clone(), EXCHANGE_NAME, exchange).await?;
        let subscribers = spawn_subscribers(bus, symbols, &final_quotes).await?;
        binkit::spawn(Arc::clone(&values).drift(run.flags.seed));
        let gateway = Gateway::open(bus.clone(), EXCHANGE_NAME, "traders", RETRY_TIMEOUT).await?;
        warm_up(bus, &mut venue, &gateway).await;
        Ok::<_, backends::Error>((venue, subscribers, gateway))
    };

    let (venue, subscribers, gateway) = runtime.block_on(open)?;
    let exchange_task = ExchangeTask {
        bus: bus.clone(),
        venue,
        journal,
        page,
        restart_after: args.restart,
        traders_done: traders_done.subscribe(),
        final_quotes,
        prices_delivered: prices_delivered.subscribe(),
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
        counts_before: Mutex::default(),
        durability: args.durability(),
        traders_done,
        prices_delivered,
        exchange_task: Mutex::new(Some(runtime.spawn(exchange_task.run()))),
        subscribers: Mutex::new(subscribers),
        read_counts: Mutex::default(),
    });

    let complete_report = |report: &mut Report| {
        args.describe(report);
        add_facts(&state, report);
    };

    let workload = TradeWorkload(Arc::clone(&state));
    let measured = run.measure(workload, complete_report)?;
    run.write(measured, |_| {
        let market = format!(
            "between {} traders, in {symbols} symbols",
            grouped(args.traders.into())
        );
        vec![Highlight::new("trades", grouped(state.measured().trades), market)]
    })
}

/// Starts the two subscribers of the prices: the fast one, and then the slow one.
async fn spawn_subscribers(
    bus: &impl Bus,
    symbols: usize,
    final_quotes: &Arc<FinalQuotes>,
) -> backends::Result<Vec<(Pace, JoinHandle<ReadCounts>)>> {
    let mut subscribers = Vec::new();
    for pace in [Pace::Fast, Pace::Slow] {
        let prices = Prices::follow(bus, EXCHANGE_NAME).await?;
        let subscriber = follow(prices, symbols, pace, Arc::clone(final_quotes));
        subscribers.push((pace, binkit::spawn(subscriber)));
    }

    Ok(subscribers)
}
