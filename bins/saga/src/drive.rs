//! A run: accounts and stock, a log, and orders.

use std::{
    fs,
    path::Path,
    sync::{Arc, atomic::Ordering},
};

use anyhow::Context;
use backends::Disk;
use bench::{ExitStatus, Report, format::grouped};
use binkit::{Backend, Runtime};
use clock::{Clock, WallClock};
use parking_lot::Mutex;
use saga::{History, Memory, SagaLog, Stored};

use crate::{
    Args,
    check::FinalState,
    coordinator::Coordinator,
    floor::Writes,
    operate::LOG,
    server,
    shop::{Books, InMemory, disk::OnDisk},
    timeline,
    workload::{OrderWorkload, RunState},
};

pub(crate) fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    // The folder stays open for longer than the run.
    let runtime = Runtime::with_threads(1)?;
    if args.backend != Backend::Memory {
        return server::drive(args, &runtime);
    }

    let Some(folder) = &args.folder else {
        let books = Arc::new(Books::Memory(InMemory::new(&args.shop)));
        return measure(
            args,
            &runtime,
            books,
            [Memory::new(), Memory::new()],
            String::from("order-"),
            None,
        );
    };

    let run = binkit::defaults::concurrency_on_disk("saga", &args.run);
    let args = &Args { run, ..args.clone() };

    let _lock = binkit::folder::take(folder)?;
    let disk = runtime.block_on(Disk::open(folder))?;
    let backend = backends::Backend::from(disk.clone());
    let open = |name| saga::open(&backend, name);
    let log = runtime.block_on(open(LOG))?;
    let floor = runtime.block_on(open("floor"))?;
    let books = Arc::new(Books::Disk(runtime.block_on(OnDisk::open(&disk, &args.shop))?));

    // The ids of a run are new, since each can be used once in a folder.
    let prefix = format!("order-{}-", WallClock.now().as_micros() / 1_000);
    let status = measure(args, &runtime, books, [log, floor], prefix, None);
    runtime.block_on(disk.close());
    status
}

/// Runs the load on the first log, and measures the writes of the second one alone. `server` has the flags
/// with which an operator reaches the first log after the run.
pub(crate) fn measure<L: SagaLog + Clone>(
    args: &Args,
    runtime: &Runtime,
    books: Arc<Books>,
    [log, floor]: [L; 2],
    prefix: String,
    server: Option<String>,
) -> anyhow::Result<ExitStatus> {
    let config = args.run.config(None);
    let ceiling = binkit::alone(
        &config,
        "the four writes of a saga, without a saga",
        Writes(floor),
    )?;

    let coordinator = Coordinator::new(books, log, args.faults.crash_every)?;
    // These sagas are left from an earlier run that was killed.
    let left = runtime.block_on(coordinator.finish())?;
    let before = runtime.block_on(coordinator.books().sums())?;

    let shared = Arc::new(RunState {
        coordinator,
        shop: args.shop.clone(),
        faults: args.faults.clone(),
        prefix,
        before,
        completed: Default::default(),
        undone: Default::default(),
        parked: Default::default(),
        sample: Mutex::default(),
        end: Mutex::default(),
    });

    let workload = OrderWorkload(Arc::clone(&shared));
    let complete = |report: &mut Report| {
        args.describe(report);
        report.ceilings.push(ceiling);
        let FinalState { recovered, .. } = *shared.end.lock();

        let finished = left.completed + left.undone + left.parked;
        if finished > 0 {
            report.add_fact("finished first, for an earlier run", grouped(finished));
        }

        if args.faults.crash_every.is_some() {
            report.add_fact("coordinators that died", grouped(shared.coordinator.deaths()));
            let finished = recovered.completed + recovered.undone + recovered.parked;
            report.add_fact("sagas that the next one finished", grouped(finished));
        }

        if let Some(server) = server.filter(|_| shared.parked.load(Ordering::Relaxed) + recovered.parked > 0)
        {
            report.add_fact(
                "parked sagas wait for an operator",
                format!("saga list {server} --parked"),
            );
        }
    };

    let status = binkit::drive("saga", &args.run, &config, workload, complete)?;
    if let Some(page) = &args.run.output.report {
        let sample = shared.sample.lock().clone();
        let log = shared.coordinator.log();
        let stored = sample
            .map(|id| runtime.block_on(log.load(&id)))
            .transpose()?
            .flatten();

        if let Some(stored) = stored {
            add_timeline(page, &stored, log.capability().backend)?;
        }
    }

    Ok(status)
}

/// Adds the timeline of a saga to the report, before the glossary.
fn add_timeline(page: &Path, stored: &Stored, backend: &'static str) -> anyhow::Result<()> {
    const BEFORE: &str = "<section class=\"glossary\">";
    let section = timeline::html(&History::read(stored, backend)?);
    let whole = fs::read_to_string(page).with_context(|| page.display().to_string())?;
    fs::write(page, whole.replacen(BEFORE, &(section + BEFORE), 1))
        .with_context(|| page.display().to_string())
}
