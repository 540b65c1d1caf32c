//! The places where a queue outlives its process. Each case runs on all of them.

use std::sync::Arc;

use clock::ManualClock;
use notification::{Queue, Settings, backend::RecipientStore};
use testkit::{Backend, Suite, Test};

/// The place of one queue.
pub(crate) enum Location {
    #[cfg(feature = "disk")]
    Folder(testkit::Scratch),
    #[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
    Server(Server),
}

/// A server that other tests use, too.
#[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) url: String,
    pub(crate) name: String,
}

/// The queue as a process has it open.
#[derive(Clone)]
pub(crate) enum Opened {
    #[cfg(feature = "disk")]
    Disk(notification::Disk),
    #[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
    Server(notification::ServerQueue),
}

impl Location {
    /// A new place on the backend with this URL.
    pub(crate) fn new(url: &str) -> Self {
        match url {
            #[cfg(feature = "disk")]
            "disk:" => Self::Folder(testkit::Scratch::new().unwrap()),
            #[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
            _ => Self::Server(Server {
                url: url.to_owned(),
                name: testkit::unique("notification"),
            }),
            #[cfg(not(any(feature = "redis", feature = "kafka", feature = "postgres")))]
            _ => unreachable!("no server is built in"),
        }
    }

    /// Opens the queue like a new process, once the previous one is gone.
    pub(crate) async fn open(&self, settings: Settings, clock: &ManualClock) -> Opened {
        match self {
            #[cfg(feature = "disk")]
            Self::Folder(scratch) => {
                let folder = backends::Disk::open(scratch.path()).await.unwrap();
                let disk = notification::Disk::open(folder, settings, Arc::new(clock.clone()));
                Opened::Disk(disk.await.unwrap())
            }
            #[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
            Self::Server(_) => {
                let options = self
                    .options()
                    .await
                    .settings(settings)
                    .clock(Arc::new(clock.clone()));
                Opened::Server(options.stand_by().await.unwrap())
            }
        }
    }

    /// Why the queue cannot be opened a second time.
    pub(crate) async fn refusal(&self) -> String {
        match self {
            #[cfg(feature = "disk")]
            Self::Folder(scratch) => {
                let folder = backends::Disk::open(scratch.path()).await.unwrap();
                let clock = Arc::new(super::world::noon());
                let disk = notification::Disk::open(folder, Settings::default(), clock).await;
                disk.unwrap_err().to_string()
            }
            #[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
            Self::Server(_) => self.options().await.open().await.unwrap_err().to_string(),
        }
    }

    /// Reads a named value like a process that does not own the queue.
    pub(crate) async fn peek(&self, name: &str) -> Option<Box<[u8]>> {
        match self {
            #[cfg(feature = "disk")]
            Self::Folder(scratch) => {
                let folder = backends::Disk::open(scratch.path()).await.unwrap();
                notification::Disk::peek(&folder, name).await.unwrap()
            }
            #[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
            Self::Server(_) => self.options().await.peek(name).await.unwrap(),
        }
    }

    /// Removes everything from the server.
    pub(crate) async fn remove(&self) {
        #[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
        if let Self::Server(_) = self {
            self.options()
                .await
                .stand_by()
                .await
                .unwrap()
                .remove()
                .await
                .unwrap();
        }
    }

    #[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
    pub(crate) fn server(&self) -> &Server {
        match self {
            #[cfg(feature = "disk")]
            Self::Folder(_) => panic!("a directory has no lease"),
            Self::Server(server) => server,
        }
    }

    #[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
    pub(crate) async fn options(&self) -> notification::ServerQueueOptions {
        use notification::ServerQueue;

        let Server { url, name } = self.server();
        let config = backends::Config::parse(url).unwrap();
        let options = match config.scheme() {
            #[cfg(feature = "kafka")]
            backends::Scheme::Kafka => {
                ServerQueue::kafka(backends::Kafka::connect(&config).await.unwrap(), name)
            }
            #[cfg(feature = "postgres")]
            backends::Scheme::Postgres => {
                ServerQueue::postgres(backends::Postgres::connect(&config).await.unwrap(), name)
            }
            #[cfg(feature = "redis")]
            _ => ServerQueue::redis(backends::Redis::connect(&config).await.unwrap(), name),
            #[cfg(not(feature = "redis"))]
            _ => unreachable!("no such backend is built in"),
        };

        options.unwrap()
    }
}

impl std::ops::Deref for Opened {
    type Target = Queue;

    fn deref(&self) -> &Queue {
        match self {
            #[cfg(feature = "disk")]
            Self::Disk(disk) => disk.queue(),
            #[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
            Self::Server(server) => server.queue(),
        }
    }
}

impl Opened {
    pub(crate) fn into_queue(self) -> Queue {
        Queue::clone(&self)
    }

    pub(crate) fn store(&self) -> Arc<dyn RecipientStore> {
        match self {
            #[cfg(feature = "disk")]
            Self::Disk(disk) => Arc::new(disk.clone()),
            #[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
            Self::Server(queue) => Arc::new(queue.clone()),
        }
    }
}

/// Runs `case` in a new place.
pub(crate) async fn in_place(url: &str, case: impl AsyncFnOnce(&Location)) {
    let location = Location::new(url);
    Box::pin(case(&location)).await;
    location.remove().await;
}

/// Makes a suite in which each of these functions gets a new place on every server, and in a directory if
/// `$has_folder`.
macro_rules! on_each_location {
    ($has_folder:expr; $($name:ident),+ $(,)?) => {{
        use $crate::locations::{in_place, on_locations};

        async fn every_case(url: &str) {
            tokio::join!($(in_place(url, $name)),+);
        }

        on_locations(
            testkit::tests![|test, url| testkit::block_on(in_place(url, test)); $($name),+],
            testkit::tests![|test, url| testkit::block_on(test(url)); every_case],
            $has_folder,
        )
    }};
}
pub(crate) use on_each_location;

/// Opening a place on Kafka takes seconds, so all cases run at once there, as `together`.
pub(crate) fn on_locations(each: Suite<Test>, together: Suite<Test>, has_folder: bool) -> Suite<Test> {
    let mut suite = each.on_postgres("", || Test::setup_if(cfg!(feature = "postgres"), "postgres"));
    for backend in [Backend::Redis, Backend::Valkey, Backend::RedisCluster] {
        suite = suite.on(backend, Test::setup_if(cfg!(feature = "redis"), "redis"));
    }

    if has_folder {
        suite = suite.on(Backend::Disk, Test::setup_if(cfg!(feature = "disk"), "disk"));
    }

    let kafka = || Test::setup_if(cfg!(feature = "kafka"), "kafka");
    suite.and(
        together
            .on(Backend::Kafka, kafka())
            .on(Backend::KafkaCluster, kafka()),
    )
}
