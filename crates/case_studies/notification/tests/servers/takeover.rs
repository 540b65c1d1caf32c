//! Another process takes over when the owner of the queue freezes or is cut off.

use std::{
    fmt,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
    time::Duration,
};

use backends::ErrorKind;
use notification::{
    BoxFuture, Category, Center,
    Channel::Email,
    Notification, Outcome, OutgoingMessage, Provider, Recipients, Recording, Route, ServerQueue,
    ServerQueueOptions, Verdict, WorkerConfig,
    backend::{ProviderKind, Settled},
};
use testkit::Trials;

use super::{
    locations::{Location, on_each_location},
    world::{ADA, LONG, settle, take, until},
};

pub(crate) fn trials() -> Trials {
    let suite = on_each_location![false;
        a_process_that_was_frozen_sends_nothing_more_and_changes_nothing,
        a_process_that_drops_its_center_can_open_the_queue_anew,
    ];

    let mut trials = Trials::from(suite);
    #[cfg(feature = "postgres")]
    trials.add("own_postgres", own_postgres::trials());
    #[cfg(feature = "redis")]
    trials.add("own_redis", own_redis::trials());
    #[cfg(feature = "kafka")]
    trials.add("own_kafka", own_kafka::trials());
    trials
}

/// Short, since tests wait for its end. The owner keeps the queue as long as no other process wants it.
const LEASE: Duration = Duration::from_millis(500);

fn mails(count: usize) -> Vec<Notification> {
    vec![Notification::new(ADA).route(Route::all(Email.into())); count]
}

fn categories() -> [Category; 1] {
    [Category::new("news")]
}

/// Blocks its whole process with the first message, until it is told to go on.
struct Freezing {
    sent: AtomicUsize,
    is_frozen: SyncSender<()>,
    thaw: Mutex<Receiver<()>>,
}

impl fmt::Debug for Freezing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Freezing")
    }
}

impl Provider for Freezing {
    fn name(&self) -> &str {
        "freezing"
    }

    fn workers(&self) -> WorkerConfig {
        WorkerConfig {
            general: 1,
            reserved: 0,
            batch_size: 5,
        }
    }

    fn try_send(&self, _: &OutgoingMessage) -> Option<Outcome> {
        if self.sent.fetch_add(1, Ordering::SeqCst) == 0 {
            self.is_frozen.send(()).unwrap();
            self.thaw.lock().unwrap().recv().unwrap();
        }
        Some(Outcome::Sent)
    }

    fn send<'a>(&'a self, _: &'a OutgoingMessage) -> BoxFuture<'a, Outcome> {
        unreachable!("all is sent at once")
    }
}

async fn a_process_that_was_frozen_sends_nothing_more_and_changes_nothing(location: &Location) {
    let (is_frozen, frozen) = sync_channel(1);
    let (thaw, thawed) = sync_channel(1);

    let provider = Arc::new(Freezing {
        sent: AtomicUsize::new(0),
        is_frozen,
        thaw: Mutex::new(thawed),
    });

    let freezing = Arc::clone(&provider);
    let same_location = Location::Server(location.server().clone());

    let process = async move {
        // Its connections have to run on its own runtime, and freeze with it.
        let owner = same_location.options().await.lease(LEASE).open().await.unwrap();
        let recipients = Arc::new(
            Recipients::open(categories(), Arc::new(owner.clone()))
                .await
                .unwrap(),
        );
        let ada = recipients.find_or_add("ada").await.unwrap();
        let center = Center::builder(Arc::clone(&recipients)).queue(owner.queue().clone());
        let center = center.provider(Email, freezing, vec![]).start().unwrap();
        center.send_all(&mails(5)).await.unwrap();
        tokio::time::timeout(LONG, owner.lost()).await.unwrap();

        let kinds = [
            recipients.opt_in(ada, 0, Email.into()).await.unwrap_err().kind(),
            center.send_all(&mails(1)).await.unwrap_err().kind(),
            owner.queue().counts().await.unwrap_err().kind(),
            owner
                .queue()
                .take(Email, false, 1, None)
                .await
                .unwrap_err()
                .kind(),
        ];
        assert_eq!(kinds, [ErrorKind::Closed; 4]);
    };

    // The thread stands for a whole process.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let process = thread::spawn(move || runtime.block_on(process));

    frozen.recv_timeout(LONG).unwrap();

    let second = location.options().await.lease(LEASE).stand_by().await.unwrap();
    let recipients = Recipients::open(categories(), Arc::new(second.clone()))
        .await
        .unwrap();
    let ada = recipients.find("ada").unwrap();
    recipients.opt_out(ada, 0, Email.into()).await.unwrap();

    let messages = take(second.queue(), Email).await;
    assert!(
        messages.len() == 5 && messages.iter().all(|message| message.repeat),
        "{messages:?}"
    );

    for message in &messages {
        settle(second.queue(), message, Verdict::Sent).await;
    }

    thaw.send(()).unwrap();
    process.join().unwrap();

    assert_eq!(
        provider.sent.load(Ordering::SeqCst),
        1,
        "only what was just being handed over"
    );

    drop((recipients, second));

    let third = location.options().await.stand_by().await.unwrap();
    assert_eq!(third.queue().counts().await.unwrap().open, 0);

    let recipients = Recipients::open(categories(), Arc::new(third)).await.unwrap();
    assert!(recipients.preferences().has_opted_out(ada, 0, Email));
}

