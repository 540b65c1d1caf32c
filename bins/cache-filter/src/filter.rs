//! Opens the filter in front of the cache, fills it with the keys of all rows, and times its calls.
//!
//! A filter is *local* (in memory, and optionally stored in a directory) or *hosted* on a Redis server.
//! `Membership` is the interface of both: `try_check` answers without waiting if it can, `check` may take a round
//! trip, and `announce` adds keys. Each answer is also noted in the `Trace` of the current operation.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::Context;
use backends::Redis;
use bench::{Fact, Label, Rng, Stage, Usage};
use binkit::Target;
use clock::{Clock, PreciseClock};
use filters::{
    Announced, Answer, HostedBloom, Local, Membership, Plan, Rebuilt, Result, Scan, State,
    backend::{BoxFuture, Capability},
    fingerprint,
};

use crate::{Args, filter_name::FilterName, rows::Rows, trace::Trace};

/// A filter whose calls are timed.
#[derive(Debug)]
pub(crate) struct TimedFilter {
    pub(crate) inner: Arc<dyn filters::DynMembership>,
    /// A second handle on the filter if it is hosted, to remove it from the server after the run.
    hosted: Option<Arc<HostedBloom>>,
    /// Whether the filter answers without a round trip.
    is_local: bool,
    /// The times of the queries.
    pub(crate) queries: Stage,
    /// The times of the calls that add the keys of new rows.
    announces: Stage,
    /// Whether every key passes without a query.
    is_off: AtomicBool,
}

/// How the filter was set up before the run.
#[derive(Clone, Debug)]
pub(crate) enum InitialFilter {
    Built {
        rows: u64,
        took: Duration,
    },
    /// The filter of an earlier process was found.
    Found {
        keys: u64,
    },
}

impl TimedFilter {
    fn new(inner: Arc<dyn filters::DynMembership>, hosted: Option<Arc<HostedBloom>>) -> Self {
        // Only a filter in memory answers `try_check`, whatever the hash.
        let is_local = inner.try_check(0).is_some();
        let sampling_interval = cachekit::timed_every(is_local);

        Self {
            inner,
            hosted,
            is_local,
            queries: Stage::new(sampling_interval),
            announces: Stage::new(1),
            is_off: AtomicBool::new(false),
        }
    }

    /// Removes a hosted filter from the server, or closes a local one. A stored filter that was closed
    /// remains valid after a restart of the machine.
    pub(crate) async fn shut_down(&self) -> Result<()> {
        match &self.hosted {
            Some(hosted) => hosted.remove().await,
            None => self.inner.close().await,
        }
    }

    /// Lets every key pass from now on, so that the same warm cache can be measured without its filter.
    pub(crate) fn switch_off(&self) {
        self.is_off.store(true, Ordering::Relaxed);
    }

    /// Forgets the times so far.
    pub(crate) fn reset_times(&self) {
        self.queries.reset();
        self.announces.reset();
    }

    /// Returns the lines of the report about the times of the calls.
    pub(crate) fn facts(&self) -> impl Iterator<Item = Fact> {
        let queries = Label::new("filter_query_times", "filter: queries");
        let announces = Label::new("filter_announcement_times", "filter: announcements");
        [self.queries.fact(queries), self.announces.fact(announces)]
            .into_iter()
            .flatten()
    }
}

/// Opens the filter of the flags, with all rows of the database.
pub(crate) async fn open(
    args: &Args,
    target: &Target,
    rows: &Rows,
) -> anyhow::Result<Option<(Arc<TimedFilter>, InitialFilter)>> {
    let hasher = args.hasher();
    let mut hosted = None;
    let inner: Arc<dyn filters::DynMembership> = match args.filter.filter {
        FilterName::None => return Ok(None),
        FilterName::Local(kind) => {
            // Static kinds keep the keys that are added after their build in an extra filter of this
            // capacity.
            let late_keys = args.expected_inserts().max(64);
            let builder = Local::builder()
                .kind(kind)
                .hasher(fingerprint(&hasher))
                .late_keys(late_keys);

            let builder = match &args.filter.folder {
                // The name of the directory includes all parameters, so that a filter for other rows or of
                // another size is not reused.
                Some(directory) => {
                    let plan = args.plan(args.planned_keys()).map_err(Usage)?;
                    let items = args.rows.items;
                    let bits = plan.total_bits();
                    let positions = plan.positions();
                    builder.directory(directory.join(format!("{kind}-{items}-{bits}-{positions}")))
                }
                None => builder,
            };

            Arc::new(builder.build()?)
        }
        FilterName::Hosted => {
            // The filter has a name and a connection of its own, so that it does not wait behind the entries.
            let builder = HostedBloom::builder()
                .prefix(binkit::servers::run_name("cache-filter-bench"))
                .hasher(fingerprint(&hasher));
            let filter = Arc::new(builder.build(Redis::connect(target.server()?).await?)?);
            hosted = Some(Arc::clone(&filter));
            filter
        }
    };

    let filter = TimedFilter::new(inner, hosted);
    match fill(args, rows, &*filter.inner).await {
        Ok(initial) => Ok(Some((Arc::new(filter), initial))),
        Err(error) => {
            // Clean up, but report the error of `fill`, which is more informative.
            drop(filter.shut_down().await);
            Err(error)
        }
    }
}

