//! Chooses the saga log of a run: in memory, in a directory, or on a server.
//!
//! The *ledger* has the accounts and the stock that the orders change.

use std::{path::Path, sync::Arc};

use backends::Disk;
use bench::{ExitStatus, Usage};
use binkit::{Backend, Runtime, servers};
use clock::{Clock, WallClock};
use saga::{Memory, SagaLog};

use crate::{
    Args,
    operator_commands::LOG,
    report::measure,
    server,
    shop::{InMemory, Ledger, disk::OnDisk},
};

pub(crate) fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    // This runtime outlives the measurement, so the log can be used before and after it.
    let runtime = Runtime::with_threads(1)?;
    if args.backend != Backend::Memory {
        return server::drive(args, &runtime);
    }

    match &args.folder {
        Some(directory) => drive_on_disk(args, &runtime, directory),
        None => drive_in_memory(args, &runtime),
    }
}

fn drive_in_memory(args: &Args, runtime: &Runtime) -> anyhow::Result<ExitStatus> {
    let ledger = Arc::new(Ledger::Memory(InMemory::new(&args.shop)));
    let logs = [Memory::new(), Memory::new()];
    measure_locally(args, runtime, ledger, logs, String::from("order-"))
}

fn drive_on_disk(args: &Args, runtime: &Runtime, directory: &Path) -> anyhow::Result<ExitStatus> {
    let run = binkit::defaults::concurrency_on_disk("saga", &args.run);
    let args = &Args { run, ..args.clone() };

    // Two runs in one directory would each mistake the other's orders for their own.
    let _lock = binkit::folder::take(directory)?;
    let disk = runtime.block_on(Disk::open(directory))?;
    let backend = backends::Backend::from(disk.clone());
    let open = |name| saga::open(&backend, name);
    // The sagas that other runs have left in `LOG` belong to the shop on disk.
    let name = if args.shop_in_memory {
        servers::run_name("saga")
    } else {
        LOG.to_owned()
    };
    let log = runtime.block_on(open(&name))?;
    // A second log, on which bare writes are measured for comparison.
    let ceiling_log = runtime.block_on(open("floor"))?;

    let ledger = Arc::new(if args.shop_in_memory {
        Ledger::Memory(InMemory::new(&args.shop))
    } else {
        Ledger::Disk(runtime.block_on(open_shop(args, &disk))?)
    });

    // A directory keeps the sagas of earlier runs, and an id can be used only once. So ids include the time.
    let id_prefix = format!("order-{}-", WallClock.now().as_micros() / 1_000);
    let status = measure_locally(args, runtime, ledger, [log, ceiling_log], id_prefix);
    runtime.block_on(disk.close());
    status
}

async fn open_shop(args: &Args, disk: &Disk) -> anyhow::Result<OnDisk> {
    let shop = OnDisk::open(disk, &args.shop).await?;
    let sold = shop.max_sold().await?;
    if sold > args.shop.pieces {
        let text =
            format!("--pieces: this directory has sold {sold} pieces of an item; use at least as many");
        return Err(Usage(text).into());
    }
    Ok(shop)
}

/// Runs the orders without a server. The first log is for the orders; on the second, bare writes are measured
/// for comparison.
fn measure_locally<L: SagaLog + Clone>(
    args: &Args,
    runtime: &Runtime,
    ledger: Arc<Ledger>,
    logs: [L; 2],
    id_prefix: String,
) -> anyhow::Result<ExitStatus> {
    // Only a run on a server has flags that lead the operator's commands to its log, and facts about a
    // server.
    let operator_flags = None;
    let no_server_facts = Vec::new;
    measure(
        args,
        runtime,
        ledger,
        logs,
        id_prefix,
        operator_flags,
        no_server_facts,
    )
}
