//! A `SimpleCache` on every storage, with and without copies. Two caches stand for two processes.

use std::time::Duration;

use cache::{Backend, ErrorKind, SimpleBuilder, SimpleCache};
use serde::{Deserialize, Serialize};
use testkit::{Backend as Server, Failed, Suite, Trials, on_storages, unique};
use tokio::sync::{Notify, oneshot};

#[cfg(feature = "redis")]
pub(crate) mod lease_reads;

type Users = SimpleCache<String, User>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct User {
    age: u32,
}

const HOUR: Duration = Duration::from_hours(1);

pub(crate) fn trials() -> Trials {
    let late = on_all(
        "a_late_load_undoes_no_change_of_another_process",
        async |url: &str| late_load(url).await,
    );
    let shared = on_all("processes_share_loads_and_changes", async |url: &str| {
        shared(url).await
    });
    let overdue = on_all("the_first_load_that_succeeds_is_kept", async |url: &str| {
        overdue(url).await
    });
    let lifetimes = on_all("an_entry_has_its_own_lifetime", async |url: &str| {
        lifetimes(url).await
    });
    let closed = on_all("a_closed_cache_loads_every_read", async |url: &str| {
        closed(url).await
    });
    let rejected = on_all(
        "a_value_that_cannot_be_cached_ends_the_stale_one",
        async |url: &str| rejected(url).await,
    );
    let visits = on_all("only_a_cache_in_memory_visits_its_entries", async |url: &str| {
        visits(url).await
    });
    let counted = on_all("only_entries_are_counted", async |url: &str| counted(url).await);
    let all = late
        .and(counted)
        .and(visits)
        .and(shared)
        .and(overdue)
        .and(lifetimes)
        .and(closed)
        .and(rejected);

    #[cfg(feature = "redis")]
    let all = {
        let servers = [Server::Redis, Server::Valkey, Server::RedisCluster].map(|server| (server, true));
        let idle = async |url: &str| on_redis::idle(url).await;
        let outage = async |url: &str| on_redis::outage(url).await;
        let unreadable = async |url: &str| on_redis::unreadable(url).await;
        let releases = async |url: &str| on_redis::releases(url).await;
        let stale_copies = async |url: &str| on_redis::stale_copies(url).await;
        let hung = async |url: &str| on_redis::hung(url).await;

        all.and(on_storages("reads_postpone_the_expiry", &servers, idle))
            .and(on_storages(
                "values_that_cannot_be_read_back_are_reported",
                &servers[..1],
                unreadable,
            ))
            .and(on_storages(
                "an_entry_without_a_new_field_is_a_miss",
                &servers[..1],
                releases,
            ))
            .and(on_storages(
                "a_hung_load_is_replaced_even_if_no_caller_waits_that_long",
                &servers[..1],
                hung,
            ))
            .and(on_storages(
                "copies_outlast_an_outage_on_request",
                &servers[..1],
                stale_copies,
            ))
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

async fn closed(url: &str) -> Result<(), Failed> {
    let backend = Backend::open(url).await?;

    for has_copies in [false, true] {
        let name = unique("simple");
        let users = builder(has_copies).open(&backend, &name).await?;
        users.insert("ann".to_owned(), User { age: 1 }).await?;
        assert_eq!(users.get("ann").await, Some(User { age: 1 }));

        // A load that is running when the cache closes returns its value, but does not cache it.
        let close_during_load = async {
            tokio::task::yield_now().await;
            users.clone().close().await.map(|()| User { age: 2 })
        };
        assert_eq!(users.get_with("bob", close_during_load).await?.age, 2);

        for (key, age) in [("ann", 3), ("ann", 4), ("bob", 5)] {
            assert_eq!(
                users.get_or_insert_with(key, async { User { age } }).await.age,
                age
            );
        }
        for result in [
            users.insert("ann".to_owned(), User { age: 6 }).await,
            users.invalidate("ann").await,
            users.invalidate_all().await,
            users.entry_count().await.map(drop),
            users.health().await,
        ] {
            assert_eq!(result.map_err(|error| error.kind()), Err(ErrorKind::Closed));
        }
        users.close().await?;

        // The backend is still open, and the name can be used again.
        let reopened = builder(has_copies).open(&backend, &name).await?;
        reopened.insert("ann".to_owned(), User { age: 7 }).await?;
        assert_eq!(reopened.get("ann").await, Some(User { age: 7 }));
        assert_eq!(users.get("ann").await, None);
    }
    Ok(())
}

/// Local copies are only some of the entries, so a cache with copies has to refuse too.
async fn visits(url: &str) -> Result<(), Failed> {
    for has_copies in [false, true] {
        let [first, second] = two(url, has_copies).await?;
        first.insert("ann".to_owned(), User { age: 1 }).await?;

        let listed = second.to_vec();
        let invalidated = second.invalidate_if(|_, user| user.age == 1);

        if url.starts_with("memory") {
            assert_eq!(listed?, [("ann".to_owned(), User { age: 1 })]);
            invalidated?;
            assert_eq!(first.get("ann").await, None);
            continue;
        }

        for result in [listed.map(drop), invalidated] {
            let error = result.err().ok_or("the call succeeded")?;
            assert_eq!(error.kind(), ErrorKind::Unsupported);
            assert!(error.to_string().contains("tenant_cache"), "{error}");
        }
        assert_eq!(first.get("ann").await, Some(User { age: 1 }));
    }
    Ok(())
}

async fn counted(url: &str) -> Result<(), Failed> {
    let [near, far] = two(url, false).await?;
    for key in ["ann", "bob", "cid"] {
        near.insert(key.to_owned(), User { age: 1 }).await?;
    }
    near.invalidate("cid").await?;

    // A key that is being loaded has only a lease.
    let count_as_age = async { far.entry_count().await.map(|count| User { age: count as u32 }) };
    assert_eq!(near.get_with("eve", count_as_age).await?.age, 2);
    assert_eq!(far.entry_count().await?, 3);
    Ok(near.invalidate_all().await?)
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

/// A second load begins while the first is overdue. Either may be the one that succeeds.
async fn overdue(url: &str) -> Result<(), Failed> {
    let backend = Backend::open(url).await?;
    let name = unique("simple");
    // The lease of the first load is long, so that it holds on a busy machine. In memory, its own timeout decides.
    let short = Duration::from_millis(20);
    let near = builder(false).load_timeout(if url.starts_with("memory") { short } else { HOUR });
    let near = near.open(&backend, &name).await?;
    let far = builder(true).load_timeout(short).open(&backend, &name).await?;

    for (key, winner) in [("first", 1), ("second", 2)] {
        let began = [Notify::new(), Notify::new()];
        let has_ended = Notify::new();
        let read = async |users: &Users, age: u32| {
            let load = async {
                began[age as usize - 1].notify_one();
                if age != winner {
                    has_ended.notified().await;
                } else if age == 1 {
                    began[1].notified().await;
                }
                User { age }
            };
            users.get_or_insert_with(key, load).await;
            has_ended.notify_one();
        };

        tokio::join!(read(&near, 1), async {
            began[0].notified().await;
            read(&far, 2).await;
        });

        assert_eq!(far.get(key).await, Some(User { age: winner }));
    }

    Ok(near.invalidate_all().await?)
}

async fn lifetimes(url: &str) -> Result<(), Failed> {
    let backend = Backend::open(url).await?;

    for copy_age in [Duration::ZERO, HOUR] {
        // The lifetime of the key `(_, 0)` ends at once.
        let ages = SimpleCache::<(String, usize), u32>::builder()
            .expire_after(|(_, hours), _| *hours as u32 * HOUR)
            .stale_if_error(HOUR)
            .local_copies(copy_age)
            .max_weight(2, |_, _| 1)
            .open(&backend, &unique("simple"))
            .await?;
        let [ended, valid] = [0, 1].map(|hours| ("a:b".to_owned(), hours));

        for key in [&ended, &valid] {
            assert_eq!(ages.get_or_insert_with(key, async { 36 }).await, 36);
        }
        assert_eq!(ages.entry_count().await?, 2);
        assert_eq!([ages.get(&ended).await, ages.get(&valid).await], [None, Some(36)]);

        assert_eq!(ages.get_or_insert_with(&ended, async { 37 }).await, 37);
        assert_eq!(ages.get_with(&ended, async { Err("down") }).await, Ok(37));

        // Only an invalidation of the key itself withdraws its old value, even during the load.
        for (key, expected) in [(&valid, Ok(37)), (&ended, Err("down"))] {
            let load = async { ages.invalidate(key).await.map_or(Ok(0), |()| Err("down")) };
            assert_eq!(ages.get_with(&ended, load).await, expected);
        }
        assert_eq!(ages.get_with(&ended, async { Err("down") }).await, Err("down"));
        ages.invalidate_all().await?;
    }

    Ok(())
}

async fn rejected(url: &str) -> Result<(), Failed> {
    let backend = Backend::open(url).await?;

    for copy_age in [Duration::ZERO, HOUR] {
        // A negative value is stale at once. Infinity is too heavy for memory, and JSON cannot represent it.
        let values = SimpleCache::<u32, f64>::builder()
            .expire_after(|_, value| u32::from(*value > 0.0) * HOUR)
            .stale_if_error(HOUR)
            .local_copies(copy_age)
            .max_weight(10, |_, value| value.abs().min(11.0) as usize)
            .open(&backend, &unique("simple"))
            .await?;
        let read_in_outage = async || values.get_with(&1, async { Err("down") }).await;

        values.insert(1, -1.0).await?;
        assert_eq!(read_in_outage().await, Ok(-1.0));
        values.get_or_insert_with(&1, async { f64::INFINITY }).await;
        assert_eq!(read_in_outage().await, Err("down"));

        // A value that is inserted during the load is newer, so it stays.
        let load = async { values.insert(1, 2.0).await.map(|()| f64::INFINITY) };
        values.get_with(&1, load).await?;
        assert_eq!(read_in_outage().await, Ok(2.0));
        values.invalidate_all().await?;
    }

    Ok(())
}

#[cfg(feature = "redis")]
mod on_redis {
    use std::future::pending;

    use cache::{
        ErrorKind,
        backends::{Config, Redis},
    };
    use testkit::FaultProxy;
    use tokio::time::timeout;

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

    pub(super) async fn unreadable(url: &str) -> Result<(), Failed> {
        #[derive(Clone, Serialize, Deserialize)]
        struct Post {
            #[serde(skip_serializing_if = "Vec::is_empty")]
            tags: Vec<String>,
        }
        #[derive(Clone, Serialize, Deserialize)]
        struct SameAsUser {
            age: u32,
        }

        let backend = Backend::open(url).await?;
        let name = unique("simple");
        let posts = SimpleCache::<String, Post>::builder()
            .open(&backend, &name)
            .await?;
        let users = builder(false).open(&backend, &name).await?;
        let others = SimpleCache::<String, SameAsUser>::builder()
            .local_copies(HOUR)
            .open(&backend, &name)
            .await?;

        // Entries of another type are normal after a release. Replacing each of them once is no fault.
        for key in (0..20).map(|key| key.to_string()) {
            users.insert(key.clone(), User { age: 37 }).await?;
            others
                .get_or_insert_with(&key, async { SameAsUser { age: 37 } })
                .await;
        }
        others.health().await?;
        assert_eq!(others.last_rejection(), None);

        for _ in 0..11 {
            posts
                .get_or_insert_with("post", async { Post { tags: Vec::new() } })
                .await;
            users.get_or_insert_with("ann", async { User { age: 37 } }).await;
            others
                .get_or_insert_with("ann", async { SameAsUser { age: 37 } })
                .await;
        }

        assert_eq!((posts.stats().rejected, others.stats().rejected), (11, 10));
        for (health, reason) in [
            (posts.health().await, "missing field `tags`"),
            (others.health().await, "another type"),
        ] {
            assert!(
                health
                    .as_ref()
                    .is_err_and(|error| error.to_string().contains(reason)),
                "{health:?}"
            );
        }

        // Without exact parsing, some of these numbers come back with another last digit.
        let numbers = SimpleCache::<String, f64>::builder()
            .open(&backend, &name)
            .await?;
        for number in (1..100).map(|number| f64::from(number).sqrt() * 18.0) {
            numbers.insert("number".to_owned(), number).await?;
            assert_eq!(numbers.get("number").await, Some(number));
        }

        Ok(users.invalidate_all().await?)
    }

    pub(super) async fn releases(url: &str) -> Result<(), Failed> {
        let backend = Backend::open(url).await?;
        let name = unique("simple");

        // Types in two blocks of one function have the same path, as one type has in two releases.
        let read_old = {
            #[derive(Clone, Serialize, Deserialize)]
            struct Account {
                age: u32,
            }
            let old = SimpleCache::<u64, Vec<Account>>::builder()
                .open(&backend, &name)
                .await?;
            async move |age| old.get_or_insert_with(&1, async { vec![Account { age }] }).await[0].age
        };
        let read_new = {
            #[derive(Clone, Serialize, Deserialize)]
            struct Account {
                age: u32,
                ban: Option<u32>,
            }
            let new = SimpleCache::<u64, Vec<Account>>::builder()
                .open(&backend, &name)
                .await?;
            async move |ban| {
                new.get_or_insert_with(&1, async { vec![Account { age: 38, ban }] })
                    .await[0]
                    .ban
            }
        };

        assert_eq!(read_old(37).await, 37);
        assert_eq!(read_new(Some(7)).await, Some(7));

        // Both releases can use the newer entry.
        assert_eq!((read_old(0).await, read_new(None).await), (38, Some(7)));
        Ok(())
    }

    pub(super) async fn hung(url: &str) -> Result<(), Failed> {
        let backend = Backend::open(url).await?;
        let name = unique("simple");
        let near = builder(false).open(&backend, &name).await?;
        let far = builder(false).load_timeout(Duration::from_millis(400));
        let far = far.open(&backend, &name).await?;

        let began = Notify::new();
        let hung = near.get_or_insert_with("ann", async {
            began.notify_one();
            pending().await
        });
        let impatient = async {
            began.notified().await;
            // A caller gives up after 50 ms. It also gets the round trips that a load needs, however slow they are.
            let patience = async || {
                let _ = timeout(Duration::from_millis(50), pending::<()>()).await;
                for _ in 0..4 {
                    far.get("bob").await;
                }
            };

            loop {
                tokio::select! {
                    user = far.get_or_insert_with("ann", async { User { age: 38 } }) => break assert_eq!(user.age, 38),
                    () = patience() => {}
                }
            }
        };

        tokio::select! {
            _ = hung => unreachable!("its load never ends"),
            () = impatient => Ok(far.invalidate("ann").await?),
        }
    }

    pub(super) async fn stale_copies(url: &str) -> Result<(), Failed> {
        let (_, proxy) = start_proxy(url)?;
        let backend = Backend::open(&format!("redis://{}", proxy.addr())).await?;
        let name = unique("simple");
        let users = builder(true).stale_if_error(HOUR).open(&backend, &name).await?;

        // Copies are made only once the subscription is active, which this cache does not tell. A hit after the
        // key was removed has come from a copy. Neither a load nor `DEL` publishes a message that would drop it.
        let redis = Redis::connect(&Config::parse(url)?).await?;
        let mut remove = ::redis::cmd("DEL");
        remove.arg(format!("{name}/cache:ann"));
        while users.get("ann").await.is_none() {
            users.get_or_insert_with("ann", async { User { age: 37 } }).await;
            users.get("ann").await;
            remove.exec_async(&mut redis.connection()?).await?;
        }

        // To `users`, this entry is near the end of the hour in which it may stand in.
        let brief = builder(false).time_to_live(Duration::from_millis(300));
        let brief = brief.open(&backend, &name).await?;
        brief.get_or_insert_with("bob", async { User { age: 41 } }).await;
        users.get("bob").await;

        proxy.refuse();
        proxy.cut();
        while users.stats().stale_hits == 0 {
            let user = users.get_or_insert_with("ann", async { User { age: 0 } }).await;
            assert_eq!(user, User { age: 37 });
            tokio::task::yield_now().await;
        }

        while users.get("bob").await.is_some() {
            tokio::task::yield_now().await;
        }

        assert!(users.invalidate("ann").await.is_err());
        assert_eq!(users.get("ann").await, None);
        Ok(())
    }

    /// Returns the address of the server, and a proxy in front of it.
    fn start_proxy(url: &str) -> Result<(&str, FaultProxy), Failed> {
        let address = url
            .trim_start_matches("redis://")
            .split(['/', '?'])
            .next()
            .unwrap_or_default();

        let upstream = std::net::ToSocketAddrs::to_socket_addrs(address)?
            .next()
            .ok_or("no address")?;
        Ok((address, FaultProxy::start(upstream)?))
    }

    pub(super) async fn outage(url: &str) -> Result<(), Failed> {
        let (address, proxy) = start_proxy(url)?;
        let name = unique("simple");
        let through_proxy = Backend::open(&format!("redis://{}", proxy.addr())).await?;
        let near = builder(true).open(&through_proxy, &name).await?;
        let closing = builder(false).open(&through_proxy, &name).await?;

        let far = builder(false)
            .open(&Backend::open(&format!("redis://{address}")).await?, &name)
            .await?;
        near.insert("ann".to_owned(), User { age: 37 }).await?;
        assert_eq!(near.get("ann").await, Some(User { age: 37 }));

        proxy.refuse();
        proxy.cut();
        assert!(closing.invalidate("eve").await.is_err());
        let lost = closing.close().await.map_err(|error| error.kind());
        assert_eq!(lost, Err(cache::ErrorKind::Conflict));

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
