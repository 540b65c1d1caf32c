//! The workload that creates links: one for each number, with a URL that follows from the number. The
//! [`Ledger`] records their codes for the checks.

use bench::{BoxError, Class, ClassKind, Invariant, Outcome, Rng, RunFacts, Workload};
use clock::Time;
use url_shortener::Created;

use crate::{
    ledger::{Ledger, URL_LEN, url},
    store_access::StoreAccess,
};

pub(crate) struct CreateWorkload {
    pub(crate) store: StoreAccess,
    pub(crate) ledger: Ledger,
    pub(crate) owners: Box<[Box<str>]>,
    pub(crate) seed: u64,
    pub(crate) now: Time,
}

#[derive(Hash)]
pub(crate) struct LinkRequest {
    number: u64,
    /// An index into `owners`.
    owner: usize,
    url: [u8; URL_LEN],
}

// The indices of the outcomes in `CLASSES`.
const CREATED: u8 = 0;
const EXISTED: u8 = 1;
const FAILED: u8 = 2;

const CLASSES: &[Class] = &[
    Class {
        name: "made",
        kind: ClassKind::Success,
    },
    Class {
        name: "was there",
        kind: ClassKind::Rejected,
    },
    Class {
        name: "failed",
        kind: ClassKind::Error,
    },
];

impl CreateWorkload {
    /// The index of the owner of the link with this number.
    fn owner_index(&self, number: u64) -> usize {
        (number % self.owners.len() as u64) as usize
    }
}

impl Workload for CreateWorkload {
    type Worker = ();
    type Input = LinkRequest;
    type Output = Result<Created, Box<str>>;

    fn classes(&self) -> &'static [Class] {
        CLASSES
    }

    fn unit(&self) -> bench::Unit {
        bench::Unit::new("links")
    }

    async fn worker(&self, _id: usize) -> Result<(), BoxError> {
        Ok(())
    }

    fn input(&self, number: u64, _rng: &mut Rng) -> LinkRequest {
        LinkRequest {
            number,
            owner: self.owner_index(number),
            url: url(self.seed, number),
        }
    }

    async fn op(&self, (): &mut (), request: &LinkRequest) -> Result<Created, Box<str>> {
        // The generated URLs are ASCII, so the conversion does not fail.
        let url = str::from_utf8(&request.url).unwrap_or_default();
        match self
            .store
            .create(&self.owners[request.owner], url, self.now)
            .await
        {
            // The store returns `None` for a URL that is not valid.
            Ok(created) => created.ok_or_else(|| "the URL was refused".into()),
            Err(error) => Err(error.to_string().into()),
        }
    }

    fn settle(&self, (): &mut (), request: LinkRequest, created: Result<Created, Box<str>>) -> Outcome {
        match created {
            Ok(Created::New(code)) => {
                self.ledger.put(request.number, &code);
                Outcome::Class(CREATED)
            }
            Ok(_) => Outcome::Class(EXISTED),
            Err(error) => Outcome::Error(FAILED, error),
        }
    }

    fn verify(&self, _run: &RunFacts) -> Vec<Invariant> {
        let mut invariants = self.ledger.check();

        // Only memory is fast enough to look up every link again.
        if let StoreAccess::Memory(store) = &self.store {
            let mut wrong = 0_u64;
            for number in 0..self.ledger.end() as u64 {
                let Some(code) = self.ledger.get(number) else {
                    continue;
                };
                let found = store.resolve(&code, self.now).map(str::as_bytes);
                if found != Some(&url(self.seed, number)) {
                    wrong += 1;
                }
            }

            invariants.push(Invariant {
                name: "every code leads to its URL".to_owned(),
                held: wrong == 0,
                detail: format!("{wrong} do not"),
            });
        }

        invariants
    }
}
