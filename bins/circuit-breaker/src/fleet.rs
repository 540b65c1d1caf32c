//! `--fleet`: simulated processes that share a circuit through a store. Measures how soon all of them know of
//! an outage, and how many calls probe for its end.
//!
//! The circuit opens for all once `--agree` processes have seen the outage. The run has these steps:
//!
//! 1. One process fewer than that is cut off from the dependency. No other circuit may open.
//! 2. `--agree` processes are cut off. The time until the other circuits open is measured.
//! 3. All are cut off. At most one probe may be in flight in the whole fleet.
//! 4. The outage ends. The time until all circuits are closed is measured.
//!
//! Steps 2 to 4 are repeated `--outages` times.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use backends::Redis;
use bench::{ExitStatus, Usage};
use binkit::{Backend, Runtime, count_in, servers};
use circuit_breaker::{
    Cause, CircuitBreaker, DynStore, Event, FleetMember, FleetRules, Memory, RedisStore, State,
};
use clap::Args;
use clock::{Clock as _, PreciseClock, Time};
use tokio::{task::JoinSet, time::sleep};

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Fleet")]
pub(crate) struct FleetArgs {
    /// Share the circuit among this many processes, and measure how soon all of them know of an outage
    #[arg(long, value_name = "N", value_parser = count_in::<u32>(1..=MAX_COUNT))]
    pub(crate) fleet: Option<u32>,
    /// Number of processes that must see the outage before the circuit opens for all
    #[arg(long, default_value = "2", value_name = "N", value_parser = count_in::<u32>(1..=MAX_COUNT), requires = "fleet")]
    agree: u32,
    /// Number of outages
    #[arg(long, default_value = "10", value_name = "N", value_parser = count_in::<u32>(1..=MAX_COUNT), requires = "fleet")]
    outages: u32,
    /// Where the processes share their state
    #[arg(long, default_value = "memory", requires = "fleet", value_parser = Backend::among(["memory", "redis", "redis-cluster"]))]
    backend: Backend,
    /// URL of the server [default: the one that scripts/backends starts]
    #[arg(long, requires = "fleet")]
    url: Option<String>,
}

const MAX_COUNT: u64 = 1_000;
/// Pause between two calls of a process, and duration of a call.
const CALL_TIME: Duration = Duration::from_millis(2);
const OPEN_FOR: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(30);

/// The dependency that all processes call.
#[derive(Debug, Default)]
struct Dependency {
    /// The number of processes that cannot reach it, counted from the first.
    cut_off: AtomicU32,
    in_flight: AtomicU32,
    max_in_flight: AtomicU32,
}

struct Process {
    breaker: CircuitBreaker,
    _member: FleetMember,
    /// The number of the last event that was processed.
    last_event: u64,
}

impl FleetArgs {
    fn check(&self, processes: u32) -> Result<(), String> {
        self.backend
            .check(self.url.as_deref(), "circuit-breaker", |feature| {
                feature == "redis"
            })?;

        if self.agree >= processes {
            return Err(
                "--agree must be less than --fleet, so that other processes can be notified".to_owned(),
            );
        }

        Ok(())
    }
}

impl Dependency {
    async fn call(&self, process: u32) -> Result<(), ()> {
        self.max_in_flight
            .fetch_max(self.in_flight.fetch_add(1, Relaxed) + 1, Relaxed);
        sleep(CALL_TIME).await;
        self.in_flight.fetch_sub(1, Relaxed);

        if process < self.cut_off.load(Relaxed) {
            Err(())
        } else {
            Ok(())
        }
    }
}

/// Runs the outages.
pub(crate) fn drive(args: &FleetArgs, processes: u32) -> anyhow::Result<ExitStatus> {
    args.check(processes).map_err(Usage)?;
    let runtime = Runtime::new()?;
    runtime.block_on(measure(args, processes))
}

/// Starts `count` simulated processes that share a circuit. They call `dependency` until the tasks are
/// dropped.
async fn start_processes(
    args: &FleetArgs,
    count: u32,
    dependency: &Arc<Dependency>,
) -> anyhow::Result<(Vec<Process>, JoinSet<()>)> {
    let mut processes = Vec::new();
    let mut callers = JoinSet::new();
    let rules = FleetRules::new(args.agree, OPEN_FOR).probes(1, TIMEOUT);
    let memory = Memory::new();
    let name = servers::run_name("fleet").replace(':', "-");

    for number in 0..count {
        let store: Arc<dyn DynStore> = if args.backend == Backend::Memory {
            Arc::new(memory.clone())
        } else {
            let config = args.backend.config(args.url.as_deref())?;
            Arc::new(RedisStore::new(Redis::connect(&config).await?, &name)?)
        };

        // Each process opens its own circuit after 5 failures in a row.
        let breaker = CircuitBreaker::new(5, OPEN_FOR);
        let member = FleetMember::join(&breaker, store, "dependency", rules);
        let calling = breaker.clone();
        let dependency = Arc::clone(dependency);

        callers.spawn(async move {
            loop {
                let _ = calling.call_async(|| dependency.call(number)).await;
                sleep(CALL_TIME).await;
            }
        });

        processes.push(Process {
            breaker,
            _member: member,
            last_event: 0,
        });
    }

    Ok((processes, callers))
}

