//! What the README of each pattern does, on a given backend.

use std::{assert_matches, sync::Arc, time::Duration};

use backends::{Backend, HandlerError, HandlerResult, Storage};
use rate_limiter::{Clock as _, WallClock};
use testkit::Failed;
use tokio::{sync::Notify, task::yield_now};

use crate::rights::NAME;

pub(crate) const LONG: Duration = Duration::from_mins(5);

pub(crate) type Outcome = Result<(), Failed>;

/// Runs the example for a row of the table in `docs/redis.md`.
pub(crate) async fn run(pattern: &str, backend: &Backend) -> Outcome {
    match pattern {
        "rate limiter" => limiter(backend).await,
        "semaphore" => semaphore(backend).await,
        "cache" => cache(backend).await,
        "hosted filter" => filter(backend).await,
        "pub/sub" => bus(backend).await,
        "streams" => stream(backend).await,
        "jobs" => jobs(backend).await,
        "inbox" => inbox(backend).await,
        "saga" => saga(backend).await,
        "circuit breaker" => breaker(backend).await,
        "CQRS" => events(backend).await,
        "notifications" => notifications(backend).await,
        "leaderboards" => leaderboard(backend).await,
        "short URLs" => links(backend).await,
        "logins of a service" => logins(backend).await,
        _ => Err("this pattern has no example".into()),
    }
}

fn connection(backend: &Backend) -> Result<backends::Redis, Failed> {
    match backend.choose_volatile("examples", &["redis"])? {
        Storage::Redis(redis) => Ok(redis.clone()),
        _ => Err("the backend is not Redis".into()),
    }
}

async fn limiter(backend: &Backend) -> Outcome {
    use rate_limiter::{RateLimiter, RedisStore};

    let limiter = RateLimiter::open(backend, NAME, "1/h").await?;
    assert!(limiter.allow("user:42").await? && !limiter.allow("user:42").await?);
    limiter.reset("user:42").await?;
    limiter.health().await?;

    let limiter = RateLimiter::new(RedisStore::new(connection(backend)?), "1/h".parse()?);
    assert!(limiter.allow("user:42").await? && !limiter.allow("user:42").await?);
    Ok(())
}

async fn semaphore(backend: &Backend) -> Outcome {
    let calls = rate_limiter::Semaphore::open(backend, NAME, 3).await?;
    let permit = calls.acquire("tenant-7", LONG).await?;
    Ok(permit.release().await?)
}

async fn cache(backend: &Backend) -> Outcome {
    let builder = || {
        cache::SimpleCache::<u64, String>::builder()
            .time_to_live(LONG)
            .time_to_idle(LONG)
    };
    let users = builder().local_copies(LONG).open(backend, NAME).await?;

    let load = async { Ok::<_, std::io::Error>("ann@example.org".to_owned()) };
    users.try_get_with(&7, load).await?;

    // A cache serves its callers also if it cannot store anything, so a second one looks at the server.
    let other = builder().open(backend, NAME).await?;
    while other.get(&7).await.is_none() {
        yield_now().await;
    }

    users.invalidate(&7).await?;
    assert_eq!(other.get(&7).await, None);
    Ok(users.health().await?)
}

async fn filter(backend: &Backend) -> Outcome {
    use filters::{Answer, HostedBloom, Membership as _, Plan};

    let filter = HostedBloom::new(connection(backend)?, NAME)?;
    filter
        .rebuild(
            Plan::for_rate(1_000, 0.01)?,
            &mut filters::scan(async || Ok(vec![1_u64, 2])),
        )
        .await?;
    assert_eq!(filter.check(&[3]).await?, [Answer::Absent]);

    filter.announce(&[3]).await?.settle();
    assert_eq!(filter.check(&[3]).await?, [Answer::Maybe]);
    Ok(())
}

async fn bus(backend: &Backend) -> Outcome {
    use pubsub::{Bus as _, Event, Message, Options};

    let bus = pubsub::open(backend, NAME).await?;
    for filter in ["prices.*", "prices.tea"] {
        let mut prices = bus.subscribe(&filter.parse()?, Options::new()).await?;
        bus.publish(Message::new(&"prices.tea".parse()?, "250")).await?;
        assert_matches!(prices.next().await, Some(Event::Message(_)));
    }
    Ok(bus.health().await?)
}

