//! With their default features, the libraries log what an operator has to know.

use std::{sync::Arc, time::Duration};

use cache::{Cache, Floor, Reads, Row, Source, SourceError, Store as _, Version};
use circuit_breaker::CircuitBreaker;
use notification::{Category, Center, Channel, Content, Notification, Recipients, Recording};
use rate_limiter::{Backend, RateLimiter};
use testkit::Log;
use tokio::time::timeout;

/// A database during whose writes the cache's store is closed.
#[derive(Debug)]
struct ClosesStore(Arc<cache::Memory<u32, u32>>);

impl Source<u32, u32> for ClosesStore {
    fn reads(&self) -> Reads {
        Reads::Latest
    }

    async fn load(&self, key: &u32) -> cache::Result<Row<u32>> {
        Ok(Row::new(*key, Version::MAX))
    }

    async fn store(&self, _: &u32, _: Option<&u32>) -> Result<Floor, SourceError> {
        self.0.close().await?;
        Ok(Floor::UNKNOWN)
    }
}

#[tokio::test]
async fn a_cache_logs_a_lost_invalidation() {
    let log = Log::start();
    let store = Arc::new(cache::Memory::builder().max_capacity(10).build().unwrap());
    let cache = Cache::builder(ClosesStore(store.clone()), store).build().unwrap();

    cache.get(&1).await.unwrap();
    assert_eq!(log.text(), "");

    cache.write(&1, 2).await.unwrap_err();
    assert_eq!(log.levels("an invalidation is lost"), ["ERROR"]);
}

#[tokio::test]
async fn a_limiter_logs_tokens_that_it_could_not_settle() {
    let log = Log::start();
    let backend = Backend::open("memory:").await.unwrap();
    let limiter = RateLimiter::open(&backend, "tokens", "1000/min").await.unwrap();

    let work = async { rate_limiter::Result::<_>::Ok(((), 5)) };
    limiter.meter("ann", 100, work).await.unwrap();
    assert_eq!(log.text(), "");

    let work = async { limiter.close().await.map(|()| ((), 5)) };
    limiter.meter("ann", 100, work).await.unwrap();
    assert_eq!(log.levels("failed to settle"), ["WARN"]);
}

#[test]
fn a_circuit_logs_that_it_is_open() {
    let log = Log::start();
    let circuit = CircuitBreaker::builder().consecutive_failures(2).build().unwrap();
    let fail = || circuit.call(|| Err::<(), _>("no answer")).unwrap_err();

    fail();
    assert_eq!(log.text(), "");

    fail();
    assert_eq!(log.levels("a circuit is open"), ["WARN"]);
}

#[tokio::test]
async fn a_center_logs_a_failed_attempt() {
    let log = Log::start();
    let recipients = Arc::new(Recipients::new([Category::new("news")]).unwrap());
    let ada = recipients.find_or_add("ada").await.unwrap();
    let provider = Recording::new().failing("later 100%".parse().unwrap());
    let builder = Center::builder(recipients).provider(Channel::Email, Arc::new(provider), vec![]);
    let center = builder.start().unwrap();

    let notification = Notification::new(ada).content(Content::message("News", "None"));
    center.send(notification).await.unwrap();

    let logged = async {
        while log.text().is_empty() {
            tokio::task::yield_now().await;
        }
    };
    timeout(Duration::from_secs(30), logged).await.unwrap();
    assert_eq!(log.levels("an attempt to send has failed"), ["WARN"]);

    center.close(Duration::ZERO).await;
}
