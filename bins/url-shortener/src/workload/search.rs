//! The workload that searches the links of one owner, and checks that each search finds its link. The URL and
//! the title of a link follow from its number; the [`Ledger`] has its code.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use bench::{BoxError, Check, Class, Durability, Label, Outcome, Rng, RunFacts, Workload};
use binkit::count_or_no;
use tokio::task::JoinSet;
use url_shortener::{Code, Created};

use crate::{
    ledger::{Ledger, url},
    store_access::{StoreAccess, now},
};

pub(crate) struct SearchWorkload {
    pub(crate) store: StoreAccess,
    pub(crate) ledger: Ledger,
    pub(crate) links: u64,
    pub(crate) seed: u64,
    /// The number of searches that did not find their link.
    pub(crate) missed: AtomicU64,
}

/// A text that one link has, and the code of that link.
#[derive(Hash)]
pub(crate) struct Search {
    text: String,
    code: Option<Code>,
}

// The indices of the outcomes in `CLASSES`.
const FOUND: u8 = 0;
const NOT_FOUND: u8 = 1;
const FAILED: u8 = 2;

const CLASSES: &[Class] = &[
    Class::success("found"),
    Class::error("not found"),
    Class::error("failed"),
];

const OWNER: &str = "owner";
/// The number of links that a page of the service shows.
const PAGE_SIZE: usize = 20;
/// The number of links that are created concurrently.
const CONCURRENCY: usize = 256;

impl SearchWorkload {
    /// Creates the links, each with a title.
    pub(crate) async fn create_links(&self) -> anyhow::Result<()> {
        let next_number = Arc::new(AtomicU64::new(0));
        let mut tasks = JoinSet::new();
        for _ in 0..CONCURRENCY {
            let next_number = Arc::clone(&next_number);
            let store = self.store.clone();
            let ledger = self.ledger.clone();
            let links = self.links;
            let seed = self.seed;
            let now = now();

            tasks.spawn(async move {
                loop {
                    let number = next_number.fetch_add(1, Relaxed);
                    if number >= links {
                        return anyhow::Ok(());
                    }

                    let url = url(seed, number);
                    let created = store.create(OWNER, str::from_utf8(&url)?, now).await?;
                    if let Some(Created::New(code)) = created {
                        store.set_title(&code, OWNER, &title(number)).await?;
                        ledger.put(number, &code);
                    }
                }
            });
        }

        while let Some(joined) = tasks.join_next().await {
            joined??;
        }
        Ok(())
    }

    /// A search for the link with this number. Links take turns: by a part of the URL, by title, by code.
    fn search_for(&self, number: u64) -> Search {
        let code = self.ledger.get(number);
        let text = match number % 3 {
            // The last 12 characters of the URL.
            0 => String::from_utf8_lossy(&url(self.seed, number)[28..]).into_owned(),
            // In lower case, since a search has to ignore case.
            1 => title(number).to_lowercase(),
            // A link without a code was not created. Its search finds no match for it, and counts as missed.
            _ => code.map_or_else(String::new, |code| code.to_string()),
        };

        Search { text, code }
    }

    async fn finds_link(&self, Search { text, code }: &Search) -> backends::Result<bool> {
        let found = self.store.search(OWNER, text, PAGE_SIZE).await?;
        Ok(found.iter().any(|hit| Some(hit.link.code) == *code))
    }

    /// The first search after the start, while most stores still read the links into memory.
    pub(crate) async fn first_search(&self) -> backends::Result<bool> {
        self.finds_link(&self.search_for(self.links / 2)).await
    }
}

fn title(number: u64) -> String {
    format!("Flyer {number:08} for the Summer")
}

impl Workload for SearchWorkload {
    type Worker = ();
    type Input = Search;
    type Output = Result<bool, Box<str>>;

    fn classes(&self) -> &'static [Class] {
        CLASSES
    }

    fn unit(&self) -> bench::Unit {
        bench::Unit::new("searches")
    }

    async fn worker(&self, _id: usize) -> Result<(), BoxError> {
        Ok(())
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> Search {
        self.search_for(rng.below(self.links))
    }

    async fn op(&self, (): &mut (), search: &Search) -> Result<bool, Box<str>> {
        self.finds_link(search)
            .await
            .map_err(|error| error.to_string().into())
    }

    fn settle(&self, (): &mut (), _: Search, found: Result<bool, Box<str>>) -> Outcome {
        match found {
            Ok(is_found) => {
                self.missed.fetch_add(u64::from(!is_found), Relaxed);
                Outcome::Class(if is_found { FOUND } else { NOT_FOUND })
            }
            Err(error) => Outcome::Error(FAILED, error),
        }
    }

    fn checks(&self, _run: &RunFacts) -> Vec<Check> {
        let missed = self.missed.load(Relaxed);
        vec![Check::new(
            Label::new("searches_find", "every search finds its link"),
            missed == 0,
            format!("{} searches missed their link", count_or_no(missed)),
        )]
    }

    fn durability(&self) -> Option<Durability> {
        Some(self.store.durability())
    }
}
