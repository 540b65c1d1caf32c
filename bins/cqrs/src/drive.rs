//! Sets up a run: the event store, aggregates, read models and clients.

use std::sync::{Arc, atomic::AtomicU64};

use anyhow::bail;
use backends::{Scheme, Storage};
use bench::{Durability, ExitStatus, Keys, Report, Stage};
use binkit::{Backend, KAFKA_TIMEOUT, LoadRun, Location, Target};
use cqrs::{Aggregates, EventStore, Feed, Memory, View};
use parking_lot::Mutex;

use crate::{
    Args,
    check::{Logs, Oracle},
    read_models::{Balances, Sales},
    rebuilds::Rebuilds,
    report, store,
    workload::{RunState, ShopWorkload},
};

/// Runs the benchmark that the flags describe.
///
/// # Errors
///
/// Returns an error if the flags do not fit together, if the run cannot be started, or if the report cannot
/// be written.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    let keys = binkit::keys(args.shop.accounts, args.shop.distribution)?;

    binkit::drive(args, |run| {
        let test = ShopTest { args, run, keys };
        match run.target.storage() {
            Storage::Memory => test.measure(&Memory::with_shards(args.shop.shards)),
            _ => test.measure(&store::open(run.target, args.shop.shards)?),
        }
    })
}

/// A load test, apart from its event store.
struct ShopTest<'a> {
    args: &'a Args,
    run: &'a LoadRun<'a>,
    keys: Keys,
}

impl ShopTest<'_> {
    /// Runs the benchmark on `store`, with read models that follow it directly or over Kafka.
    fn measure<S: EventStore + Clone + 'static>(&self, store: &S) -> anyhow::Result<ExitStatus> {
        let Some(url) = &self.args.shop.feed else {
            return self.measure_with_feed(store, store);
        };

        Target::builder("cqrs", &Location::new(Backend::Kafka, Some(url.clone())))
            .url_flag("--feed")
            .timeout(Scheme::Kafka, KAFKA_TIMEOUT)
            .runtime(self.run.target.runtime())
            .run(|brokers| match brokers.storage() {
                #[cfg(feature = "kafka")]
                Storage::Kafka(kafka) => {
                    let feed = crate::kafka::relay(brokers, kafka.clone(), store)?;
                    self.measure_with_feed(store, &feed)
                }
                _ => bail!(Backend::Kafka.not_built_in("cqrs", "--feed URL")),
            })
    }

    /// Runs the benchmark with read models that follow `feed`.
    fn measure_with_feed<S: EventStore + Clone + 'static>(
        &self,
        store: &S,
        feed: &(impl Feed + Clone + 'static),
    ) -> anyhow::Result<ExitStatus> {
        let durability = self.run.target.durability();
        let shop = Arc::new(self.run.target.block_on(self.open(store, feed, durability))?);
        let rebuilds = Arc::new(Rebuilds::default());

        // With `--rebuild-every`, a task rebuilds both read models again and again during the run.
        let rebuilding = self.args.shop.rebuild_every.map(|every| {
            let shop = Arc::clone(&shop);
            let rebuilds = Arc::clone(&rebuilds);
            let skipped_event = self.args.shop.skip_event;

            self.run.target.runtime().spawn(async move {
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
            report::add(&shop, &rebuilds, report);
        };

        let workload = ShopWorkload(Arc::clone(&shop));
        let measured = self.run.measure(workload, complete_report);

        if let Some(rebuilding) = rebuilding {
            rebuilding.abort();
        }
        self.run.write(measured?, report::highlights)
    }

    /// Creates the aggregates, starts the read models, and sets up the *oracle*, against which the results
    /// are checked.
    async fn open<S: EventStore + Clone + 'static>(
        &self,
        store: &S,
        feed: &(impl Feed + Clone + 'static),
        durability: Durability,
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
            reads: Stage::new(1),
            stale: AtomicU64::new(0),
            done: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            durability,
            end: Mutex::default(),
        })
    }
}
