//! Runs the benchmark: sets up a store, aggregates, read models and clients.

use std::sync::{Arc, atomic::AtomicU64};

use backends::Disk;
use bench::{Ceiling, Config, ExitStatus, Fact, Keys, Report, RunArgs, Stage};
use binkit::{Backend, Runtime, defaults};
use cqrs::{Aggregates, DiskStore, DynStore, EventStore, Feed, Memory, View};
use parking_lot::Mutex;

use crate::{
    Args, disk, facts,
    floor::Counters,
    models::{Balances, Sales},
    oracle::{Logs, Oracle},
    rebuilds::Rebuilds,
    workload::{RunState, ShopWorkload},
};

pub(crate) fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    let keys = binkit::keys(args.shop.accounts, args.shop.distribution)?;
    let run = match args.shop.folder {
        Some(_) => defaults::concurrency_on_disk("cqrs", &args.run),
        None => defaults::concurrency("cqrs", args.shop.backend, &args.run),
    };
    let config = run.config(None);

    // Read models have separate threads, as in a busy service.
    let runtime = Runtime::with_threads(2)?;
    let setting = RunSettings {
        args,
        run,
        config,
        keys,
        runtime,
    };

    match args.shop.backend {
        Backend::Memory => {}
        #[cfg(feature = "scylla")]
        Backend::Scylla | Backend::ScyllaCluster => return crate::scylla::drive(&setting),
        #[cfg(feature = "postgres")]
        Backend::Postgres => return crate::postgres::drive(&setting),
        _ => return crate::redis::drive(&setting),
    }

    let Some(folder) = &args.shop.folder else {
        let ceiling = binkit::alone(
            &setting.config,
            "balances in a table, without events",
            Counters::of(&setting.keys),
        )?;
        return setting.measure(&Memory::with_shards(args.shop.shards), ceiling, &Vec::new);
    };

    let _taken = binkit::folder::take(folder)?;
    let disk = setting.runtime.block_on(Disk::open(folder))?;
    let ceiling = disk::ceiling(&setting.runtime, folder, &setting.config)?;
    let store = setting.runtime.block_on(DiskStore::open(&disk, "shop"))?;
    let status = setting.measure_stored(store, ceiling, &Vec::new);

    setting.runtime.block_on(disk.close());
    status
}

/// The settings of a run.
pub(crate) struct RunSettings<'a> {
    pub(crate) args: &'a Args,
    run: RunArgs,
    pub(crate) config: Config,
    keys: Keys,
    pub(crate) runtime: Runtime,
}

impl RunSettings<'_> {
    /// Runs the benchmark on a disk or a server. `memory` returns the memory of the server after the run.
    pub(crate) fn measure_stored(
        &self,
        store: impl EventStore + 'static,
        ceiling: Ceiling,
        memory: &dyn Fn() -> Vec<Fact>,
    ) -> anyhow::Result<ExitStatus> {
        self.measure(&(Arc::new(store) as Arc<dyn DynStore>), ceiling, memory)
    }

    fn measure<S: EventStore + Clone + 'static>(
        &self,
        store: &S,
        ceiling: Ceiling,
        memory: &dyn Fn() -> Vec<Fact>,
    ) -> anyhow::Result<ExitStatus> {
        #[cfg(feature = "kafka")]
        if let Some(url) = &self.args.shop.feed {
            let relayed = self.runtime.block_on(crate::kafka::Relayed::begin(url, store))?;
            let status = self.measure_by(store, &relayed.feed, ceiling, memory);
            self.runtime.block_on(relayed.end())?;
            return status;
        }

        self.measure_by(store, store, ceiling, memory)
    }

    /// Like [`measure`](Self::measure), with read models that follow `feed`.
    fn measure_by<S: EventStore + Clone + 'static>(
        &self,
        store: &S,
        feed: &(impl Feed + Clone + 'static),
        ceiling: Ceiling,
        memory: &dyn Fn() -> Vec<Fact>,
    ) -> anyhow::Result<ExitStatus> {
        let shop = Arc::new(self.runtime.block_on(self.open(store, feed))?);
        let rebuilds = Arc::new(Rebuilds::default());

        let rebuilding = self.args.shop.rebuild_every.map(|every| {
            let shop = Arc::clone(&shop);
            let rebuilds = Arc::clone(&rebuilds);
            let skips = self.args.shop.skip_event;

            self.runtime.spawn(async move {
                loop {
                    Rebuilds::pause(every).await;
                    rebuilds.one(&shop.balances, Balances::skipping(skips)).await;
                    rebuilds.one(&shop.sales, Sales::default()).await;
                }
            })
        });

        let complete = |report: &mut Report| {
            self.args.describe(report);
            report.ceilings.push(ceiling);
            facts::add(&shop, &rebuilds, report);
            report.facts.extend(memory());
        };

        let workload = ShopWorkload(Arc::clone(&shop));
        let status = binkit::drive("cqrs", &self.run, &self.config, workload, complete);

        if let Some(rebuilding) = rebuilding {
            rebuilding.abort();
        }
        status
    }

    async fn open<S: EventStore + Clone + 'static>(
        &self,
        store: &S,
        feed: &(impl Feed + Clone + 'static),
    ) -> anyhow::Result<RunState<S>> {
        let shop = &self.args.shop;
        // The run continues from the events of earlier runs.
        let before = Logs::read(store).await?;

        Ok(RunState {
            store: store.clone(),
            accounts: Aggregates::new(store),
            orders: Aggregates::new(store),
            balances: View::follow(feed, Balances::skipping(shop.skip_event)),
            sales: View::follow(feed, Sales::default()),
            keys: self.keys.clone(),
            // This exceeds the number of earlier orders, since each of them has an event.
            first_order: before.tally.events,
            oracle: Oracle::new(&before.tally, shop.accounts),
            read_back: shop.read_back,
            reads: Stage::new(1).map_err(anyhow::Error::from_boxed)?,
            stale: AtomicU64::new(0),
            end: Mutex::default(),
        })
    }
}
