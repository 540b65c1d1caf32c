//! Compares a call through a closed circuit with other implementations.

use std::{
    fs,
    future::poll_fn,
    hint::black_box,
    path::PathBuf,
    pin::pin,
    process::ExitCode,
    task::{Context, Poll, Waker},
    time::Duration,
};

use bench::BoxError;
use circuit_breaker::{Builder, CircuitBreaker};
use clap::Parser;
use clock::{Clock, CoarseClock, PreciseClock};
use failsafe::CircuitBreaker as _;
use layered::{Execute, Service, Stack};
use peers::{Case, Effort, Inputs, Outcome, Report, Role, Subject, Verdict};

const PEERS: [&str; 3] = ["failsafe", "recloser", "seatbelt"];

/// Measures a call through a closed circuit side by side with its peers, and says which bars were met
#[derive(Parser)]
#[command(
    name = "circuit_breaker",
    after_help = "Exit codes: 0 all bars met, 1 failed, 2 usage, 3 a bar was missed, 6 a wrong outcome"
)]
struct Args {
    /// Fewer and shorter rounds: for a first look
    #[arg(long)]
    quick: bool,
    /// Only the cases whose name contains this
    #[arg(long, value_name = "TEXT", default_value = "")]
    only: String,
    /// Write every round as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

fn main() -> ExitCode {
    peers::main(run)
}

fn run(args: &Args) -> Result<Verdict, BoxError> {
    let (rounds, slot, warmup) = if args.quick { (5, 8, 4) } else { (9, 30, 12) };
    let millis = Duration::from_millis;
    let effort = Effort {
        rounds,
        slot: millis(slot),
        warmup: millis(warmup),
    };
    let mut report = Report::begin(&PEERS, effort);
    // One of the compared packages needs a runtime for its clock.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let _entered = runtime.enter();
    let coarse = CoarseClock::start(millis(1))?;
    for threads in [1, 2] {
        let inputs = Inputs::none(threads);
        // With two threads, contention slows down the other implementations, so the target is lower.
        let least = if threads == 1 { 1.0 } else { 0.3 };
        for (name, subjects, bar) in [
            ("failures in a row", in_a_row()?, least),
            ("rate over 100 calls", over_calls()?, least),
            ("rate over 30 s", over_time(&coarse)?, 0.5),
            ("slow calls", slow_calls(&coarse)?, 0.5),
            ("async, ready at once", async_calls(0)?, 0.5),
            ("async, waits once", async_calls(1)?, 0.5),
        ] {
            let name = format!("{name}, {threads} thr");
            if name.contains(&args.only) {
                let case = Case {
                    name,
                    inputs: &inputs,
                    outcome: Outcome::Allow,
                    subjects,
                    bar: Some(bar),
                };
                report.cases.push(case.run(effort)?);
            }
        }
    }
    report.end();
    if let Some(path) = &args.json {
        let json = serde_json::to_vec_pretty(&report)?;
        fs::write(path, json).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    bench::print(&report.to_string())?;
    Ok(report.verdict())
}

const OPEN_FOR: Duration = Duration::from_secs(30);

type Subjects = Result<Vec<Subject<()>>, BoxError>;

fn in_a_row() -> Subjects {
    let rule = CircuitBreaker::builder().consecutive_failures(5);
    Ok(vec![
        ours("CircuitBreaker", rule, PreciseClock::new())?,
        failsafe(Role::Rival),
        recloser(Role::Rival),
    ])
}

fn over_calls() -> Subjects {
    let rule = CircuitBreaker::builder().failure_percent(50).over_calls(100);
    Ok(vec![
        ours("CircuitBreaker", rule, PreciseClock::new())?,
        failsafe(Role::Rival),
        recloser(Role::Rival),
    ])
}

fn over_time(coarse: &CoarseClock) -> Subjects {
    let rule = || {
        CircuitBreaker::builder()
            .failure_percent(10)
            .min_calls(100)
            .over_time(OPEN_FOR)
    };
    Ok(vec![
        ours("precise clock", rule(), PreciseClock::new())?,
        ours("coarse clock", rule(), coarse.clone())?,
        seatbelt(0),
        failsafe_default(),
    ])
}

/// The other implementations have no rule for slow calls.
fn slow_calls(coarse: &CoarseClock) -> Subjects {
    let rule = || {
        CircuitBreaker::builder()
            .slow_calls(OPEN_FOR, 50)
            .failure_percent(10)
            .over_time(OPEN_FOR)
    };
    Ok(vec![
        ours("precise clock", rule(), PreciseClock::new())?,
        ours("coarse clock", rule(), coarse.clone())?,
        seatbelt(0),
    ])
}

/// Calls that return `Pending` this often. We time those that do, to tell a timeout from a caller that has left.
fn async_calls(waits: u32) -> Subjects {
    let breaker = CircuitBreaker::builder().build()?;
    let ours = Subject::new("CircuitBreaker", Role::Ours, move |()| {
        complete(breaker.call_async(|| answer_after(waits))).is_ok()
    });
    Ok(vec![ours, seatbelt(waits)])
}

/// Polls a future that needs no waker until it is ready.
fn complete<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return output;
        }
    }
}

fn answer_after(waits: u32) -> impl Future<Output = Result<(), ()>> {
    let mut left = black_box(waits);
    poll_fn(move |_| {
        if left == 0 {
            return Poll::Ready(answer());
        }
        left -= 1;
        Poll::Pending
    })
}

/// The called function. It is not inlined, so that the compiler cannot predict its result.
#[inline]
fn answer() -> Result<(), ()> {
    black_box(Ok(()))
}

fn ours(name: &str, rule: Builder, clock: impl Clock) -> Result<Subject<()>, BoxError> {
    let breaker = rule.build_with(clock)?;
    Ok(Subject::new(name, Role::Ours, move |()| {
        breaker.call(answer).is_ok()
    }))
}

fn failsafe(role: Role) -> Subject<()> {
    let backoff = failsafe::backoff::constant(OPEN_FOR);
    let policy = failsafe::failure_policy::consecutive_failures(5, backoff);
    let breaker = failsafe::Config::new().failure_policy(policy).build();
    Subject::new("failsafe", role, move |()| breaker.call(answer).is_ok())
}

/// A success rate over 30 s, or failures in a row.
fn failsafe_default() -> Subject<()> {
    let breaker = failsafe::Config::new().build();
    Subject::new("failsafe, default", Role::Other, move |()| {
        breaker.call(answer).is_ok()
    })
}

/// A rate over 100 calls.
fn recloser(role: Role) -> Subject<()> {
    let breaker = recloser::Recloser::default();
    Subject::new("recloser", role, move |()| breaker.call(answer).is_ok())
}

/// A rate over 30 s.
fn seatbelt(waits: u32) -> Subject<()> {
    use seatbelt::{RecoveryInfo, ResilienceContext, breaker::Breaker};

    let context: ResilienceContext<(), Result<(), ()>> = ResilienceContext::new(tick::Clock::new_tokio());
    let layer = Breaker::layer("breaker", &context)
        .recovery_with(|result: &Result<(), ()>, _| match result {
            Ok(()) => RecoveryInfo::never(),
            Err(()) => RecoveryInfo::retry(),
        })
        .rejected_input_error(|(), _| ());
    let service = (layer, Execute::new(move |()| answer_after(waits))).into_service();
    Subject::new("seatbelt", Role::Rival, move |()| {
        complete(service.execute(())).is_ok()
    })
}
