//! On SQLite and PostgreSQL, requests and periodic tasks read no more after 100 times as much history. Nor
//! do those of a new store beside that history.

use std::{sync::Arc, time::Duration};

use rate_limiter::{Clock as _, WallClock};
use testkit::{Backend, Failed, PostgresServer, Scratch, Test, Trials, block_on, tests};
use tokio::task::yield_now;

use self::{
    largest::{
        prepared_statements_do_not_scan_the_largest_store,
        unprepared_statements_do_not_scan_the_largest_store,
    },
    meter::Meter,
};
use crate::examples::{Account, LONG, Outcome};

mod emptied;
mod largest;
mod meter;

/// Adds 60,000 events to the old store. At this size, a planner that expects no rows for the new store prefers
/// the primary key to the index of streams.
const MORE_EVENTS: &str = "
    INSERT INTO patterns.events1 (store, shard, number, stream, version, kind, kind_version, payload)
    SELECT store, shard, 100000 + n, 'account-' || md5(shard || '-' || n / 3), n % 3 + 1, 'deposited', 1, '1'
    FROM patterns.event_shards1, generate_series(1, (SELECT 60000 / count(*) FROM patterns.event_shards1)) n;
    ANALYZE patterns.events1";

pub(crate) fn trials() -> Trials {
    let disk = tests![|test, _url| block_on(test())?; sqlite_reads_no_history];
    let postgres = tests![|test, program| block_on(test(program))?;
        postgres_reads_no_history,
        emptied::no_plan_for_an_empty_table_stays,
    ];
    let largest = tests![|test, program| block_on(test(program))?;
        prepared_statements_do_not_scan_the_largest_store,
        unprepared_statements_do_not_scan_the_largest_store,
    ];

    disk.on(Backend::Disk, Test::setup())
        .and(postgres.on(Backend::Postgres, Test::setup().at(PostgresServer::find())))
        .and(
            largest
                .extended()
                .on(Backend::Postgres, Test::setup().at(PostgresServer::find())),
        )
        .into()
}

async fn sqlite_reads_no_history() -> Outcome {
    let scratch = Scratch::new()?;
    let meter = Meter::on_disk(&scratch.path().to_string_lossy()).await?;
    check_stores(&meter, &["leaderboard"]).await
}

async fn postgres_reads_no_history(program: &str) -> Outcome {
    let settings = ["fsync=off", "autovacuum=off"];
    let server = PostgresServer::start(program, &settings, "host all all 127.0.0.1/32 trust")?;
    let meter = Meter::on_postgres(&server.url(), "").await?;
    check_stores(&meter, &["limiter", "barrier", "cache"]).await
}

/// Checks the stores that both databases have, and `others`.
async fn check_stores(meter: &Meter, others: &[&str]) -> Outcome {
    let mut failures = Vec::<(&str, Failed)>::new();
    for &store in ["saga", "events", "stream", "inbox", "links", "notifications"]
        .iter()
        .chain(others)
    {
        let outcome = check_store(meter, store).await;
        failures.extend(outcome.err().map(|error| (store, error)));

        // A cache reads the user's own table, and a directory has only one queue of notifications.
        if store == "cache" || (store == "notifications" && meter.postgres().is_none()) {
            continue;
        }
        if let ("events", Some(postgres)) = (store, meter.postgres()) {
            postgres.connection().await?.batch_execute(MORE_EVENTS).await?;
        }

        let outcome = check_store(&meter.for_new_name().await?, store).await;
        failures.extend(outcome.err().map(|error| (store, error)));
    }

    assert!(failures.is_empty(), "{failures:?}");
    Ok(())
}

async fn check_store(meter: &Meter, store: &str) -> Outcome {
    match store {
        "saga" => Box::pin(saga(meter)).await,
        "barrier" => Box::pin(barrier(meter)).await,
        "events" => Box::pin(events(meter)).await,
        "stream" => Box::pin(stream(meter)).await,
        "inbox" => Box::pin(inbox(meter)).await,
        "jobs" => Box::pin(jobs(meter)).await,
        "permits" => Box::pin(permits(meter)).await,
        "links" => Box::pin(links(meter)).await,
        "notifications" => Box::pin(notifications(meter)).await,
        "leaderboard" => Box::pin(leaderboard(meter)).await,
        "limiter" => Box::pin(limiter(meter)).await,
        _ => Box::pin(cache(meter)).await,
    }
}

async fn saga(meter: &Meter) -> Outcome {
    use saga::{Call, Engine, HandlerResult, Saga, SagaLog as _, Step};

    async fn reserve(_: &mut u32, _: &Call) -> HandlerResult {
        Ok(())
    }

    let log = saga::open(&meter.backend, meter.name).await?;
    let builder = Engine::builder(Saga::new([Step::new("reserve", reserve)]), (), log);
    let orders = builder.manual_recovery().build()?;

    let execute = async |n: u64| Ok(orders.execute(n.to_string(), 0).await.map(drop)?);
    let others = async |n: u64| {
        orders.status(n.to_string()).await?;
        orders.cancel(n.to_string()).await?;
        _ = orders.recover().await?;
        orders.log().forget(1, 100).await?;
        Ok(orders.health().await?)
    };
    meter.check(execute, others).await
}