async fn measure(args: &FleetArgs, count: u32) -> anyhow::Result<ExitStatus> {
    let dependency = Arc::<Dependency>::default();
    let (mut processes, _callers) = start_processes(args, count, &dependency).await?;

    // One process too few to open the circuit for the others.
    dependency.cut_off.store(args.agree - 1, Relaxed);
    sleep(2 * OPEN_FOR).await;
    let others = &processes[args.agree as usize - 1..];
    let stopped_others = others
        .iter()
        .filter(|process| process.breaker.stats().opened > 0)
        .count();

    dependency.cut_off.store(0, Relaxed);
    wait_for_state(&processes, State::Closed).await?;

    let mut stop_delays = Vec::new();
    let mut recovery_times = Vec::new();
    let mut probes = 0;

    for _ in 0..args.outages {
        // Discard the events of the previous outage.
        for process in &mut processes {
            process.new_events();
        }

        dependency.cut_off.store(args.agree, Relaxed);
        wait_for_state(&processes, State::Open).await?;
        stop_delays.extend(delays(&mut processes, args.agree as usize));

        // Now no process can reach it, and only probes are sent.
        dependency.cut_off.store(count, Relaxed);
        while dependency.in_flight.load(Relaxed) > 0 {
            sleep(CALL_TIME).await;
        }

        dependency.max_in_flight.store(0, Relaxed);
        sleep(3 * OPEN_FOR).await;
        probes = probes.max(dependency.max_in_flight.load(Relaxed));

        let clock = PreciseClock::new();
        let began = PreciseClock::new().now();
        dependency.cut_off.store(0, Relaxed);
        wait_for_state(&processes, State::Closed).await?;
        recovery_times.push(clock.now().since(began));
    }

    let mut text = format!(
        "{count} processes, {} of which have to agree, {}\n",
        args.agree, args.backend
    );

    text += &format!(
        "  an outage that {} detect stops all others after {}\n",
        args.agree,
        median_and_max(stop_delays)
    );

    text += &format!("  calls at a time while it lasts: {probes}, of 1 allowed\n");
    text += &format!(
        "  when it is over, all call again after {}\n",
        median_and_max(recovery_times)
    );
    text += &format!("  processes that were stopped by too few: {stopped_others}\n");
    bench::print(&text)?;

    Ok(if probes > 1 || stopped_others > 0 {
        ExitStatus::Invariant
    } else {
        ExitStatus::Ok
    })
}

/// Waits until all circuits are in `state`.
async fn wait_for_state(processes: &[Process], state: State) -> anyhow::Result<()> {
    let wait = async {
        while processes.iter().any(|process| process.breaker.state() != state) {
            sleep(Duration::from_millis(1)).await;
        }
    };

    let waited = tokio::time::timeout(TIMEOUT, wait).await;
    waited.map_err(|_| anyhow::anyhow!("the circuits were not all {state} within {TIMEOUT:?}"))
}

impl Process {
    fn new_events(&mut self) -> Vec<Event> {
        let events = self.breaker.events(self.last_event);
        self.last_event = events.last().map_or(self.last_event, |last| last.number);
        events
    }
}

/// The time until each other process was informed, after the last of the first `agree` processes had detected
/// the outage.
fn delays(processes: &mut [Process], agree: usize) -> Vec<Duration> {
    // When a circuit opened, and whether the fleet has opened it rather than its own failures.
    let opened = |process: &mut Process| {
        let events = process.new_events();
        let opened = events.iter().find(|event| event.to == State::Open);
        opened.map(|event| (event.at, event.cause == Cause::Fleet))
    };

    let (first, others) = processes.split_at_mut(agree);
    let detected = first
        .iter_mut()
        .filter_map(opened)
        .filter(|(_, is_from_fleet)| !is_from_fleet);
    let detected = detected.map(|(at, _)| at).max().unwrap_or(Time::ZERO);

    others
        .iter_mut()
        .filter_map(opened)
        .map(|(at, _)| at.since(detected))
        .collect()
}

fn median_and_max(mut times: Vec<Duration>) -> String {
    times.sort_unstable();
    let millis = |time: Option<&Duration>| time.map_or(0, Duration::as_millis);

    format!(
        "{} ms (maximum {})",
        millis(times.get(times.len() / 2)),
        millis(times.last())
    )
}
