//! Sets up a run: the event store, aggregates, read models and clients.

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use anyhow::bail;
use backends::{Scheme, Storage};
use bench::{Config, Durability, ExitStatus, Keys, Report, RunArgs, Stage, Usage};
use binkit::{Backend, KAFKA_TIMEOUT, Keyspace, Runtime, Target, defaults};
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

/// Removing millions of events takes a while.
const POSTGRES_TIMEOUT: Duration = Duration::from_secs(300);
/// Creating a table is slow on a busy server.
const CQL_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the benchmark that the flags describe.
///
/// # Errors
///
/// Returns an error if the flags do not fit together, if the run cannot be started, or if the report cannot
/// be written.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    let mut args = args.clone();
    let _directory = args.disk.create_directory(&mut args.shop.folder)?;
    args.check().map_err(Usage)?;
    let shop = &args.shop;
    let keys = binkit::keys(shop.accounts, shop.distribution)?;
    let run = match shop.folder {
        Some(_) => defaults::concurrency_on_disk("cqrs", &args.run),
        None => defaults::concurrency("cqrs", shop.backend, &args.run),
    };
    let config = run.config(None);

    let _lock = shop.folder.as_deref().map(binkit::folder::take).transpose()?;
    Target::builder("cqrs", shop.backend, shop.url.as_deref())
        .progress(args.run.progress())
        .directory(shop.folder.as_deref())
        .keyspace(Keyspace::Temporary)
        .timeout(Scheme::Postgres, POSTGRES_TIMEOUT)
        .timeout(Scheme::Scylla, CQL_TIMEOUT)
        // Read models have separate threads, as in a busy service.
        .runtime(&Runtime::with_threads(2)?)
        .run(|target| {
            let test = LoadTest {
                args: &args,
                target,
                run,
                config,
                keys,
            };
            test.open_store_and_measure()
        })
}

/// A load test, apart from its event store.
struct LoadTest<'a> {
    args: &'a Args,
    target: &'a Target,
    /// The flags of the runner, with the default concurrency of the store.
    run: RunArgs,
    config: Config,
    keys: Keys,
}

impl LoadTest<'_> {
    fn open_store_and_measure(&self) -> anyhow::Result<ExitStatus> {
        let shards = self.args.shop.shards;
        match self.target.storage() {
            Storage::Memory => self.measure(&Memory::with_shards(shards)),
            _ => self.measure(&store::open(self.target, shards)?),
        }
    }

    /// Runs the benchmark on `store`, with read models that follow it directly or over Kafka.
    fn measure<S: EventStore + Clone + 'static>(&self, store: &S) -> anyhow::Result<ExitStatus> {
        let Some(url) = &self.args.shop.feed else {
            return self.measure_with_feed(store, store);
        };

        Target::builder("cqrs", Backend::Kafka, Some(url))
            .url_flag("--feed")
            .timeout(Scheme::Kafka, KAFKA_TIMEOUT)
            .runtime(self.target.runtime())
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
        let ceiling = self.target.ceiling(&self.config, 1)?;
        let durability = self.target.durability();
        let shop = Arc::new(self.target.block_on(self.open(store, feed, durability))?);
        let rebuilds = Arc::new(Rebuilds::default());

        // With `--rebuild-every`, a task rebuilds both read models again and again during the run.
        let rebuilding = self.args.shop.rebuild_every.map(|every| {
            let shop = Arc::clone(&shop);
            let rebuilds = Arc::clone(&rebuilds);
            let skipped_event = self.args.shop.skip_event;

            self.target.runtime().spawn(async move {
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
            report.ceilings.extend(ceiling);
            report::add(&shop, &rebuilds, report);
            self.target.add_memory(report);
        };

        let workload = ShopWorkload(Arc::clone(&shop));
        let measured = binkit::measure("cqrs", &self.run, &self.config, workload, complete_report);

        if let Some(rebuilding) = rebuilding {
            rebuilding.abort();
        }
        self.args
            .text
            .write(&self.run.output, measured?, report::highlights)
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
            reads: Stage::new(1).map_err(anyhow::Error::from_boxed)?,
            stale: AtomicU64::new(0),
            done: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            durability,
            end: Mutex::default(),
        })
    }
}
