//! A `SimpleCache` on every storage, with and without copies. Two caches stand for two processes.

use std::time::Duration;

use cache::{Backend, SimpleBuilder, SimpleCache};
use serde::{Deserialize, Serialize};
use testkit::{Backend as Server, Failed, Suite, Trials, on_storages, unique};
use tokio::sync::oneshot;

type Users = SimpleCache<String, User>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct User {
    age: u32,
}

const HOUR: Duration = Duration::from_secs(3_600);

pub(crate) fn trials() -> Trials {
    let late = on_all(
        "a_late_load_undoes_no_change_of_another_process",
        async |url: &str| late_load(url).await,
    );
    let shared = on_all("processes_share_loads_and_changes", async |url: &str| {
        shared(url).await
    });
    let all = late.and(shared);

    #[cfg(feature = "redis")]
    let all = {
        let servers = [Server::Redis, Server::Valkey, Server::RedisCluster].map(|server| (server, true));
        let idle = async |url: &str| on_redis::idle(url).await;
        let outage = async |url: &str| on_redis::outage(url).await;

        all.and(on_storages("reads_postpone_the_expiry", &servers, idle))
            .and(on_storages(
                "an_outage_is_a_miss_and_loses_no_invalidation",
                &servers[..1],
                outage,
            ))
    };

    all.into()
}

fn on_all(
    name: &'static str,
    scenario: impl AsyncFn(&str) -> Result<(), Failed> + Clone + Send + Sync + 'static,
) -> Suite<&'static str> {
    let servers = [
        Server::Memory,
        Server::Redis,
        Server::Valkey,
        Server::RedisCluster,
    ];

    let storages = servers.map(|server| (server, server == Server::Memory || cfg!(feature = "redis")));
    on_storages(name, &storages, scenario)
}

fn builder(has_copies: bool) -> SimpleBuilder<String, User> {
    let builder = Users::builder().time_to_live(HOUR).load_timeout(HOUR);
    if has_copies {
        builder.local_copies(HOUR)
    } else {
        builder
    }
}

async fn two(url: &str, has_copies: bool) -> Result<[Users; 2], Failed> {
    let backend = Backend::open(url).await?;
    let name = unique("simple");
    Ok([
        builder(has_copies).open(&backend, &name).await?,
        builder(has_copies).open(&backend, &name).await?,
    ])
}

/// Reads until the entry is `expected`. The deadline of the test ends a wait in vain.
async fn until(users: &Users, expected: Option<User>) {
    while users.get("ann").await != expected {
        tokio::task::yield_now().await;
    }
}

async fn late_load(url: &str) -> Result<(), Failed> {
    for has_copies in [false, true] {
        let [near, far] = two(url, has_copies).await?;

        for (key, expected) in [
            ("invalidate", None),
            ("invalidate_all", None),
            ("insert", Some(User { age: 38 })),
        ] {
            let load = async {
                match key {
                    "invalidate" => far.invalidate(key).await?,
                    "invalidate_all" => far.invalidate_all().await?,
                    _ => far.insert(key.to_owned(), User { age: 38 }).await?,
                }
                Ok::<_, cache::Error>(User { age: 37 })
            };

            assert_eq!(near.get_with(key, load).await?, User { age: 37 });

            assert_eq!(
                [near.get(key).await, far.get(key).await],
                [expected.clone(), expected],
                "{key}"
            );
        }

        near.invalidate("insert").await?;
    }

    Ok(())
}

