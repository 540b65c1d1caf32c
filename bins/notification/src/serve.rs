//! The command `serve`: opens the queue of notifications, starts a `Center` (the workers that send them) on
//! it, and serves the HTTP interface.
//!
//! One process at a time *owns* the queue, by the lock of a directory or by a lease on a server. Any other
//! *stands by*: it responds with 503 until it can take over.

use std::{fs, future::pending, path::PathBuf, sync::Arc, time::Duration};

use anyhow::Context;
use backends::{Backend, Config, Error, ErrorKind, Scheme, text::parse_duration};
use bench::{ExitStatus, Usage};
use binkit::Runtime;
use clap::Args;
use clock::{Clock, WallClock};
use notification::{
    Category, Center, Channel, Disk, Links, Memory, Queue, Recipients, ServerQueue, Settings, Templates,
    VapidKey, backend::RecipientStore, web::Site,
};
use service::PublicUrl;
use servicekit::{Server, Service, ServiceArgs};

use crate::{
    channels::{ChannelArgs, read_secret, vapid},
    demo, remote_queue,
};

const SERVICE: Service = Service {
    title: "Notifications",
    name: "main",
    folder: "notification.data",
    cookie: "notifications-token",
    open: "send notifications, and see and change all recipients",
    servers: &["redis", "postgres", "kafka"],
};

/// The time for messages that are being sent when the service ends.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

#[expect(clippy::doc_markdown, reason = "shown as help, where brackets would be noise")]
#[derive(Debug, Args)]
#[command(mut_args(|arg| SERVICE.explain(arg)))]
pub(crate) struct ServeArgs {
    #[command(flatten)]
    service: ServiceArgs,
    /// Of several services with the same --backend and --name, one is active. Time without a sign of it after
    /// which another takes over
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration, requires = "backend")]
    lease: Duration,
    /// Store recipients in this database, like scylla://127.0.0.1/shop, under the same name; @FILE reads the
    /// URL from a file
    #[arg(long, value_name = "URL", conflicts_with = "memory")]
    people_url: Option<String>,
    /// Categories of notifications; those with an exclamation mark have no opt-out
    #[arg(
        long,
        value_name = "NAMES",
        value_delimiter = ',',
        default_value = "news,orders,security!"
    )]
    categories: Vec<String>,
    /// File with templates as JSON: [{"name": "shipped", "subject": "{{name}}, it is on its way", "text":
    /// ".."}]
    #[arg(long, value_name = "FILE")]
    templates: Option<PathBuf>,
    /// Generate recipients and notifications, and let channels fail now and then
    #[arg(long)]
    demo: bool,
    #[command(flatten)]
    channels: ChannelArgs,
}

pub(crate) fn serve(args: &ServeArgs) -> anyhow::Result<ExitStatus> {
    Runtime::new()?.block_on(run(args))?;
    Ok(ExitStatus::Ok)
}

