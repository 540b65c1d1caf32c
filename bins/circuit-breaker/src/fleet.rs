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

use backends::{Redis, Storage};
use bench::{ExitStatus, Progress, RunArgs};
use binkit::{LoadTest, Runtime, Target};
use circuit_breaker::{Cause, CircuitBreaker, Event, FleetMember, FleetRules, State};
use clap::{Args as _, Command};
use clock::{Clock as _, PreciseClock, Time};
use parking_lot::Mutex;
use tokio::{task::JoinSet, time::sleep};

use self::outages::{Findings, Outages};
use crate::{
    Args, NAME,
    args::{FleetArgs, RuleArgs},
};

mod outages;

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
    /// Connects `breaker` to the fleet until it is dropped.
    _member: FleetMember,
    /// The number of the last event that was processed.
    last_event: u64,
}

impl Dependency {
    async fn call(&self, process: u32) -> Result<(), ()> {
        let in_flight = self.in_flight.fetch_add(1, Relaxed) + 1;
        self.max_in_flight.fetch_max(in_flight, Relaxed);
        sleep(CALL_TIME).await;
        self.in_flight.fetch_sub(1, Relaxed);

        if process < self.cut_off.load(Relaxed) {
            Err(())
        } else {
            Ok(())
        }
    }
}

/// Runs the outages, and prints a summary. The full report follows if a file or a bound is requested.
pub(crate) fn drive(args: &Args, count: u32) -> anyhow::Result<ExitStatus> {
    const EFFECTIVE: [&str; 5] = ["quiet", "fail_on", "json", "report", "hgrm"];

    binkit::check(args)?;
    let Args { fleet, run, text, .. } = args;
    let flags = RunArgs::augment_args(RuleArgs::augment_args(Command::new(NAME)));
    let ignored = flags
        .get_arguments()
        .filter(|flag| !EFFECTIVE.contains(&flag.get_id().as_str()));
    args.given.note_ignored("--fleet", ignored);

    run.progress().only_in_terminal().announce("running the outages");
    let runtime = Runtime::new()?;
    let dependency = Arc::<Dependency>::default();
    // The processes keep calling for as long as `_callers` lives.
    let (processes, _callers) = args
        .setup()
        .target
        .progress(Progress::Quiet)
        .runtime(&runtime)
        .run(|target| target.block_on(start_processes(fleet, target, count, &dependency)))?;
    let stopped_by_too_few =
        runtime.block_on(count_stopped_by_too_few(&processes, &dependency, fleet.agree))?;

    let findings = Arc::new(Mutex::new(Findings {
        stopped_by_too_few,
        ..Findings::default()
    }));
    let outages = Outages {
        processes: Mutex::new(Some(processes)),
        dependency,
        agree: fleet.agree,
        findings: Arc::clone(&findings),
    };

    let run_args = RunArgs {
        requests: fleet.outages.into(),
        duration: None,
        concurrency: Some(1),
        warmup: None,
        sample_every: 1,
        rate: None,
        hold_rate: None,
        virtual_time: false,
        quiet: true,
        ..run.clone()
    };
    let (report, result, status) =
        binkit::measure(NAME, &run_args, &run_args.config(None), outages, |report| {
            report.add_flag("fleet", count);
            report.add_flag("agree", fleet.agree);
            report.add_flag("backend", args.location.kind());
        })?;

    let mut findings = findings.lock();
    if let Some(error) = findings.error.take() {
        return Err(error);
    }

    run.output.print(&findings.summary(args, count))?;
    if run.output.is_file() || !run.fail_on.is_empty() {
        run.output.print("\n")?;
        text.write(&run.output, (report, result, status), |_| Vec::new())?;
    }
    Ok(status)
}