async fn shared(url: &str) -> Result<(), Failed> {
    for has_copies in [false, true] {
        let [near, far] = two(url, has_copies).await?;

        // The second read begins during the load of the first.
        let (began, has_begun) = oneshot::channel();
        let first = near.get_or_insert_with("ann", async {
            began.send(()).expect("the second read waits");
            while far.stats().misses == 0 {
                tokio::task::yield_now().await;
            }
            User { age: 37 }
        });

        let second = async {
            has_begun.await.expect("the load begins");
            far.get_or_insert_with("ann", async { User { age: 0 } }).await
        };

        assert_eq!(tokio::join!(first, second), (User { age: 37 }, User { age: 37 }));

        // Each read may leave a copy, which the next change must remove.
        for age in 38..58 {
            near.insert("ann".to_owned(), User { age }).await?;
            assert_eq!(near.get("ann").await, Some(User { age }));
            until(&far, Some(User { age })).await;
            assert_eq!(far.get("ann").await, Some(User { age }));
        }

        near.invalidate("ann").await?;
        assert_eq!(near.get("ann").await, None);
        until(&far, None).await;
    }

    Ok(())
}

#[cfg(feature = "redis")]
mod on_redis {
    use cache::{
        ErrorKind,
        backends::{Config, Redis},
    };
    use testkit::FaultProxy;

    use super::*;

    pub(super) async fn idle(url: &str) -> Result<(), Failed> {
        let redis = Redis::connect(&Config::parse(url)?).await?;
        let backend = Backend::from(redis.clone());
        let name = unique("simple");
        let idle_for = |idle| builder(false).time_to_idle(idle).open(&backend, &name);

        let minutes_left = async || {
            let mut command = ::redis::cmd("TTL");
            command.arg(format!("{name}/cache:ann"));
            let seconds: u64 = command.query_async(&mut redis.connection()?).await?;
            Ok::<_, Failed>(seconds.div_ceil(60))
        };

        // To a reader with a longer time to idle, the entry is like one that was last read long ago.
        idle_for(HOUR / 6)
            .await?
            .insert("ann".to_owned(), User { age: 37 })
            .await?;
        assert_eq!(minutes_left().await?, 10);

        for (idle, minutes) in [(HOUR / 2, 30), (HOUR / 6, 30), (2 * HOUR, 60)] {
            assert_eq!(idle_for(idle).await?.get("ann").await, Some(User { age: 37 }));
            assert_eq!(minutes_left().await?, minutes, "{idle:?}");
        }

        // A value that JSON cannot restore does not leave the old one in place.
        let numbers = SimpleCache::<u64, f64>::builder().open(&backend, &name).await?;
        numbers.insert(7, 0.5).await?;
        assert_eq!(
            numbers.insert(7, f64::NAN).await.map_err(|error| error.kind()),
            Err(ErrorKind::Invalid)
        );
        assert_eq!(numbers.get(&7).await, None);

        Ok(numbers.invalidate_all().await?)
    }

    pub(super) async fn outage(url: &str) -> Result<(), Failed> {
        let address = url
            .trim_start_matches("redis://")
            .split(['/', '?'])
            .next()
            .unwrap_or_default();

        let upstream = std::net::ToSocketAddrs::to_socket_addrs(address)?
            .next()
            .ok_or("no address")?;
        let proxy = FaultProxy::start(upstream)?;
        let name = unique("simple");
        let near = builder(true)
            .open(&Backend::open(&format!("redis://{}", proxy.addr())).await?, &name)
            .await?;

        let far = builder(false)
            .open(&Backend::open(&format!("redis://{address}")).await?, &name)
            .await?;
        near.insert("ann".to_owned(), User { age: 37 }).await?;
        assert_eq!(near.get("ann").await, Some(User { age: 37 }));

        proxy.refuse();
        proxy.cut();
        assert!(near.invalidate("ann").await.is_err());
        assert_eq!(
            near.get_or_insert_with("ann", async { User { age: 38 } }).await,
            User { age: 38 }
        );
        assert_eq!(
            near.get_or_insert_with("bob", async { User { age: 41 } }).await,
            User { age: 41 }
        );
        assert_eq!(far.get("ann").await, Some(User { age: 37 }));

        proxy.heal();
        until(&far, None).await;
        Ok(())
    }
}
