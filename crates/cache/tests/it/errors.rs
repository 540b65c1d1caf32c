//! What the errors of a cache mean to a handler that returns them, and how much of the input they repeat.

use std::{
    assert_matches, io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use backends::{HandlerError, HandlerResult, RetryClass};
use cache::{
    Ack, Acks, Cache, Error, Floor, Memory, Policy, Protocol, Reads, Result, Row, SimpleCache, Source,
    SourceError, WriteError,
};
use tokio::time::sleep;

use crate::{rows::Rows, unreliable::Unreliable};

const MINUTE: Duration = Duration::from_mins(1);

const fn not_sent(after_effect: bool) -> RetryClass {
    RetryClass::NotSent {
        delay: MINUTE,
        after_effect,
    }
}

const CLASSES: [RetryClass; 6] = [
    RetryClass::Transient,
    RetryClass::Postponed(MINUTE),
    not_sent(false),
    not_sent(true),
    RetryClass::Refused,
    RetryClass::Permanent,
];

/// A database whose calls fail with an error of this class.
#[derive(Debug)]
struct Failing(RetryClass);

impl Source<u64, String> for Failing {
    fn reads(&self) -> Reads {
        Reads::Latest
    }

    async fn load(&self, _: &u64) -> Result<Row<String>> {
        fail_slowly(self.0).await
    }

    async fn store(&self, _: &u64, _: Option<&String>) -> Result<Floor, SourceError> {
        Err(failure(self.0).into())
    }
}

fn failure(class: RetryClass) -> Error {
    Error::transient("no luck")
        .with_class(class)
        .with_source(io::Error::other("reset"))
}

/// Fails late enough for a second caller to join the load.
async fn fail_slowly<T>(class: RetryClass) -> Result<T> {
    sleep(Duration::from_millis(1)).await;
    Err(failure(class))
}

fn memory() -> Memory<u64, String> {
    Memory::builder().build().unwrap()
}

/// Returns the class that a handler sees. It is the same behind a wrapper that passes on only the error's source, as
/// `io::Error` and `#[error(transparent)]` do.
#[track_caller]
fn class_of(error: impl std::error::Error + Send + Sync + 'static) -> RetryClass {
    let error = Arc::new(error);
    let class = HandlerError::from(Arc::clone(&error)).class();
    assert_eq!(HandlerError::from(io::Error::other(error)).class(), class);
    class
}

#[tokio::test(start_paused = true)]
async fn every_reader_of_a_failed_load_gets_its_class_and_its_cause() {
    for class in CLASSES {
        let cache = Cache::builder(Failing(class), memory()).build().unwrap();
        let (leader, follower) = tokio::join!(cache.get(&1), cache.get(&1));
        assert_eq!(cache.stats().failed_loads, 1);

        let in_batch = cache.get_many(&[2]).await.remove(0);
        for error in [leader, follower, in_batch].map(Result::unwrap_err) {
            assert_eq!(error.to_string(), "no luck");
            assert!(error.cause().unwrap().is::<io::Error>());
            assert_eq!(class_of(error), class);
        }
    }
}

#[tokio::test]
async fn a_write_that_the_database_fails_has_the_class_of_its_error() {
    for class in CLASSES {
        let cache = Cache::builder(Failing(class), memory()).build().unwrap();
        let error = cache.write(&1, "new".to_owned()).await.unwrap_err();

        assert_eq!(class_of(error), class);
        assert_eq!(class_of(SourceError::from(failure(class))), class);
    }
}

#[tokio::test(start_paused = true)]
async fn a_row_that_was_written_is_never_reported_as_a_call_without_effect() {
    for (of_store, of_write) in [
        (RetryClass::Refused, RetryClass::Permanent),
        (not_sent(false), not_sent(true)),
        (RetryClass::Transient, RetryClass::Transient),
        (RetryClass::Postponed(MINUTE), RetryClass::Postponed(MINUTE)),
    ] {
        let rows = Rows::new();
        let store = Unreliable::without_invalidations(memory(), failure(of_store));
        let cache = Cache::builder(rows.clone(), store).build().unwrap();

        let error = cache.write(&1, "new".to_owned()).await.unwrap_err();
        assert_eq!(rows.writes(), 1);
        assert_matches!(error, WriteError::NotInvalidated { .. }, "{error}");
        assert_eq!(class_of(error), of_write);
    }

    let not_durable = WriteError::UnderReplicated {
        got: Acks::default(),
        want: Ack::Replicas(1),
    };
    assert_eq!(class_of(not_durable), RetryClass::Transient);
}

#[tokio::test(start_paused = true)]
async fn a_job_returns_the_error_of_a_shared_load() {
    for class in CLASSES {
        let prices = SimpleCache::<u64, u32>::new(10);
        let job =
            async |class| -> HandlerResult<u32> { Ok(prices.try_get_with(&7, fail_slowly(class)).await?) };

        // The second job shares the first one's load, so its own never runs.
        let (first, second) = tokio::join!(job(class), job(RetryClass::Postponed(Duration::ZERO)));
        for error in [first, second].map(Result::unwrap_err) {
            assert_eq!(error.class(), class);
            assert_eq!(error.to_string(), "no luck: reset");
        }
    }
}

#[cfg(feature = "http")]
#[tokio::test(start_paused = true)]
async fn an_http_handler_answers_with_the_error_of_a_shared_load() {
    use backends::__private::http::IntoResponse;

    let prices = SimpleCache::<u64, u32>::new(10);
    let handler = async |class| -> Result<String> {
        let price = prices
            .try_get_with(&7, fail_slowly::<u32>(class))
            .await
            .map_err(Arc::unwrap_or_clone)?;
        Ok(price.to_string())
    };

    let (first, second) = tokio::join!(
        handler(RetryClass::Postponed(MINUTE)),
        handler(RetryClass::Transient)
    );
    for response in [first, second].map(IntoResponse::into_response) {
        assert_eq!(response.status(), 503);
        assert_eq!(response.headers()["retry-after"], "60");
    }
}

#[test]
fn an_unknown_name_is_not_retried() {
    assert_eq!(
        class_of("leash".parse::<Protocol>().unwrap_err()),
        RetryClass::Permanent
    );
    assert_eq!(
        class_of("fifo".parse::<Policy>().unwrap_err()),
        RetryClass::Refused
    );
}

/// A database whose loads read their own key from the cache.
#[derive(Debug, Default)]
struct Circular(OnceLock<Cache<String, String, &'static Self, Memory<String, String>>>);

impl Source<String, String> for &'static Circular {
    fn reads(&self) -> Reads {
        Reads::Latest
    }

    async fn load(&self, key: &String) -> Result<Row<String>> {
        self.0.get().unwrap().get(key).await?;
        Ok(Row::ABSENT)
    }
}

#[tokio::test]
async fn an_error_repeats_only_the_start_of_a_long_input() {
    let huge = "x".repeat(4 << 20);
    let database: &Circular = Box::leak(Box::default());
    let cache = database.0.get_or_init(|| {
        Cache::builder(database, Memory::builder().build().unwrap())
            .build()
            .unwrap()
    });

    for error in [
        huge.parse::<Policy>().unwrap_err(),
        cache.get(&huge).await.unwrap_err(),
        cache::open_with::<u64, String>(&cache::Backend::open("memory:").await.unwrap(), &huge, cache::Raw)
            .await
            .unwrap_err(),
    ] {
        assert!(error.to_string().len() < 500, "{:.500}", error.to_string());
    }
}
