//! Many links cost few calls of the store, and their slow parts stay off the threads of the runtime.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, Mutex, mpsc},
    task::{Context, Waker},
};

use backends::Result;
use clock::Time;
use tokio::{runtime, task};
use url_shortener::{
    Cached, ClickTotals, Clicks, Code, CreateRequest, Created, DetailedLink, Edit, Key, Link, Memory,
    Numbering, Shortener,
    backend::{Batch, Capability, Change, ClickCounts, ClickStore, ImportedLink, NewLink, Store},
    http::{Export, ImportOptions, Service},
};

use super::{BASE, access};

const LINKS: usize = 5_500;

/// A store that counts its calls by the name of the method.
#[derive(Clone, Debug)]
struct Counted {
    store: Arc<Memory>,
    calls: Arc<Mutex<BTreeMap<&'static str, usize>>>,
}

impl Counted {
    fn new() -> Self {
        Self {
            store: Arc::new(Memory::new(Numbering::Scattered(Key::random()))),
            calls: Arc::default(),
        }
    }

    fn count(&self, name: &'static str) {
        *self.calls.lock().unwrap().entry(name).or_default() += 1;
    }

    fn take_calls(&self) -> BTreeMap<&'static str, usize> {
        std::mem::take(&mut self.calls.lock().unwrap())
    }
}

/// Writes methods that count their call, and pass it on.
macro_rules! counted {
    ($($name:ident($($argument:ident: $type:ty),*) -> $output:ty;)+) => {$(
        async fn $name(&self, $($argument: $type),*) -> Result<$output> {
            self.count(stringify!($name));
            self.store.$name($($argument),*).await
        }
    )+};
}

impl Store for Counted {
    fn capability(&self) -> Capability {
        self.store.capability()
    }

    fn identity(&self) -> Option<u32> {
        None
    }

    async fn search(
        &self,
        owner: &str,
        text: &str,
        after: Option<&Code>,
        limit: usize,
    ) -> Result<Vec<Arc<DetailedLink>>> {
        self.count(if text.is_empty() { "page" } else { "search" });
        self.store.search(owner, text, after, limit).await
    }

