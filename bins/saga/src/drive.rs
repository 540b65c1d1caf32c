//! Sets up a run, with its saga log in memory, in a directory, or on a server.
//!
//! The *ledger* has the accounts and the stock that the orders change.

use std::sync::Arc;

use backends::{Disk, Storage};
use bench::{ExitStatus, Report, Usage};
use binkit::LoadRun;
use clock::{Clock, WallClock};
use parking_lot::Mutex;
use saga::{Memory, SagaLog};

use crate::{
    Args,
    audit::Audit,
    coordinator::Coordinator,
    operator_commands::{self, LOG},
    report::{add_example, add_recovery_facts, highlights},
    server,
    shop::{InMemory, Ledger, disk::OnDisk},
    state::RunState,
    workload::OrderWorkload,
};

/// Runs the load test, or the command of an operator, that the flags describe.
///
/// # Errors
///
/// If the flags contradict each other, the directory cannot be used, or the report cannot be written.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    if let Some(command) = &args.command {
        return operator_commands::run(command);
    }

    let args = &args.clone().choose_customers();
    binkit::drive(args, |run| match run.target.storage() {
        Storage::Memory => {
            let ledger = Ledger::Memory(InMemory::new(&args.shop));
            measure(args, run, ledger, Memory::new(), "order-", None)
        }
        Storage::Disk(disk) => drive_on_disk(args, run, disk),
        _ => server::drive(args, run),
    })
}

fn drive_on_disk(args: &Args, run: &LoadRun<'_>, disk: &Disk) -> anyhow::Result<ExitStatus> {
    let target = run.target;
    // The sagas that other runs have left in `LOG` belong to the shop on disk.
    let name = if args.shop_in_memory { target.name() } else { LOG };
    let log = target.block_on(saga::open(target.backend(), name))?;

    let ledger = if args.shop_in_memory {
        Ledger::Memory(InMemory::new(&args.shop))
    } else {
        Ledger::Disk(target.block_on(open_shop(args, disk))?)
    };

    // A directory keeps the sagas of earlier runs, and an id can be used only once. So ids include the time.
    let id_prefix = format!("order-{}-", WallClock.now().as_micros() / 1_000);
    measure(args, run, ledger, log, &id_prefix, None)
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

/// Runs the orders on `log`.
///
/// `ledger` has the accounts and the stock, and `id_prefix` begins the id of each saga. `operator_flags` are
/// the flags with which an operator reaches `log` after the run.
pub(crate) fn measure<L: SagaLog + Clone>(
    args: &Args,
    run: &LoadRun<'_>,
    ledger: Ledger,
    log: L,
    id_prefix: &str,
    operator_flags: Option<String>,
) -> anyhow::Result<ExitStatus> {
    let target = run.target;
    let coordinator = Coordinator::new(Arc::new(ledger), log, args.faults.crash_every)?;
    // Finishes the sagas of an earlier run that was killed, so that they do not change the totals during this
    // one.
    let left_over = target.block_on(coordinator.finish())?;
    let initial_totals = target.block_on(coordinator.ledger().totals())?;

    let state = Arc::new(RunState {
        coordinator,
        shop: args.shop.clone(),
        faults: args.faults.clone(),
        id_prefix: id_prefix.to_owned(),
        initial_totals,
        completed: Default::default(),
        undone: Default::default(),
        parked: Default::default(),
        sample_saga: Mutex::default(),
        audit: args.location.kind().is_server().then(Audit::default),
        recovered: Mutex::default(),
    });

    let workload = OrderWorkload {
        state: Arc::clone(&state),
        durability: target.durability(),
        in_warmup: Mutex::default(),
    };
    let complete_report = |report: &mut Report| {
        args.describe(report);
        add_recovery_facts(report, &state, left_over, operator_flags);
        if args.run.output.is_file() {
            add_example(report, target.runtime(), &state);
        }
    };

    let measured = run.measure(workload, complete_report)?;
    run.write(measured, highlights)
}
