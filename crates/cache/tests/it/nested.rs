//! Loads that read the same cache.

use std::{
    assert_matches, fmt,
    sync::OnceLock,
    task::{Context, Poll, Waker},
};

use cache::{
    Cache, ErrorKind, Floor, Memory, Reads, Result, Row, Source, SourceError, Version, backend::BoxFuture,
};

type Chiefs = Cache<u64, String, &'static Staff, Memory<u64, String>>;

/// Pairs of an employee and a manager. The row of each employee names all managers above.
struct Staff {
    chiefs: &'static [(u64, u64)],
    /// Whether loads read the cache by `get_many`.
    reads_many: bool,
    cache: OnceLock<Chiefs>,
}

impl fmt::Debug for Staff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Staff")
    }
}

impl Source<u64, String> for &'static Staff {
    fn reads(&self) -> Reads {
        Reads::Latest
    }

    async fn load(&self, id: &u64) -> Result<Row<String>> {
        let chief = self
            .chiefs
            .iter()
            .find(|(who, _)| who == id)
            .map(|(_, chief)| *chief);

        // Boxed, because the future would otherwise contain itself.
        let above: BoxFuture<'_, _> = match (chief, self.cache.get()) {
            (Some(chief), Some(cache)) if self.reads_many => {
                Box::pin(async move { cache.get_many(&[chief]).await.remove(0) })
            }
            (Some(chief), Some(cache)) => Box::pin(async move { cache.get(&chief).await }),
            _ => Box::pin(async { Ok(None) }),
        };

        let above = above
            .await?
            .map_or_else(String::new, |above| format!(" < {above}"));
        Ok(Row::new(format!("{id}{above}"), Version::MAX))
    }

    async fn store(&self, _: &u64, _: Option<&String>) -> Result<Floor, SourceError> {
        Ok(Floor::UNKNOWN)
    }
}

fn staff(chiefs: &'static [(u64, u64)]) -> Chiefs {
    staff_that_reads(chiefs, false)
}

fn staff_that_reads(chiefs: &'static [(u64, u64)], reads_many: bool) -> Chiefs {
    let staff: &'static Staff = Box::leak(Box::new(Staff {
        chiefs,
        reads_many,
        cache: OnceLock::new(),
    }));

    let cache = Cache::builder(staff, Memory::builder().build().unwrap())
        .build()
        .unwrap();
    staff.cache.set(cache.clone()).unwrap();
    cache
}

#[tokio::test(start_paused = true)]
async fn a_load_may_read_other_keys() {
    let cache = staff(&[(1, 2), (2, 3), (3, 4)]);
    assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some("1 < 2 < 3 < 4"));
    assert_eq!(cache.stats().loads, 4);
}

#[tokio::test]
async fn a_source_that_answers_at_once_needs_no_task() {
    let cache = staff(&[(1, 2), (2, 3)]);
    let alone = cache.get(&3);
    let answer = std::pin::pin!(alone).poll(&mut Context::from_waker(Waker::noop()));
    assert_matches!(answer, Poll::Ready(Ok(Some(id))) if id == "3");
}

#[tokio::test]
async fn a_long_chain_of_loads_needs_no_deep_stack() {
    const LONG: u64 = 3_000;
    let chiefs: Vec<_> = (1..LONG).map(|id| (id, id + 1)).collect();
    let cache = staff(chiefs.leak());
    assert!(cache.get(&1).await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_cycle_is_an_error_that_names_it() {
    cycles_are_errors(false).await;
}

#[tokio::test(start_paused = true)]
async fn a_cycle_through_get_many_is_an_error_that_names_it() {
    cycles_are_errors(true).await;
}

async fn cycles_are_errors(reads_many: bool) {
    let cache = staff_that_reads(&[(1, 1), (5, 6), (6, 7), (7, 5)], reads_many);
    let error = cache.get(&1).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert!(error.to_string().contains("the load of 1 reads 1"), "{error}");

    let error = cache.get(&5).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);

    let cycle = "the load of 7 reads 5, whose load reads 6, whose load reads 7";
    assert!(error.to_string().contains(cycle), "{error}");

    // Two reads enter the cycle at different keys at the same time.
    let (one, other) = tokio::join!(cache.get(&5), cache.get(&7));
    assert_eq!(
        (one.unwrap_err().kind(), other.unwrap_err().kind()),
        (ErrorKind::Invalid, ErrorKind::Invalid)
    );
}