    counted! {
        create(new: &NewLink<'_>, now: Time) -> Created;
        import(links: &[ImportedLink<'_>]) -> Vec<Created>;
        find(code: &Code) -> Option<Arc<Link>>;
        find_detailed(code: &Code) -> Option<Arc<DetailedLink>>;
        find_many(codes: &[Code]) -> Vec<Option<Arc<DetailedLink>>>;
        list(owner: &str, after: Option<&Code>, limit: usize) -> Vec<Arc<Link>>;
        change(code: &Code, owner: &str, change: &Change<'_>) -> bool;
        remove(code: &Code, owner: &str) -> bool;
        free(alias: &Code, owner: &str) -> bool;
        owners() -> Vec<Box<str>>;
        reassign(from: &str, to: &str) -> u64;
        health() -> ();
        close() -> ();
    }
}

impl ClickStore for Counted {
    counted! {
        add(batch: &Batch) -> ();
        clicks(code: &Code, hour: u32) -> Vec<Clicks>;
        click_counts(codes: &[Code]) -> Vec<ClickCounts>;
        totals() -> ClickTotals;
    }
}

/// Links from `n-0` upwards, each with a title and clicks.
fn file() -> String {
    let rows =
        (0..LINKS).map(|number| format!("n-{number},https://example.com/{number}.html,Title {number},3\n"));
    format!("code,url,title,clicks\n{}", rows.collect::<String>())
}

fn service(store: &Counted) -> Service {
    Service::new(Shortener::builder(store.clone()).build(), access(BASE))
}

/// A shortener with a cache in front of the links of [`file`].
async fn cached_links() -> (Shortener, Counted) {
    let store = Counted::new();
    let report = service(&store).import(file(), &ImportOptions::new("")).await;
    assert_eq!(report.unwrap().created, LINKS as u64);
    store.take_calls();

    let cached = Cached::new(store.clone(), 100).unwrap();
    (Shortener::builder(cached).build(), store)
}

/// Searches until the cache has the texts, so that the store no longer has to search.
async fn load_texts(links: &Shortener, store: &Counted) {
    for _ in 0..100 {
        links.search("", "nowhere", None, 1).await.unwrap();
        if !store.take_calls().contains_key("search") {
            return;
        }
        task::yield_now().await;
    }
    panic!("the texts are never used");
}

/// The codes of all links that contain `text`, read in pages.
async fn search_all(links: &Shortener, text: &str) -> Vec<Code> {
    let mut found = Vec::new();
    loop {
        let page = links.search("", text, found.last(), 70).await.unwrap();
        if page.is_empty() {
            return found;
        }
        found.extend(page.iter().map(|found| found.link.code));
    }
}

/// Runs a test on a runtime that has a single blocking thread.
fn with_one_blocking_thread(test: impl Future<Output = ()>) {
    let mut builder = runtime::Builder::new_current_thread();
    builder.max_blocking_threads(1).enable_time();
    builder.build().unwrap().block_on(test);
}

/// Checks that `future` cannot finish while the blocking thread is busy, and returns its output afterwards.
async fn needs_blocking_thread<T>(future: impl Future<Output = T>) -> T {
    let (release, released) = mpsc::sync_channel::<()>(0);
    task::spawn_blocking(move || released.recv());

    let mut future = pin!(future);
    for _ in 0..100 {
        let poll = future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        assert!(poll.is_pending(), "it ran on the thread of the runtime");
        task::yield_now().await;
    }

    drop(release);
    future.await
}

#[tokio::test]
async fn an_import_and_an_export_take_a_few_calls_for_a_thousand_links() {
    let assert_few_calls = |store: &Counted| {
        let calls = store.take_calls();
        assert!(calls.values().sum::<usize>() <= 30, "{calls:?}");
    };

    let store = Counted::new();
    let first = service(&store);
    for created in [LINKS as u64, 0] {
        let report = first.import(file(), &ImportOptions::new("")).await;
        assert_eq!(report.unwrap().created, created);
        assert_few_calls(&store);
    }

    let export = async |service: &Service| {
        let mut export = Export::of_owner("");
        let mut file = Vec::new();
        while let Some(chunk) = service.export_chunk(&mut export).await.unwrap() {
            file.extend(chunk);
        }
        String::from_utf8(file).unwrap()
    };
    let exported = export(&first).await;
    assert_few_calls(&store);
    assert_eq!(exported.matches(",false,3,0\r\n").count(), LINKS);

    let other_store = Counted::new();
    let second = service(&other_store);
    let report = second.import(exported.clone(), &ImportOptions::new("")).await;
    assert_eq!(report.unwrap().created, LINKS as u64);
    assert_few_calls(&other_store);
    assert!(export(&second).await == exported);
}

#[tokio::test]
async fn a_list_reads_one_page() {
    let (links, store) = cached_links().await;
    assert_eq!(links.search("", "", None, 50).await.unwrap().len(), 50);

    // A task that was started in the background would run now.
    task::yield_now().await;
    assert_eq!(store.take_calls(), BTreeMap::from([("page", 1)]));
}

#[tokio::test]
async fn the_texts_of_many_links_give_what_the_store_finds() {
    let (links, store) = cached_links().await;
    load_texts(&links, &store).await;

    // The texts of these links get longer and shorter, at both ends of a block and within it.
    for (name, title) in [
        ("n-500", "Äpfel, and a much longer title"),
        ("n-1499", ""),
        ("n-2222", "äPFEL"),
    ] {
        let edit = Edit {
            title: Some(title),
            ..Edit::default()
        };
        assert!(links.change(&Code::new(name).unwrap(), "", edit).await.unwrap());
    }
    let request = CreateRequest {
        url: "https://example.com/Äpfel/99.html",
        ..CreateRequest::default()
    };
    let _ = links.create(request).await.unwrap();

    let uncached = Shortener::builder(store.clone()).build();
    for (text, count) in [
        ("99.HTML", 56),
        ("title 14", 213),
        ("Äpfel", 3),
        ("n-50", 111),
        ("n-0", 1),
        ("no where", 0),
    ] {
        let expected = search_all(&uncached, text).await;
        store.take_calls();

        assert_eq!(search_all(&links, text).await, expected, "{text}");
        assert!(!store.take_calls().contains_key("search"), "{text}");
        assert_eq!(expected.len(), count, "{text}");
    }
}

#[test]
fn many_texts_are_scanned_off_the_runtime() {
    with_one_blocking_thread(async {
        let (links, store) = cached_links().await;
        load_texts(&links, &store).await;

        let found = needs_blocking_thread(links.search("", "/17.html", None, 1)).await;
        assert_eq!(found.unwrap()[0].link.code.as_str(), "n-17");
    });
}

#[test]
fn a_file_is_parsed_off_the_runtime() {
    with_one_blocking_thread(async {
        let service = service(&Counted::new());
        let options = ImportOptions::new("");

        let report = needs_blocking_thread(service.import("https://example.com/", &options)).await;
        assert_eq!(report.unwrap().created, 1);
    });
}
