//! The workload that follows links, and checks that each leads to its URL. The links were created before; the
//! [`Ledger`] has the code of the link with each number, and the number gives its URL.

use std::{
    pin::pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use bench::{BoxError, Class, ClassKind, Invariant, Keys, Outcome, Rng, RunFacts, Workload, format::grouped};
use clock::Time;
use url_shortener::{ClickTotals, Code, Shortener};

use crate::{
    ledger::{Ledger, suffix, suffix_of},
    store_access::StoreAccess,
};

pub(crate) struct ResolveWorkload {
    pub(crate) store: StoreAccess,
    pub(crate) ledger: Ledger,
    /// Chooses the numbers of the links to follow.
    pub(crate) keys: Keys,
    /// The number of links that are followed at once.
    pub(crate) batch: usize,
    /// The seed from which the URLs of the links were derived.
    pub(crate) seed: u64,
    pub(crate) now: Time,
    /// A shortener in memory that only counts the clicks, if that was requested.
    pub(crate) clicks: Option<Shortener>,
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
    Class {
        name: "found",
        kind: ClassKind::Success,
    },
    Class {
        name: "unknown or wrong",
        kind: ClassKind::Error,
    },
    Class {
        name: "failed",
        kind: ClassKind::Error,
    },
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
            let number = self.keys.choose(rng);
            // If the link was not created, use a code that does not exist, so that the visit counts as wrong.
            // "-" is a valid code, so `codes` and `suffixes` stay aligned.
            let code = self.ledger.get(number).or_else(|| Code::new("-"));
            visits.codes.extend(code);
            visits.suffixes.push(suffix_of(self.seed, number));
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

        let resolved = self.store.resolve(&visits.codes, self.now, check_url).await;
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
            Ok(_) => Outcome::Class(WRONG),
            Err(error) => Outcome::Error(FAILED, error),
        }
    }

    fn verify(&self, run: &RunFacts) -> Vec<Invariant> {
        let Some(shortener) = &self.clicks else {
            return Vec::new();
        };

        let Some(totals) = wait_for_totals(shortener) else {
            return Vec::new();
        };

        // `offered` are all clicks, and `waiting` those that are not in the store yet.
        let not_dropped = totals.counted + totals.waiting;
        let totals_add_up = totals.offered == not_dropped + totals.dropped;
        let all_were_offered = run.interrupted || totals.offered == run.operations * self.batch as u64;

        vec![Invariant {
            name: "every click was counted, or reported as dropped".to_owned(),
            held: totals_add_up && all_were_offered,
            detail: format!(
                "{} offered, {} counted, {} dropped",
                grouped(totals.offered),
                grouped(not_dropped),
                grouped(totals.dropped)
            ),
        }]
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
