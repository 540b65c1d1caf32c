//! The workload that follows links, and checks that each leads to its URL. The links were created before; the
//! [`Ledger`] has the code of the link with each number, and the number gives its URL.

use std::{
    pin::pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use bench::{BoxError, Class, ClassKind, Invariant, Keys, Outcome, Rng, RunFacts, Workload, format::grouped};
use clock::Time;
use url_shortener::{Code, Shortener};

use crate::{
    ledger::{Ledger, suffix, suffix_of},
    store_access::StoreAccess,
};

pub(crate) struct ResolveWorkload {
    pub(crate) store: StoreAccess,
    pub(crate) ledger: Ledger,
    pub(crate) keys: Keys,
    /// The number of links that are followed at once.
    pub(crate) batch: usize,
    pub(crate) seed: u64,
    pub(crate) now: Time,
    /// Counts the clicks, if requested.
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
        if let Some(shortener) = self.clicks.clone().filter(|_| id == 0) {
            // The task ends with the runtime of the run.
            binkit::spawn(async move {
                let mut ticks = tokio::time::interval(Duration::from_millis(50));
                loop {
                    ticks.tick().await;
                    // This cannot fail in memory.
                    let _ = shortener.flush().await;
                }
            });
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
            // If the link was not created, use a code that does not exist.
            visits
                .codes
                .extend(self.ledger.get(number).or_else(|| Code::new("-")));
            visits.suffixes.push(suffix_of(self.seed, number));
        }

        visits
    }

    #[inline]
    async fn op(&self, (): &mut (), visits: &Visits) -> Result<usize, Box<str>> {
        let mut wrong = 0;
        let read = |index: usize, url: Option<&str>| {
            wrong += usize::from(url.and_then(suffix) != visits.suffixes.get(index).copied());
        };

        let found = self.store.resolve(&visits.codes, self.now, read).await;
        if let Some(shortener) = &self.clicks {
            for code in &visits.codes {
                shortener.clicked(code, None);
            }
        }
        found.map(|()| wrong).map_err(|error| error.to_string().into())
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

        // In memory, the totals are available once all clicks in flight have reached the store. This
        // method is not async, so it polls.
        let mut totals = pin!(shortener.click_totals());
        let totals = loop {
            match totals.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(Ok(totals)) => break totals,
                Poll::Ready(Err(_)) => return Vec::new(),
                Poll::Pending => std::thread::yield_now(),
            }
        };

        // `offered` are all clicks, and `waiting` those that are not in the store yet.
        let sum = totals.counted + totals.dropped + totals.waiting;
        let [offered, counted, dropped] =
            [totals.offered, totals.counted + totals.waiting, totals.dropped].map(grouped);

        vec![Invariant {
            name: "every click was counted, or reported as dropped".to_owned(),
            held: totals.offered == sum
                && (run.interrupted || totals.offered == run.operations * self.batch as u64),
            detail: format!("{offered} offered, {counted} counted, {dropped} dropped"),
        }]
    }
}
