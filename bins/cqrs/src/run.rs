//! Runs the benchmark on any event store: sets up aggregates, read models and clients, and writes the report.

use std::sync::{Arc, atomic::AtomicU64};

use bench::{Config, ExitStatus, Keys, RunArgs, Stage};
use binkit::{Ceiling, Fact, Report, Runtime};
use cqrs::{Aggregates, DynStore, EventStore, Feed, View};
use parking_lot::Mutex;

use crate::{
    Args,
    check::{Logs, Oracle},
    read_models::{Balances, Sales},
    rebuilds::Rebuilds,
    report,
    workload::{RunState, ShopWorkload},
};

/// The settings of a run.
pub(crate) struct RunSettings<'a> {
    pub(crate) args: &'a Args,
    /// The flags of the runner, with the default concurrency of the store.
    pub(crate) run: RunArgs,
    pub(crate) config: Config,
    pub(crate) keys: Keys,
    pub(crate) runtime: Runtime,
}

impl RunSettings<'_> {
    /// Runs the benchmark on a disk or a server. `server_memory` returns the memory of the server after the
    /// run.
    pub(crate) fn measure_stored(
        &self,
        store: impl EventStore + 'static,
        ceiling: Ceiling,
        server_memory: &dyn Fn() -> Vec<Fact>,
    ) -> anyhow::Result<ExitStatus> {
        self.measure(&(Arc::new(store) as Arc<dyn DynStore>), ceiling, server_memory)
    }

    /// Runs the benchmark on `store`, with read models that follow it directly or over Kafka.
    pub(crate) fn measure<S: EventStore + Clone + 'static>(
        &self,
        store: &S,
        ceiling: Ceiling,
        server_memory: &dyn Fn() -> Vec<Fact>,
    ) -> anyhow::Result<ExitStatus> {
        #[cfg(feature = "kafka")]
        if let Some(url) = &self.args.shop.feed {
            // A relay copies the events to a new topic, which is removed even if the run fails.
            let relayed = self
                .runtime
                .block_on(crate::kafka::RelayedFeed::begin(url, store))?;
            let status = self.measure_with_feed(store, &relayed.feed, ceiling, server_memory);
            self.runtime.block_on(relayed.end())?;
            return status;
        }

        self.measure_with_feed(store, store, ceiling, server_memory)
    }

    /// Runs the benchmark with read models that follow `feed`.
    fn measure_with_feed<S: EventStore + Clone + 'static>(
        &self,
        store: &S,
        feed: &(impl Feed + Clone + 'static),
        ceiling: Ceiling,
        server_memory: &dyn Fn() -> Vec<Fact>,
    ) -> anyhow::Result<ExitStatus> {
        let shop = Arc::new(self.runtime.block_on(self.open(store, feed))?);
        let rebuilds = Arc::new(Rebuilds::default());

        // With `--rebuild-every`, a task rebuilds both read models again and again during the run.
        let rebuilding = self.args.shop.rebuild_every.map(|every| {
            let shop = Arc::clone(&shop);
            let rebuilds = Arc::clone(&rebuilds);
            let skipped_event = self.args.shop.skip_event;

            self.runtime.spawn(async move {
                loop {
                    tokio::time::sleep(every).await;
                    rebuilds
                        .rebuild(&shop.balances, Balances::skipping(skipped_event))
                        .await;
                    rebuilds.rebuild(&shop.sales, Sales::default()).await;
                }
            })
        });

        let complete_report = |report: &mut Report| {
            self.args.describe(report);
            report.ceilings.push(ceiling);
            report::add(&shop, &rebuilds, report);
            report.facts.extend(server_memory());
        };

        let workload = ShopWorkload(Arc::clone(&shop));
        let status = binkit::measure("cqrs", &self.run, &self.config, workload, complete_report).and_then(
            |measured| {
                self.args
                    .text
                    .write(&self.run.output, measured, report::highlights)
            },
        );

        if let Some(rebuilding) = rebuilding {
            rebuilding.abort();
        }
        status
    }

    /// Creates the aggregates, starts the read models, and sets up the *oracle*, against which the results
    /// are checked.
    async fn open<S: EventStore + Clone + 'static>(
        &self,
        store: &S,
        feed: &(impl Feed + Clone + 'static),
    ) -> anyhow::Result<RunState<S>> {
        let shop = &self.args.shop;
        // The run continues from the events of earlier runs.
        let existing = Logs::read(store).await?;

        Ok(RunState {
            store: store.clone(),
            accounts: Aggregates::new(store),
            orders: Aggregates::new(store),
            // `skip_event` is an injected fault, which the final check must find.
            balances: View::follow(feed, Balances::skipping(shop.skip_event)),
            sales: View::follow(feed, Sales::default()),
            keys: self.keys.clone(),
            // New orders are numbered from here. No earlier order has such a number, since each of them has
            // an event.
            first_order: existing.tally.events,
            oracle: Oracle::new(&existing.tally, shop.accounts),
            read_back_every: shop.read_back,
            reads: Stage::new(1).map_err(anyhow::Error::from_boxed)?,
            stale: AtomicU64::new(0),
            done: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            durability: shop.durability().await?,
            end: Mutex::default(),
        })
    }
}