/// Simulates a service that starts anew after an error.
async fn a_process_that_drops_its_center_can_open_the_queue_anew(location: &Location) {
    for round in 0..2 {
        // Nothing here waits for the end of this lease.
        let options = location.options().await.lease(10 * LONG);
        let owner = tokio::time::timeout(LONG, options.stand_by())
            .await
            .unwrap()
            .unwrap();

        assert_eq!(owner.queue().counts().await.unwrap().open, 0, "round {round}");
        let recipients = Arc::new(
            Recipients::open(categories(), Arc::new(owner.clone()))
                .await
                .unwrap(),
        );
        let recording = Arc::new(Recording::new().keep_last(1));
        let center = Center::builder(recipients).queue(owner.queue().clone());
        let center = center
            .provider(Email, Arc::clone(&recording) as Arc<dyn Provider>, vec![])
            .start()
            .unwrap();

        center.send_all(&mails(1)).await.unwrap();
        until("it is sent", || recording.messages().len() == 1).await;

        // A process that waits is told which one owns the queue.
        let here = format!("process {}", std::process::id());
        assert!(
            location
                .options()
                .await
                .holder()
                .await
                .unwrap()
                .unwrap()
                .starts_with(&here)
        );
    }
}

/// Restarts the server of `owner` while a message is with a worker. `stop` kills the server, and returns what
/// starts it again.
async fn goes_on_after_a_restart<S, R>(owner: ServerQueue, stop: impl FnOnce() -> R) -> S
where
    S: Send + 'static,
    R: FnOnce() -> S + Send + 'static,
{
    owner.queue().put(&mails(3), &[]).await.unwrap();
    let message = owner.queue().take(Email, false, 1, None).await.unwrap().remove(0);
    let restart = stop();
    until("the owner of the queue is unknown", || !owner.queue().may_send()).await;

    let restarting = tokio::task::spawn_blocking(restart);
    let (server, ()) = tokio::join!(restarting, settle(owner.queue(), &message, Verdict::Sent));
    until("the lease is renewed", || owner.queue().may_send()).await;
    owner.queue().put(&mails(1), &[]).await.unwrap();
    server.unwrap()
}

async fn only_the_last_three_are_left(options: ServerQueueOptions) {
    let owner = options.stand_by().await.unwrap();
    let messages = take(owner.queue(), Email).await;
    assert!(
        messages.len() == 3 && messages.iter().all(|message| !message.repeat),
        "{messages:?}"
    );
}

#[cfg(feature = "postgres")]
mod own_postgres {
    use backends::{Config, Postgres};
    use testkit::{Backend, PostgresServer, Test, block_on, tests};

    use super::*;

    pub(super) fn trials() -> Trials {
        let suite = tests![|test, program| block_on(test(program));
            while_the_server_is_down_nothing_leaves_and_then_all_goes_on,
        ];
        suite
            .on(Backend::Postgres, Test::setup().at(PostgresServer::find()))
            .into()
    }

    async fn open(address: impl fmt::Display) -> ServerQueueOptions {
        let config = Config::parse(&format!("postgres://{address}?timeout=3s")).unwrap();
        ServerQueue::postgres(Postgres::connect(&config).await.unwrap(), "main")
            .unwrap()
            .lease(LEASE)
    }

    async fn while_the_server_is_down_nothing_leaves_and_then_all_goes_on(program: &str) {
        let mut server = PostgresServer::start(program, &[], "host all all 127.0.0.1/32 trust").unwrap();
        let address = server.addr();
        let owner = open(address).await.open().await.unwrap();

        let stop = || {
            server.kill().unwrap();
            || {
                server.restart().unwrap();
                server
            }
        };

        let _server = goes_on_after_a_restart(owner, stop).await;
        only_the_last_three_are_left(open(address).await).await;
    }
}

#[cfg(feature = "redis")]
mod own_redis {
    use backends::{Config, Redis, Retry};
    use testkit::{Backend, Direction, FaultProxy, RedisBuilder, RedisServer, Test, block_on, tests};

    use super::*;