async fn stream(backend: &Backend) -> Outcome {
    use streams::{Consumer, Options, Record, Stream as _};

    let orders = streams::open(backend, NAME).await?;
    orders.append_one(Record::new("paid").with_key("order-7")).await?;

    let billing = Consumer::join(&orders, "billing", Options::new()).await?;

    let billed = Notify::new();
    let bill = |_| {
        billed.notify_one();
        async { Ok(()) }
    };
    billing.process_until(billed.notified(), bill).await?;

    assert_eq!((billing.stats().acked, billing.stats().errors), (1, 0));
    Ok(orders.health().await?)
}

async fn jobs(backend: &Backend) -> Outcome {
    use streams::jobs::{Job, Jobs, Schedule, State};

    #[derive(serde::Serialize, serde::Deserialize)]
    struct Remind(u64);

    impl Job for Remind {
        const KIND: &str = "remind";
    }

    let moment = Duration::from_millis(100);
    let jobs = Jobs::open(backend, NAME).await?;
    jobs.push(&Remind(0)).ordered_by("ann").await?;
    jobs.push(&Remind(1)).fair_by("acme").after(moment).await?;
    let id = jobs.push(&Remind(3)).unique("trial").after(LONG).await?;
    assert!(jobs.cancel::<Remind>("trial").await?);
    assert_eq!(jobs.list::<Remind>(State::Cancelled, 10).await?.len(), 1);
    assert!(jobs.job::<Remind>(id).discard().await?);
    assert_eq!(jobs.job::<Remind>(id).status().await?, None);
    jobs.pause::<Remind>().await?;
    jobs.resume::<Remind>().await?;

    let (sender, mut seen) = tokio::sync::watch::channel([false; 3]);
    let worker = jobs.worker().on(move |Remind(number), _| {
        sender.send_modify(|seen| seen[number as usize] = true);
        async { Ok(()) }
    });
    let all_have_run = async { _ = seen.wait_for(|seen| *seen == [true; 3]).await };
    let worker = worker.repeat(Schedule::every(moment), Remind(2));
    worker.run_until(all_have_run).await?;

    assert_eq!(jobs.counts::<Remind>().await?.dead, 0);
    Ok(jobs.health().await?)
}

async fn inbox(backend: &Backend) -> Outcome {
    use streams::inbox::{Id, Inbox, SharedInboxStore};

    let inbox = Inbox::new(SharedInboxStore::open(backend, NAME, LONG).await?);
    let id = Id {
        publisher: 7,
        sequence: 1,
    };
    assert_eq!(inbox.once(id, async { Ok("paid") }).await?, Some("paid"));
    assert_eq!(inbox.once(id, async { Ok("paid") }).await?, None);
    Ok(inbox.health().await?)
}

async fn saga(backend: &Backend) -> Outcome {
    use saga::{Call, Engine, Saga, SagaOutcome, Step};

    async fn reserve(seats: &mut u32, _: &Call) -> HandlerResult {
        *seats -= 1;
        Ok(())
    }
    async fn release(seats: &mut u32, _: &Call) -> HandlerResult {
        *seats += 1;
        Ok(())
    }
    async fn charge(_: &mut u32, _: &Call) -> HandlerResult {
        Err(HandlerError::permanent("declined"))
    }

    let saga = Saga::new([
        Step::new("reserve", reserve).undo(release),
        Step::new("charge", charge),
    ]);
    let builder = Engine::builder(saga, (), saga::open(backend, NAME).await?);
    let orders = builder.retention(Duration::MAX).build()?;
    let outcome = orders.execute("order-7", 10).await?;
    assert_matches!(outcome, SagaOutcome::Undone { value: 10, .. });
    Ok(orders.health().await?)
}

async fn breaker(backend: &Backend) -> Outcome {
    use circuit_breaker::{CallError, CircuitBreaker, FleetMember, FleetRules};

    let store = circuit_breaker::open(backend, NAME).await?;
    let breakers = [(); 2].map(|()| CircuitBreaker::new(1, LONG));
    let _members = breakers
        .each_ref()
        .map(|breaker| FleetMember::join(breaker, store.clone(), "payments", FleetRules::new(1, LONG)));

    // A failure in one process opens the circuit of the other.
    breakers[0].call(|| Err::<(), _>("down")).unwrap_err();
    while !matches!(breakers[1].call(|| Ok::<_, ()>(())), Err(CallError::Open(_))) {
        yield_now().await;
    }
    Ok(())
}