/// Starts `count` simulated processes that share a circuit. They call `dependency` until the tasks are
/// dropped.
async fn start_processes(
    args: &FleetArgs,
    target: &Target,
    count: u32,
    dependency: &Arc<Dependency>,
) -> anyhow::Result<(Vec<Process>, JoinSet<()>)> {
    let mut processes = Vec::new();
    let mut callers = JoinSet::new();
    // The fleet makes one probe at a time, which may take up to `TIMEOUT`.
    let rules = FleetRules::new(args.agree, OPEN_FOR).probes(1, TIMEOUT);

    for number in 0..count {
        // On Redis, each process gets a connection of its own.
        let backend = match target.storage() {
            Storage::Redis(_) => Redis::connect(target.server()?).await?.into(),
            _ => target.backend().clone(),
        };
        let store = circuit_breaker::open(&backend, target.name()).await?;

        // Each process opens its own circuit after 5 failures in a row.
        let breaker = CircuitBreaker::new(5, OPEN_FOR);
        let member = FleetMember::join(&breaker, store, "dependency", rules);
        let task_breaker = breaker.clone();
        let dependency = Arc::clone(dependency);

        callers.spawn(async move {
            loop {
                // Only the effect of the call on the circuit matters.
                let _ = task_breaker.call_async(|| dependency.call(number)).await;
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

/// Step 1: cuts off one process fewer than have to agree. Returns how many other circuits opened.
async fn count_stopped_by_too_few(
    processes: &[Process],
    dependency: &Dependency,
    agree: u32,
) -> anyhow::Result<usize> {
    let too_few = agree - 1;
    dependency.cut_off.store(too_few, Relaxed);
    // Leave enough time for the votes to open the other circuits, if they wrongly did.
    sleep(2 * OPEN_FOR).await;

    let others = &processes[too_few as usize..];
    let stopped = others
        .iter()
        .filter(|process| process.breaker.stats().opened > 0)
        .count();

    dependency.cut_off.store(0, Relaxed);
    wait_for_state(processes, State::Closed).await?;
    Ok(stopped)
}

/// Step 2: cuts off the first `agree` processes. Returns how long after the last of them had detected the
/// outage each other circuit opened.
async fn measure_stop_delays(
    processes: &mut [Process],
    dependency: &Dependency,
    agree: u32,
) -> anyhow::Result<Vec<Duration>> {
    // Discard the events of the previous outage.
    for process in processes.iter_mut() {
        process.take_new_events();
    }

    dependency.cut_off.store(agree, Relaxed);
    wait_for_state(processes, State::Open).await?;

    let (cut_off, others) = processes.split_at_mut(agree as usize);
    let mut detected_at = Time::ZERO;
    for opening in cut_off.iter_mut().filter_map(Process::take_opening) {
        // A circuit that the fleet opened has not detected the outage itself.
        if opening.cause != Cause::Fleet {
            detected_at = detected_at.max(opening.at);
        }
    }

    let openings = others.iter_mut().filter_map(Process::take_opening);
    Ok(openings.map(|opening| opening.at.since(detected_at)).collect())
}

/// Step 3: cuts off all processes, so that only probes are sent. Returns the largest number at a time.
async fn measure_concurrent_probes(dependency: &Dependency, process_count: u32) -> u32 {
    dependency.cut_off.store(process_count, Relaxed);
    // Calls that began before the circuits opened are no probes, so let them end before counting.
    while dependency.in_flight.load(Relaxed) > 0 {
        sleep(CALL_TIME).await;
    }

    dependency.max_in_flight.store(0, Relaxed);
    // Watch for long enough that an open interval ends and probes are sent.
    sleep(3 * OPEN_FOR).await;
    dependency.max_in_flight.load(Relaxed)
}

/// Step 4: ends the outage. Returns the time until all circuits are closed.
async fn measure_recovery(processes: &[Process], dependency: &Dependency) -> anyhow::Result<Duration> {
    let clock = PreciseClock::new();
    let began = clock.now();
    dependency.cut_off.store(0, Relaxed);
    wait_for_state(processes, State::Closed).await?;
    Ok(clock.now().since(began))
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
    fn take_new_events(&mut self) -> Vec<Event> {
        let events = self.breaker.events(self.last_event);
        self.last_event = events.last().map_or(self.last_event, |last| last.number);
        events
    }

    /// Takes the new events, and returns the first by which the circuit opened.
    fn take_opening(&mut self) -> Option<Event> {
        self.take_new_events()
            .into_iter()
            .find(|event| event.to == State::Open)
    }
}