    pub(super) fn trials() -> Trials {
        let suite = tests![|test, program| block_on(test(program));
            a_process_that_is_cut_off_loses_only_the_queue,
            a_lease_ends_in_time_though_the_clock_of_the_server_was_set_back,
            a_notice_whose_answer_was_lost_comes_once_and_without_a_restart,
            a_repeated_cancel_waits_until_the_server_has_the_first,
            while_the_server_is_down_nothing_leaves_and_then_all_goes_on,
            a_user_with_the_rights_of_a_queue_needs_no_others,
        ];

        suite
            .on(
                Backend::Redis,
                Test::setup().at(RedisServer::find(Backend::Redis)),
            )
            .into()
    }

    /// A server for this test alone.
    fn start(program: &str) -> RedisServer {
        RedisServer::builder(program).start().unwrap()
    }

    async fn open(address: impl fmt::Display) -> ServerQueueOptions {
        let config = Config::parse(&format!("redis://{address}?timeout=3s")).unwrap();
        ServerQueue::redis(Redis::connect(&config).await.unwrap(), "main")
            .unwrap()
            .lease(LEASE)
    }

    async fn a_process_that_is_cut_off_loses_only_the_queue(program: &str) {
        let server = start(program);
        let proxy = FaultProxy::start(server.addr()).unwrap();
        let first = open(proxy.addr()).await.open().await.unwrap();
        let ids = first.queue().put(&mails(3), &[]).await.unwrap();
        let message = first.queue().take(Email, false, 1, None).await.unwrap().remove(0);

        proxy.accept_only();
        let error = first.queue().put(&mails(1), &[]).await.unwrap_err();

        assert_eq!(
            (error.kind(), error.retry()),
            (ErrorKind::Unavailable, Retry::Ambiguous),
            "{error}"
        );

        let error = first.queue().put(&mails(1), &[]).await.unwrap_err();
        assert_eq!(
            (error.kind(), error.retry()),
            (ErrorKind::Unavailable, Retry::Safe),
            "{error}"
        );

        let second = open(server.addr()).await.stand_by().await.unwrap();
        assert!(!first.queue().may_send());
        until("the second process may send", || second.queue().may_send()).await;
        proxy.heal();
        tokio::time::timeout(LONG, first.lost()).await.unwrap();

        let settled = Settled {
            handle: message.handle,
            channel: Email,
            verdict: Verdict::Sent,
        };

        assert_eq!(
            first
                .queue()
                .settle(vec![settled], ProviderKind::Sending)
                .await
                .unwrap_err()
                .kind(),
            ErrorKind::Closed
        );

        let messages = take(second.queue(), Email).await;
        let mut seen: Vec<_> = messages
            .iter()
            .map(|message| (message.id, message.repeat))
            .collect();
        seen.sort_unstable();
        assert_eq!(seen, [(ids[0].id, true), (ids[1].id, false), (ids[2].id, false)]);
    }

    async fn a_lease_ends_in_time_though_the_clock_of_the_server_was_set_back(program: &str) {
        let server = start(program);
        let proxy = FaultProxy::start(server.addr()).unwrap();
        let first = open(proxy.addr()).await.open().await.unwrap();
        proxy.accept_only();

        // As if the lease had been written an hour later than it is now. A renewal may still be on its way, so
        // both fields change in one step.
        let key = "{main}:notification1:lease";
        let script = "for _, field in ipairs({'at', 'until'}) do redis.call('HINCRBY', KEYS[1], field, 3600000) end return 1";
        server.command(&["EVAL", script, "1", key]).unwrap();

        let second = open(server.addr()).await.stand_by();
        let second = tokio::time::timeout(LONG, second).await.unwrap().unwrap();
        until("the second process may send", || second.queue().may_send()).await;
        assert!(!first.queue().may_send());
    }

    async fn a_repeated_cancel_waits_until_the_server_has_the_first(program: &str) {
        let server = start(program);
        let proxy = FaultProxy::start(server.addr()).unwrap();
        let owner = open(proxy.addr()).await.open().await.unwrap();
        let id = owner.queue().put(&mails(1), &[]).await.unwrap()[0].id;

        proxy.delay(Direction::ToServer, LONG);
        for _ in 0..2 {
            let cancel = tokio::time::timeout(Duration::from_millis(100), owner.queue().cancel(id)).await;
            assert!(!matches!(cancel, Ok(Ok(_))), "{cancel:?}");
        }
    }

    async fn a_notice_whose_answer_was_lost_comes_once_and_without_a_restart(program: &str) {
        let server = start(program);
        let proxy = FaultProxy::start(server.addr()).unwrap();
        let owner = open(proxy.addr()).await.open().await.unwrap();
        proxy.drop_bytes(Direction::ToClient);

        let error = owner.queue().put(&mails(1), &[]).await.unwrap_err();
        assert_eq!(error.retry(), Retry::Ambiguous, "{error}");
        proxy.heal();

        let messages = tokio::time::timeout(LONG, owner.queue().take(Email, false, 9, None))
            .await
            .unwrap()
            .unwrap();
        assert_eq!((messages.len(), messages[0].repeat), (1, false));
        assert_eq!(owner.queue().counts().await.unwrap().accepted, 1);
    }