#[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub(crate) enum AccountEvent {
    Deposited { cents: u64 },
}
cqrs::json_event!(AccountEvent { Deposited = "deposited" 1 });

#[derive(Clone, Default)]
pub(crate) struct Account;

impl cqrs::Aggregate for Account {
    const CATEGORY: &'static str = "account";
    type Command = u64;
    type Event = AccountEvent;
    type Error = &'static str;

    fn handle(&self, &cents: &u64) -> Result<Vec<AccountEvent>, &'static str> {
        Ok(vec![AccountEvent::Deposited { cents }])
    }

    fn apply(&mut self, _: &AccountEvent) {}
}

async fn events(backend: &Backend) -> Outcome {
    use cqrs::{Aggregates, EventError, Projection, Recorded, View};

    struct Turnover(u64);

    impl Projection for Turnover {
        fn apply(&mut self, event: &Recorded<'_>) -> Result<(), EventError> {
            let AccountEvent::Deposited { cents } = event.decode()?;
            self.0 += cents;
            Ok(())
        }
    }

    let store = cqrs::open(backend, NAME).await?;
    let accounts = Aggregates::<Account, _>::new(&store);
    let turnover = View::follow(&store, Turnover(0));

    accounts.execute("alice", 500).await?;
    let done = accounts.execute("alice", 200).await?;
    assert_eq!(
        turnover
            .read_after(done.position, LONG, |turnover| turnover.0)
            .await?,
        700
    );
    Ok(())
}

async fn notifications(backend: &Backend) -> Outcome {
    use notification::{Category, Center, Channel, Content, Notification, Recipients, Recording};

    let (queue, store) = notification::open(backend, NAME).await?;
    let recipients = Arc::new(Recipients::open_by_name([Category::mandatory("security")], &[], store).await?);
    let ada = recipients.find_or_add("ada").await?;
    let security = recipients.category("security")?;

    let mail = Arc::new(Recording::new().keep_last(10));
    let center = Center::builder(recipients).queue(queue);
    let center = center.provider(Channel::Email, mail.clone(), vec![]).start()?;

    let content = Content::message("A new login", "Was it you?");
    center
        .send(Notification::new(ada).category(security).content(content))
        .await?;
    while mail.messages().is_empty() {
        yield_now().await;
    }

    center.close(LONG).await;
    Ok(())
}

async fn leaderboard(backend: &Backend) -> Outcome {
    use leaderboard::{Batch, Entry, Settings};

    let boards = leaderboard::open(backend, NAME).await?;
    boards
        .save_with_options(
            "sprint",
            &Settings::default(),
            &leaderboard::Options::default(),
            WallClock.now(),
        )
        .await?;

    let mut points = Batch::default();
    points.push(Entry {
        id: "ann",
        points: 300,
        name: Some("Ann"),
    })?;
    let _ = boards
        .report("sprint", &points, Some("heat-1"), WallClock.now())
        .await?;

    assert_eq!(&*boards.rows("sprint", 1, 0, 10).await?[0].id, "ann");
    Ok(())
}

async fn links(backend: &Backend) -> Outcome {
    use url_shortener::{CreateRequest, Shortener};

    let shortener = Shortener::builder(url_shortener::open(backend, NAME).await?).build();
    let request = CreateRequest {
        owner: "ann",
        url: "https://example.com/long",
        ..CreateRequest::default()
    };
    let code = shortener.create(request).await?.code().unwrap();
    assert!(shortener.find(&code).await?.is_some());

    shortener.clicked(&code, Some("https://news.example/today"));
    shortener.flush().await?;
    assert_eq!(
        shortener.clicks(&code, 24).await?[0].referrer.label(),
        "news.example"
    );
    Ok(())
}

async fn logins(backend: &Backend) -> Outcome {
    use service::{Access, PublicUrl, Tokens};

    // The first start writes with the same script as a logout.
    let access = Access::new(PublicUrl::parse("https://example.com")?, "token");
    let access = access.tokens(Tokens::parse("ann 0123456789abcdef")?);
    Ok(access.store_logins(backend, NAME).await?)
}
