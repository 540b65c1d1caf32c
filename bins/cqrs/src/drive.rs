//! Chooses the event store of a run: in memory, in a directory, or on a server.
//!
//! Each run first measures a *ceiling* for comparison: the throughput of the bare storage. The last argument
//! of `measure` and `measure_stored` reports the memory of a server; `Vec::new` reports none.

use backends::Disk;
use bench::{ExitStatus, Label};
use binkit::{Backend, Runtime, defaults};
use cqrs::{DiskStore, Memory};

use crate::{Args, ceilings::BareBalances, disk, run::RunSettings};

pub(crate) fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    let keys = binkit::keys(args.shop.accounts, args.shop.distribution)?;
    let run = match args.shop.folder {
        Some(_) => defaults::concurrency_on_disk("cqrs", &args.run),
        None => defaults::concurrency("cqrs", args.shop.backend, &args.run),
    };
    let config = run.config(None);

    // Read models have separate threads, as in a busy service.
    let runtime = Runtime::with_threads(2)?;
    let settings = RunSettings {
        args,
        run,
        config,
        keys,
        runtime,
    };

    match args.shop.backend {
        Backend::Memory => {}
        #[cfg(feature = "scylla")]
        Backend::Scylla | Backend::ScyllaCluster => return crate::scylla::drive(&settings),
        #[cfg(feature = "postgres")]
        Backend::Postgres => return crate::postgres::drive(&settings),
        _ => return crate::redis::drive(&settings),
    }

    let Some(folder) = &args.shop.folder else {
        let ceiling = binkit::alone(
            &settings.config,
            Label::new("bare_table", "balances in a table, without events"),
            BareBalances::new(&settings.keys),
        )?;
        return settings.measure(&Memory::with_shards(args.shop.shards), ceiling, &Vec::new);
    };

    // Keeps other runs out of the directory, since they would mistake this run's data for their own.
    let _lock = binkit::folder::take(folder)?;
    let disk = settings.runtime.block_on(Disk::open(folder))?;
    let ceiling = disk::ceiling(&settings.runtime, folder, &settings.config)?;
    let store = settings.runtime.block_on(DiskStore::open(&disk, "shop"))?;
    let status = settings.measure_stored(store, ceiling, &Vec::new);

    settings.runtime.block_on(disk.close());
    status
}
