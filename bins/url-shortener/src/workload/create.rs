//! The workload that creates links: one for each number, with a URL that follows from the number. The
//! ledger records their codes for the checks.

use std::sync::{Arc, OnceLock};

use bench::{BoxError, Check, Class, Durability, Outcome, Rng, RunFacts, Workload};
use url_shortener::Created;

use crate::{
    check::Links,
    ledger::{URL_LEN, url},
};

pub(crate) struct CreateWorkload {
    pub(crate) links: Links,
    pub(crate) owners: Box<[Box<str>]>,
    /// The resident memory of the process after the warm-up, in bytes.
    pub(crate) memory_before: Arc<OnceLock<Option<u64>>>,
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
    Class::success("made"),
    Class::rejected("was there"),
    Class::error("failed"),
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

    fn begin_measurement(&self) {
        self.memory_before.get_or_init(bench::resident_bytes);
    }

    fn input(&self, number: u64, _rng: &mut Rng) -> LinkRequest {
        LinkRequest {
            number,
            owner: self.owner_index(number),
            url: url(self.links.seed, number),
        }
    }

    async fn op(&self, (): &mut (), request: &LinkRequest) -> Result<Created, Box<str>> {
        // The generated URLs are ASCII, so the conversion does not fail.
        let url = str::from_utf8(&request.url).unwrap_or_default();
        let Links { store, now, .. } = &self.links;
        match store.create(&self.owners[request.owner], url, *now).await {
            // The store returns `None` for a URL that is not valid.
            Ok(created) => created.ok_or_else(|| "the URL was refused".into()),
            Err(error) => Err(error.to_string().into()),
        }
    }

    fn settle(&self, (): &mut (), request: LinkRequest, created: Result<Created, Box<str>>) -> Outcome {
        match created {
            Ok(Created::New(code)) => {
                self.links.ledger.put(request.number, &code);
                Outcome::Class(CREATED)
            }
            Ok(_) => Outcome::Class(EXISTED),
            Err(error) => Outcome::Error(FAILED, error),
        }
    }

    fn checks(&self, run: &RunFacts) -> Vec<Check> {
        let wrong_visits = 0;
        let mut invariants = self.links.ledger.check();
        invariants.push(self.links.check(wrong_visits, run.interrupted));
        invariants
    }

    fn durability(&self) -> Option<Durability> {
        Some(self.links.store.durability())
    }
}