/// Builds the filter from all rows, unless an earlier process left one in the directory.
async fn fill(
    args: &Args,
    rows: &Rows,
    filter: &dyn filters::DynMembership,
) -> anyhow::Result<InitialFilter> {
    let state = filter.state().await?;
    // The epoch is 0 until the filter is first built.
    if args.filter.folder.is_some() && state.epoch > 0 {
        return Ok(InitialFilter::Found { keys: state.len });
    }

    let clock = PreciseClock::new();
    let plan = args.plan(args.planned_keys()).map_err(Usage)?;
    let mut scan = LossyScan::of(rows.scan(args.hasher()).await?, args);
    let began = clock.now();
    let rebuilt = filter
        .rebuild(plan, &mut scan)
        .await
        .context("the filter cannot be built")?;

    Ok(InitialFilter::Built {
        rows: rebuilt.scanned,
        took: clock.now().since(began),
    })
}

/// Makes the draws of [`LossyScan`] differ from others with the seed of the run.
const SEED_SALT: u64 = 0x6c6f_7365;

/// A scan that omits some keys, as requested by `--lose-keys`. The filter then denies rows that exist.
pub(crate) struct LossyScan {
    pub(crate) scan: Box<dyn Scan>,
    /// The fraction of the keys to omit.
    pub(crate) share: f64,
    pub(crate) seed: u64,
}

impl LossyScan {
    pub(crate) fn of(scan: Box<dyn Scan>, args: &Args) -> Self {
        Self {
            scan,
            share: args.faults.lose_keys.unwrap_or_default(),
            seed: args.run.seed,
        }
    }
}

impl Scan for LossyScan {
    fn next<'a>(&'a mut self, hashes: &'a mut Vec<u64>) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let len_before = hashes.len();
            while self.scan.next(hashes).await? {
                if self.share > 0.0 {
                    // The draw depends only on the seed and the hash, so each scan omits the same keys.
                    let is_kept = |hash: &u64| Rng::new(self.seed ^ SEED_SALT, *hash).unit() >= self.share;
                    let remaining: Vec<u64> = hashes.drain(len_before..).filter(is_kept).collect();
                    hashes.extend(remaining);
                }

                // If the whole batch was omitted, read the next one.
                if hashes.len() > len_before {
                    return Ok(true);
                }
            }

            Ok(false)
        })
    }
}

impl Membership for TimedFilter {
    fn capability(&self) -> Capability {
        self.inner.capability()
    }

    #[inline]
    fn try_check(&self, hash: u64) -> Option<Answer> {
        if self.is_off.load(Ordering::Relaxed) {
            return Some(Answer::Maybe);
        }
        if !self.is_local {
            return None;
        }

        let began = self.queries.begin();
        let answer = self.inner.try_check(hash);
        self.queries.end(began);

        if let Some(answer) = answer {
            Trace::record_answer(answer);
        }
        answer
    }

    async fn check(&self, hashes: &[u64]) -> Result<Vec<Answer>> {
        if self.is_off.load(Ordering::Relaxed) {
            return Ok(vec![Answer::Maybe; hashes.len()]);
        }

        let answers = self.queries.time(self.inner.check(hashes)).await?;
        Trace::record_answers(&answers);
        Ok(answers)
    }

    fn check_hasher(&self, hasher: u64) -> Result<()> {
        self.inner.check_hasher(hasher)
    }

    async fn announce(&self, hashes: &[u64]) -> Result<Announced> {
        self.announces.time(self.inner.announce(hashes)).await
    }

    async fn state(&self) -> Result<State> {
        self.inner.state().await
    }

    async fn rebuild(&self, plan: Plan, scan: &mut dyn Scan) -> Result<Rebuilt> {
        self.inner.rebuild(plan, scan).await
    }

    async fn close(&self) -> Result<()> {
        self.inner.close().await
    }
}