async fn run(args: &ServeArgs) -> anyhow::Result<()> {
    if args.demo {
        // The page shows the generated failures.
        args.service.log.start_without("patterns.notification");
    }

    let backend = args.service.backend.as_deref().map(Config::parse);
    if backend.is_some_and(|config| config.is_ok_and(|config| config.scheme() == Scheme::Scylla)) {
        let text = "--backend takes redis://.., kafka://.. or postgres://..; --people-url takes scylla://..";
        return Err(Usage(text.to_owned()).into());
    }

    let templates = Arc::new(args.templates()?);
    let server = Server::start(&args.service, &SERVICE).await?;
    let Some(backend) = server
        .unless_asked(args.service.open(&SERVICE))
        .await
        .transpose()?
    else {
        return server.close().await;
    };

    // Each pass stands by until this process owns the queue, and serves until it loses the queue or is asked
    // to end. `unless_asked` returns `None` once a signal has asked for that.
    loop {
        let Some(queue) = server
            .unless_asked(args.queue(&backend, &server))
            .await
            .transpose()?
        else {
            return server.close().await;
        };

        let started = args.start(&server, &templates, &queue, &backend).await;
        // Serves until the queue is lost or a signal comes. `Closed` means that it was lost during the start.
        let is_lost = match &started {
            Ok(_) => server.unless_asked(queue.lost()).await.is_some(),
            Err(error) => error
                .downcast_ref::<Error>()
                .is_some_and(|error| error.kind() == ErrorKind::Closed),
        };

        if is_lost {
            server.wait_for(
                "standing by: the lease of this process expired, and another process has the notifications",
            );

            if let Ok(center) = started {
                center.close(DRAIN_TIMEOUT).await;
            }
            continue;
        }

        let closed = match started {
            Ok(center) => {
                let closed = server.close().await;
                center.close(DRAIN_TIMEOUT).await;
                closed
            }
            Err(error) => Err(error),
        };

        // Also after a failure, so that other processes need not wait for the end of the lease.
        queue.release().await;
        return closed;
    }
}

/// The queue that this process owns.
enum OpenQueue {
    Memory,
    Disk(Disk, backends::Disk),
    Server(ServerQueue),
}

impl OpenQueue {
    /// Waits until another process has taken over.
    async fn lost(&self) {
        match self {
            Self::Server(queue) => queue.lost().await,
            _ => pending().await,
        }
    }

    /// The key to which browsers subscribe.
    async fn push_key(&self) -> anyhow::Result<VapidKey> {
        let key = match self {
            Self::Memory => vapid(None)?,
            Self::Disk(_, folder) => vapid(Some(folder.directory()))?,
            Self::Server(queue) => {
                VapidKey::from_pkcs8(&queue.get_or_insert("vapid", &VapidKey::generate()?).await?)?
            }
        };

        let public = key.public();
        tracing::info!(target: servicekit::LOG, "browsers subscribe with the applicationServerKey {public}");
        Ok(key)
    }

    /// Lets another process take over at once.
    async fn release(self) {
        match self {
            Self::Memory => {}
            Self::Disk(queue, folder) => {
                drop(queue);
                folder.close().await;
            }
            Self::Server(queue) => queue.hand_over().await,
        }
    }
}

impl ServeArgs {
    /// Opens the queue. Waits while another process owns it.
    async fn queue(&self, backend: &Backend, server: &Server) -> anyhow::Result<OpenQueue> {
        let storage = backend.choose("notifications", &["memory", "disk", "redis", "kafka", "postgres"]);
        let storage = storage.map_err(|error| Usage(format!("--backend: {error}")))?;
        Ok(match storage {
            backends::Storage::Memory => OpenQueue::Memory,
            backends::Storage::Disk(folder) => {
                let open =
                    async || Ok(Disk::open(folder.clone(), Settings::default(), Arc::new(WallClock)).await?);
                OpenQueue::Disk(server.stand_by(open).await?, folder.clone())
            }
            storage => {
                let options = || remote_queue::options(storage, self.service.name(&SERVICE), self.lease);
                OpenQueue::Server(match options()?.open().await {
                    Err(error) if error.retry() != backends::Retry::Never => {
                        server.wait_for(format!("standing by: {error}"));
                        options()?.stand_by().await?
                    }
                    opened => opened?,
                })
            }
        })
    }