async fn barrier(meter: &Meter) -> Outcome {
    use saga::{Key, PostgresBarrier};

    let postgres = meter.postgres().unwrap();
    let barrier = PostgresBarrier::open(postgres.clone(), meter.name).await?;

    // The barrier's functions keep the plan for a tiny table, which is a scan, until the next `ANALYZE`.
    let fill =
        "INSERT INTO patterns.saga_barriers1 SELECT 'old', n, 'charge', false FROM generate_series(1, 1000) n
        ON CONFLICT DO NOTHING";
    postgres.query("fill", fill, &[]).await?;

    let act = async |n: u64| {
        let key = Key {
            saga: &n.to_string(),
            step: "charge",
            is_undo: false,
        };
        let mut connection = postgres.connection().await?;
        let tx = connection.transaction().await?;
        barrier.act_in(&tx, key, async { Ok(()) }).await.unwrap();
        Ok(tx.commit().await?)
    };
    // PostgreSQL plans the first five calls of a function for the barrier's name, so two rounds get past them.
    let repeat = async |n| {
        for _ in 0..3 {
            act(n).await?;
        }
        Ok(barrier.forget(1).await.map(drop)?)
    };
    meter.check(&act, repeat).await
}

async fn events(meter: &Meter) -> Outcome {
    use cqrs::{Aggregates, CommandId};

    let store = cqrs::open(&meter.backend, meter.name).await?;
    let accounts = Aggregates::<Account, _>::new(&store);
    let registers = store.registers();

    let execute = async |n: u64| {
        accounts
            .execute_once(CommandId(n.into()), &n.to_string(), 1)
            .await?;
        Ok(registers.save(&n.to_string(), 0, vec![1]).await.map(drop)?)
    };
    let others = async |n: u64| {
        let restarted = Aggregates::<Account, _>::new(&cqrs::open(&meter.backend, meter.name).await?);
        restarted
            .execute_once(CommandId(n.into()), &n.to_string(), 1)
            .await?;
        store.read_shard(0, 0, 1).await?;
        registers.load(&n.to_string()).await?;
        registers.save(&n.to_string(), 1, vec![2]).await?;
        Ok(store.health().await?)
    };
    meter.check(execute, others).await
}

async fn stream(meter: &Meter) -> Outcome {
    use streams::{Consumer, Options, Record, Stream as _};

    let orders = streams::open(&meter.backend, meter.name).await?;
    // This group keeps the handled records from being deleted.
    orders.create_group_at_end("audit").await?;

    let append = async |n: u64| {
        let record = Record::new("paid").with_key(n.to_string());
        Ok(orders.append_one(record).await.map(drop)?)
    };
    let others = async |_| {
        let waiting = orders.waiting("billing").await?;
        let billing = Consumer::join(&orders, "billing", Options::new()).await?;
        let done = async {
            while billing.stats().acked < waiting {
                yield_now().await;
            }
        };
        billing.process_until(done, |_| async { Ok(()) }).await?;

        orders.groups().await?;
        orders.blocked_keys("billing", 10).await?;
        Ok(orders.health().await?)
    };
    meter.check(append, others).await
}

async fn inbox(meter: &Meter) -> Outcome {
    use streams::inbox::{Id, InboxStore as _, SharedInboxStore};

    let inbox = SharedInboxStore::open(&meter.backend, meter.name, LONG).await?;
    let id = |sequence| Id {
        publisher: 7,
        sequence,
    };

    let insert = async |n| Ok(inbox.insert(id(n)).await?);
    let others = async |n| {
        inbox.contains(id(n)).await?;
        let _ = inbox.claim(id(n), 1, LONG).await?;
        inbox.release(id(n), 1).await?;
        Ok(inbox.health().await?)
    };
    meter.check(insert, others).await
}

async fn jobs(meter: &Meter) -> Outcome {
    use streams::jobs::{Job, Jobs};

    #[derive(serde::Serialize, serde::Deserialize)]
    struct Remind(u64);

    impl Job for Remind {
        const KIND: &str = "remind";
    }

    let jobs = Jobs::open(&meter.backend, meter.name).await?;
    let push = async |n: u64| {
        let (job, key) = (Remind(n), n.to_string());
        match n % 3 {
            0 => jobs.push(&job).ordered_by(key).await?,
            1 => jobs.push(&job).fair_by(key).await?,
            _ => jobs.push(&job).unique(key).await?,
        };
        Ok(())
    };
    let others = async |n| {
        let last = jobs.push(&Remind(n)).await?;
        let (runs, mut has_run) = tokio::sync::watch::channel(false);
        let worker = jobs.worker().on(move |Remind(number), _| {
            runs.send_modify(|has_run| *has_run |= number == n);
            async { Ok(()) }
        });
        worker
            .run_until(async { _ = has_run.wait_for(|has_run| *has_run).await })
            .await?;

        jobs.job::<Remind>(last).status().await?;
        Ok(jobs.cancel::<Remind>(&n.to_string()).await.map(drop)?)
    };
    meter.check(push, others).await
}

