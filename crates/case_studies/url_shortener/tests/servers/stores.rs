//! The stores on every backend, so that each case runs on all of them.

use std::sync::Arc;

use clock::Time;
use testkit::{Backend, Suite, Test};
use url_shortener::{DynStore, Key, Memory, Numbering, backend::BoxFuture};

pub(crate) const DAY: u64 = 86_400;

/// Converts seconds since 1970 to a time.
pub(crate) fn at(seconds: u64) -> Time {
    Time::from_nanos(seconds * 1_000_000_000)
}

/// Makes a suite in which each of these functions gets new stores of every backend.
macro_rules! on_every_store {
    ($($name:ident),+ $(,)?) => {
        $crate::stores::on_every_backend(testkit::tests![
            |test, url| testkit::block_on_threads(4, $crate::stores::with_stores(url, &|store| Box::pin(test(store))));
            $($name),+
        ])
    };
}
pub(crate) use on_every_store;

pub(crate) fn on_every_backend(suite: Suite<Test>) -> Suite<Test> {
    let backends = [
        (Backend::Memory, "", true),
        (Backend::Disk, "disk", cfg!(feature = "disk")),
        (Backend::Redis, "redis", cfg!(feature = "redis")),
        (Backend::Valkey, "redis", cfg!(feature = "redis")),
        (Backend::RedisCluster, "redis", cfg!(feature = "redis")),
        (Backend::Scylla, "scylla", cfg!(feature = "scylla")),
        (Backend::ScyllaCluster, "scylla", cfg!(feature = "scylla")),
    ];

    let suite = suite.on_postgres("", || Test::setup_if(cfg!(feature = "postgres"), "postgres"));
    backends
        .into_iter()
        .fold(suite, |suite, (backend, feature, is_compiled)| {
            suite.on(backend, Test::setup_if(is_compiled, feature))
        })
}

/// Runs `case` on a new store of each kind that the backend at `url` has.
pub(crate) async fn with_stores(url: &str, case: &dyn Fn(Arc<dyn DynStore>) -> BoxFuture<'static, ()>) {
    match url.split(':').next().unwrap() {
        "memory" => {
            for numbering in [Numbering::Sequential, Numbering::Scattered(Key::random())] {
                case(Arc::new(Memory::new(numbering))).await;
            }
        }
        #[cfg(feature = "disk")]
        "disk" => {
            use url_shortener::{Cached, DiskStore};

            let scratch = testkit::Scratch::new().unwrap();
            for name in ["plain", "cached"] {
                let disk = backends::Disk::open(scratch.path().join(name)).await.unwrap();
                let store = DiskStore::open(disk).await.unwrap();
                match name {
                    "plain" => case(Arc::new(store)).await,
                    _ => case(Arc::new(Cached::new(store, 100).unwrap())).await,
                }
            }
        }
        #[cfg(feature = "postgres")]
        "postgres" | "postgresql" => {
            use url_shortener::PostgresStore;

            let postgres = backends::Postgres::connect(&backends::Config::parse(url).unwrap())
                .await
                .unwrap();

            case(Arc::new(
                PostgresStore::open(postgres, &testkit::unique("links"))
                    .await
                    .unwrap(),
            ))
            .await;
        }
        #[cfg(feature = "scylla")]
        "scylla" => {
            let keyspace = super::cql::Keyspace::enter(url).await;
            case(Arc::new(
                super::cql::open(&keyspace.url, &testkit::unique("links")).await,
            ))
            .await;
            keyspace.leave().await;
        }
        #[cfg(feature = "redis")]
        scheme if scheme.starts_with("redis") || scheme.starts_with("valkey") => {
            use url_shortener::RedisStore;

            let redis = backends::Redis::connect(&backends::Config::parse(url).unwrap())
                .await
                .unwrap();
            case(Arc::new(
                RedisStore::open(redis, &testkit::unique("links")).await.unwrap(),
            ))
            .await;
        }
        scheme => panic!("no store for {scheme}"),
    }
}