    /// Returns the queue for the center, the recipients, and the secret with which links are signed.
    async fn recipients(
        &self,
        queue: &OpenQueue,
        clock: &Arc<dyn Clock>,
    ) -> anyhow::Result<(Arc<dyn Queue>, Arc<Recipients>, [u8; 32])> {
        let categories = self.categories.iter().map(|name| match name.strip_suffix('!') {
            Some(name) => Category::mandatory(name),
            None => Category::new(name),
        });
        // A durable queue stores this secret only if it has none yet.
        let new = Links::new_secret()?;

        let (queue, store, secret): (Arc<dyn Queue>, Arc<dyn RecipientStore>, _) = match queue {
            OpenQueue::Memory => {
                let memory = Memory::with(Settings::default(), Arc::clone(clock));
                return Ok((Arc::new(memory), Arc::new(Recipients::new(categories)?), new));
            }
            OpenQueue::Disk(disk, _) => (
                Arc::new(disk.clone()),
                Arc::new(disk.clone()),
                disk.secret(new).await?,
            ),
            OpenQueue::Server(queue) => (
                Arc::new(queue.clone()),
                Arc::new(queue.clone()),
                queue.secret(new).await?,
            ),
        };

        // This comes last, since it prevents the process that opened the store before from writing to it.
        let store = match &self.people_url {
            Some(url) => remote_queue::recipients(&read_secret(url)?, self.service.name(&SERVICE)).await?,
            None => store,
        };
        Ok((
            queue,
            Arc::new(Recipients::open(categories, store).await?),
            secret,
        ))
    }

    /// Starts to send, and to serve requests.
    async fn start(
        &self,
        server: &Server,
        templates: &Arc<Templates>,
        open_queue: &OpenQueue,
        backend: &Backend,
    ) -> anyhow::Result<Center> {
        let clock: Arc<dyn Clock> = Arc::new(WallClock);
        let (queue, recipients, secret) = self.recipients(open_queue, &clock).await?;
        let public = server.access().public_url();
        let links = Links::new(public.as_str(), secret);
        let builder = Center::builder(Arc::clone(&recipients)).queue(queue).clock(clock);

        let channels = if self.demo {
            self.channels.for_demo()
        } else {
            self.channels.clone()
        };

        let key = if channels.has_push() {
            Some(open_queue.push_key().await?)
        } else {
            None
        };

        let center = channels
            .build(builder, &recipients, templates, &links, key)?
            .start()?;
        self.log_undelivered(&center, public);

        let site = Site {
            center: center.clone(),
            templates: Arc::clone(templates),
            links,
        };

        let checked = (center.clone(), backend.clone());
        server.serve(site.guarded(server.access()), move || {
            let (center, backend) = checked.clone();
            async move {
                // The queue serves from memory, and learns only after a while that its server is gone.
                backend.health().await?;
                center.queue().counts().await?;

                let unconfirmed = || {
                    let text = "the server has not confirmed that this process may send";
                    Error::new(ErrorKind::Unavailable, "queue", "health", text)
                };
                center.queue().may_send().then_some(()).ok_or_else(unconfirmed)
            }
        });

        bench::print(&format!("http://{}\n", server.address()))?;
        if self.demo {
            binkit::spawn(demo::run(center.clone()));
        }
        Ok(center)
    }

    /// Tells operators which messages do not reach their recipients.
    fn log_undelivered(&self, center: &Center, public: &PublicUrl) {
        let recorded = Channel::ALL
            .into_iter()
            .filter(|channel| center.is_recording(*channel));

        let recorded: Vec<&str> = recorded.map(Channel::as_str).collect();
        if !recorded.is_empty() {
            let recorded = recorded.join(", ");
            tracing::info!(target: servicekit::LOG, "recorded, not sent: messages over {recorded}");
        }

        if public.is_local() && self.channels.sends_mail() {
            tracing::warn!(
                "e-mails have links to {public}, which recipients cannot open; set the address of this service by --public-url"
            );
        }
    }

    fn templates(&self) -> anyhow::Result<Templates> {
        let Some(path) = &self.templates else {
            return Ok(Templates::new([])?);
        };

        let json = fs::read(path).with_context(|| path.display().to_string())?;
        let templates: Vec<_> = serde_json::from_slice(&json)
            .map_err(|error| Usage(format!("--templates: {}: {error}", path.display())))?;
        Ok(Templates::new(templates)?)
    }
}