async fn permits(meter: &Meter) -> Outcome {
    let calls = rate_limiter::Semaphore::open(&meter.backend, meter.name, 2).await?;
    // No renewal of the held permits falls into a round.
    let calls = calls.lease(LONG)?;

    let held = std::sync::Mutex::new(Vec::new());
    let acquire = async |n: u64| {
        let permit = calls.try_acquire(n.to_string()).await?;
        held.lock().unwrap().push(permit);
        Ok(())
    };
    let others = async |n: u64| Ok(calls.try_acquire(n.to_string()).await?.release().await?);
    meter.check(acquire, others).await
}

async fn links(meter: &Meter) -> Outcome {
    use url_shortener::{CreateRequest, IdempotencyKey, Shortener};

    let links = Shortener::builder(url_shortener::open(&meter.backend, meter.name).await?).build();

    let create = async |n: u64, has_key: bool| {
        let url = &format!("https://example.com/{n}");
        let request = CreateRequest {
            owner: "ann",
            url,
            request: has_key.then_some(IdempotencyKey { key: url, digest: 1 }),
            ..CreateRequest::default()
        };
        let code = links.create(request).await?.code().unwrap();
        links.clicked(&code, Some("https://news.example/"));
        Ok::<_, Failed>(code)
    };
    let others = async |n| {
        let code = create(n, false).await?;
        links.find(&code).await?;
        links.list("ann", Some(&code), 2).await?;
        links.flush().await?;
        links.clicks(&code, 24).await?;
        links.click_totals().await?;
        links.remove(&code, "ann").await?;
        Ok(links.health().await?)
    };
    meter
        .check(async |n| create(n, true).await.map(drop), others)
        .await
}

async fn notifications(meter: &Meter) -> Outcome {
    use notification::{Category, Center, Channel, Content, Notification, Recipients, Recording};

    let (queue, store) = notification::open(&meter.backend, meter.name).await?;
    let people = Arc::new(Recipients::open_by_name([Category::mandatory("news")], &[], store).await?);
    let news = Notification::new(people.find_or_add("ada").await?)
        .category(people.category("news")?)
        .content(Content::message("News", "Text"));

    let center = Center::builder(people).queue(queue);
    let center = center
        .provider(Channel::Email, Arc::new(Recording::new()), vec![])
        .start()?;

    let send = async |n: u64| Ok(center.send(news.clone().key(n.to_string())).await.map(drop)?);
    let others = async |_| {
        while center.queue().counts().await?.open > 0 {
            yield_now().await;
        }
        Ok(center.queue().dead_letters(None, 10).await.map(drop)?)
    };
    let outcome = meter.check(send, others).await;
    center.close(Duration::ZERO).await;
    outcome
}

async fn leaderboard(meter: &Meter) -> Outcome {
    use leaderboard::{Batch, Entry, Settings};

    let boards = leaderboard::open(&meter.backend, meter.name).await?;
    boards
        .save_with_options(
            "sprint",
            &Settings::default(),
            &leaderboard::Options::default(),
            WallClock.now(),
        )
        .await?;

    let report = async |n: u64| {
        let id = &n.to_string();
        let mut points = Batch::default();
        points.push(Entry {
            id,
            points: 1,
            name: None,
        })?;
        let _ = boards
            .report("sprint", &points, Some(id), WallClock.now())
            .await?;
        Ok(())
    };
    let others = async |_| Ok(boards.rows("sprint", 1, 0, 2).await.map(drop)?);
    meter.check(report, others).await
}

async fn limiter(meter: &Meter) -> Outcome {
    let limiter = rate_limiter::RateLimiter::open(&meter.backend, meter.name, "10/h").await?;

    let allow = async |n: u64| Ok(limiter.allow::<bool>(&n.to_string()).await.map(drop)?);
    let others = async |n: u64| {
        allow(n).await?;
        limiter.reset(&n.to_string()).await?;
        Ok(limiter.health().await?)
    };
    meter.check(&allow, others).await
}

async fn cache(meter: &Meter) -> Outcome {
    use cache::Source as _;
    type Users = cache::PostgresSource<u64, serde_json::Value>;

    let postgres = meter.postgres().unwrap();
    let schema = format!(
        "{} CREATE TABLE patterns.users (id bigint PRIMARY KEY, name char(80) DEFAULT ''); {}",
        Users::migration("patterns"),
        Users::versions("patterns", "patterns.users")
    );
    postgres.connection().await?.batch_execute(&schema).await?;
    let users = Users::open(postgres.clone(), "patterns.users", "id").await?;

    let store = async |n| {
        users.store(&n, Some(&serde_json::json!({}))).await.unwrap();
        Ok(())
    };
    meter
        .check(store, async |n| Ok(users.load(&n).await.map(drop)?))
        .await
}
