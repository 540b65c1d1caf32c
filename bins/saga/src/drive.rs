//! Chooses the saga log of a run: in memory, in a directory, or on a server.

use std::sync::Arc;

use backends::Disk;
use bench::ExitStatus;
use binkit::{Backend, Runtime};
use clock::{Clock, WallClock};
use saga::Memory;

use crate::{
    Args,
    measure::measure,
    operator_commands::LOG,
    server,
    shop::{InMemory, Ledger, disk::OnDisk},
};

pub(crate) fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    // The directory stays open for longer than the run.
    let runtime = Runtime::with_threads(1)?;
    if args.backend != Backend::Memory {
        return server::drive(args, &runtime);
    }

    let Some(folder) = &args.folder else {
        let ledger = Arc::new(Ledger::Memory(InMemory::new(&args.shop)));
        return measure(
            args,
            &runtime,
            ledger,
            // One log for the run, and one whose bare writes are measured for comparison.
            [Memory::new(), Memory::new()],
            String::from("order-"),
            None,
            Vec::new,
        );
    };

    let run = binkit::defaults::concurrency_on_disk("saga", &args.run);
    let args = &Args { run, ..args.clone() };

    let _lock = binkit::folder::take(folder)?;
    let disk = runtime.block_on(Disk::open(folder))?;
    let backend = backends::Backend::from(disk.clone());
    let open = |name| saga::open(&backend, name);
    let log = runtime.block_on(open(LOG))?;
    let ceiling_log = runtime.block_on(open("floor"))?;
    let ledger = Arc::new(Ledger::Disk(runtime.block_on(OnDisk::open(&disk, &args.shop))?));

    // A directory keeps the sagas of earlier runs, and an id can be used only once. So ids include the time.
    let prefix = format!("order-{}-", WallClock.now().as_micros() / 1_000);
    let status = measure(args, &runtime, ledger, [log, ceiling_log], prefix, None, Vec::new);
    runtime.block_on(disk.close());
    status
}
