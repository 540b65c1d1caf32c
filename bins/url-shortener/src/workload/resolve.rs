//! The workload that follows links, and checks that each leads to its URL. The links were created before; the
//! ledger has the code of the link with each number, and the number gives its URL.

use std::{
    pin::pin,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use bench::{
    __private::format::grouped, BoxError, Check, Class, Durability, Keys, Label, Measurement, Outcome, Rng,
    RunFacts, Workload,
};
use url_shortener::{ClickTotals, Code, Shortener};

use crate::{
    check::Links,
    ledger::{suffix, suffix_of},
};

pub(crate) struct ResolveWorkload {
    pub(crate) links: Links,
    /// Chooses the numbers of the links to follow.
    pub(crate) keys: Keys,
    /// The number of links that are followed at once.
    pub(crate) batch: usize,
    /// The number of visits that did not lead to the URL of an acknowledged link.
    pub(crate) wrong_visits: AtomicU64,
    /// A shortener in memory that only counts the clicks, if that was requested.
    pub(crate) clicks: Option<Shortener>,
    /// The hits and reads of the cache at the end of the warm-up.
    pub(crate) cache_counts_before: OnceLock<(u64, u64)>,
}

/// Codes, and the last bytes of the URLs that they must lead to.
#[derive(Hash)]
pub(crate) struct Visits {
    codes: Vec<Code>,
    suffixes: Vec<u64>,
}

// The indices of the outcomes in `CLASSES`.
const FOUND: u8 = 0;
const WRONG: u8 = 1;
const FAILED: u8 = 2;

const CLASSES: &[Class] = &[
    Class::success("found"),
    Class::error("unknown or wrong"),
    Class::error("failed"),
];

impl Workload for ResolveWorkload {
    type Worker = ();
    type Input = Visits;
    /// The number of links that led elsewhere, or nowhere.
    type Output = Result<usize, Box<str>>;

    fn classes(&self) -> &'static [Class] {
        CLASSES
    }

    fn unit(&self) -> bench::Unit {
        bench::Unit::new("links").in_batches_of(self.batch)
    }

    async fn worker(&self, id: usize) -> Result<(), BoxError> {
        // The first worker starts the one task that flushes clicks. It ends with the runtime of the run.
        if id == 0
            && let Some(shortener) = &self.clicks
        {
            binkit::spawn(flush_clicks(shortener.clone()));
        }

        Ok(())
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> Visits {
        let mut visits = Visits {
            codes: Vec::with_capacity(self.batch),
            suffixes: Vec::with_capacity(self.batch),
        };

        for _ in 0..self.batch {
            // A run that ends by time leaves gaps among its last links, and so does a failed creation.
            let ledger = &self.links.ledger;
            let mut numbers = self.keys.choose(rng)..ledger.end() as u64;
            if let Some((number, code)) = numbers.find_map(|number| Some((number, ledger.get(number)?))) {
                visits.codes.push(code);
                visits.suffixes.push(suffix_of(self.links.seed, number));
            }
        }

        visits
    }

    /// Follows a batch of links, and counts those that do not lead to their URL.
    #[inline]
    async fn op(&self, (): &mut (), visits: &Visits) -> Result<usize, Box<str>> {
        let mut wrong = 0;
        // The store calls this with the index of each code and the URL that it found.
        let check_url = |index: usize, url: Option<&str>| {
            let expected = visits.suffixes.get(index).copied();
            wrong += usize::from(url.and_then(suffix) != expected);
        };

        let resolved = self
            .links
            .store
            .resolve(&visits.codes, self.links.now, check_url)
            .await;
        if let Some(shortener) = &self.clicks {
            for code in &visits.codes {
                shortener.clicked(code, None);
            }
        }
        resolved.map(|()| wrong).map_err(|error| error.to_string().into())
    }

    fn settle(&self, (): &mut (), _: Visits, wrong: Result<usize, Box<str>>) -> Outcome {
        match wrong {
            Ok(0) => Outcome::Class(FOUND),
            Ok(wrong) => {
                self.wrong_visits.fetch_add(wrong as u64, Ordering::Relaxed);
                Outcome::Class(WRONG)
            }
            Err(error) => Outcome::Error(FAILED, error),
        }
    }

    fn checks(&self, run: &RunFacts) -> Vec<Check> {
        let wrong_visits = self.wrong_visits.load(Ordering::Relaxed);
        let mut invariants = vec![self.links.check(wrong_visits, run.interrupted)];
        invariants.extend(self.check_clicks(run));
        invariants
    }

    fn begin_measurement(&self) {
        let counts = self.links.store.cache_counts().unwrap_or_default();
        self.cache_counts_before.get_or_init(|| counts);
    }

    fn measures(&self) -> Vec<Measurement> {
        let counts = self
            .links
            .store
            .cache_counts()
            .zip(self.cache_counts_before.get());
        Vec::from_iter(counts.map(|((hits, reads), (hits_before, reads_before))| {
            Measurement::share("hit_rate", "hit rate", hits - hits_before, reads - reads_before)
        }))
    }

    fn durability(&self) -> Option<Durability> {
        Some(self.links.store.durability())
    }
}

impl ResolveWorkload {
    /// `None` if no clicks were counted.
    fn check_clicks(&self, run: &RunFacts) -> Option<Check> {
        let totals = wait_for_totals(self.clicks.as_ref()?)?;

        // `offered` are all clicks, and `waiting` those that are not in the store yet.
        let not_dropped = totals.counted + totals.waiting;
        let totals_add_up = totals.offered == not_dropped + totals.dropped;
        let all_were_offered = run.interrupted || totals.offered == run.operations * self.batch as u64;

        Some(Check::new(
            Label::new(
                "clicks_counted",
                "every click was counted, or reported as dropped",
            ),
            totals_add_up && all_were_offered,
            format!(
                "{} offered, {} counted, {} dropped",
                grouped(totals.offered),
                grouped(not_dropped),
                grouped(totals.dropped)
            ),
        ))
    }
}

/// Moves waiting clicks to the store at an interval, for ever.
async fn flush_clicks(shortener: Shortener) {
    let mut ticks = tokio::time::interval(Duration::from_millis(50));
    loop {
        ticks.tick().await;
        // This cannot fail in memory.
        let _ = shortener.flush().await;
    }
}

/// Reads the totals of clicks from synchronous code, by polling. The clicks are in memory, so the future only
/// waits for a flush in progress.
fn wait_for_totals(shortener: &Shortener) -> Option<ClickTotals> {
    let mut totals = pin!(shortener.click_totals());
    let mut context = Context::from_waker(Waker::noop());

    loop {
        match totals.as_mut().poll(&mut context) {
            Poll::Ready(totals) => return totals.ok(),
            Poll::Pending => std::thread::yield_now(),
        }
    }
}