    async fn while_the_server_is_down_nothing_leaves_and_then_all_goes_on(program: &str) {
        let durable = ["--appendonly", "yes", "--appendfsync", "always"];
        let server = durable
            .into_iter()
            .fold(RedisServer::builder(program), RedisBuilder::arg);
        let mut server = server.start().unwrap();
        let address = server.addr();
        let owner = open(address).await.open().await.unwrap();

        let stop = || {
            server.kill().unwrap();
            || {
                server.restart().unwrap();
                server
            }
        };

        let _server = goes_on_after_a_restart(owner, stop).await;
        only_the_last_three_are_left(open(address).await).await;
    }

    /// The rights that the manual names.
    const RIGHTS: &str = "on >secret resetchannels ~{main}:notification1:* +ping +eval +evalsha +time +hget +hmget +hset +hdel +hscan";

    async fn a_user_with_the_rights_of_a_queue_needs_no_others(program: &str) {
        let server = start(program);
        let words: Vec<_> = ["ACL", "SETUSER", "app"]
            .into_iter()
            .chain(RIGHTS.split_whitespace())
            .collect();

        server.command(&words).unwrap();
        let address = format!("app:secret@{}", server.addr());

        // A lease without an end is released all the same.
        let owner = open(&address).await.lease(Duration::MAX).open().await.unwrap();
        let recipients = Recipients::open(categories(), Arc::new(owner.clone()))
            .await
            .unwrap();
        recipients.find_or_add("ada").await.unwrap();
        owner.queue().put(&mails(2), &[]).await.unwrap();

        for (message, verdict) in take(owner.queue(), Email)
            .await
            .iter()
            .zip([Verdict::Sent, Verdict::Dead("no".into())])
        {
            settle(owner.queue(), message, verdict).await;
        }

        owner.queue().secret([1; 32]).await.unwrap();
        owner.hand_over().await;
        let owner = open(&address).await.open().await.unwrap();
        assert_eq!(owner.queue().dead_letters(None, 9).await.unwrap().len(), 1);
        server.command(&["ACL", "SETUSER", "app", "+unlink"]).unwrap();
        owner.remove().await.unwrap();

        assert_eq!(
            server.command(&["DBSIZE"]).unwrap().integer(),
            Some(0),
            "nothing is left"
        );
    }
}

#[cfg(feature = "kafka")]
mod own_kafka {
    use backends::{Config, Kafka, Retry};
    use testkit::{Backend, KafkaServer, Test, block_on, tests};

    use super::*;

    pub(super) fn trials() -> Trials {
        let suite = tests![|test, program| block_on(test(program));
            while_the_broker_is_frozen_nothing_leaves_and_then_all_goes_on,
        ];
        suite
            .on(Backend::Kafka, Test::setup().at(KafkaServer::find()))
            .into()
    }

    /// One replica of everything.
    const ALONE: &str = "transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n";

    /// The broker is frozen for longer than the driver waits. The driver gives up its transaction, of which
    /// the broker may know nothing.
    async fn while_the_broker_is_frozen_nothing_leaves_and_then_all_goes_on(program: &str) {
        let mut broker = KafkaServer::start(program, ALONE, &[]).unwrap();
        let config = Config::parse(&format!("kafka://{}?timeout=3s", broker.addr())).unwrap();
        let options = ServerQueue::kafka(Kafka::connect_later(&config).unwrap(), "main").unwrap();
        let owner = options.lease(Duration::from_secs(3)).stand_by().await.unwrap();
        owner.queue().put(&mails(3), &[]).await.unwrap();
        broker.server().freeze().unwrap();

        let error = owner.queue().put(&mails(1), &[]).await.unwrap_err();
        assert_eq!(
            (error.kind(), error.retry()),
            (ErrorKind::Unavailable, Retry::Ambiguous),
            "{error}"
        );

        until("the owner of the queue is unknown", || !owner.queue().may_send()).await;
        broker.server().thaw().unwrap();

        // The first write that succeeds contains everything that was waiting.
        let first = tokio::time::timeout(LONG, owner.queue().take(Email, false, 1, None))
            .await
            .unwrap()
            .unwrap();
        settle(owner.queue(), &first[0], Verdict::Sent).await;

        let messages = take(owner.queue(), Email).await;
        assert!(
            messages.len() == 3 && messages.iter().all(|message| !message.repeat),
            "{messages:?}"
        );
        until("the lease is renewed", || owner.queue().may_send()).await;
    }
}
