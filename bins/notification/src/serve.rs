//! The command `serve`: opens the queue of notifications, starts a `Center` (the workers that send them) on
//! it, and serves the HTTP interface.
//!
//! One process at a time *owns* the queue, by the lock of a directory or by a lease on a server. Any other
//! *stands by*: it responds with 503 until it can take over.
//!
//! `Server::unless_asked` awaits a future, but returns `None` as soon as a signal asks the process to end.

use std::{fs, future::pending, path::PathBuf, sync::Arc, time::Duration};

use anyhow::Context;
use backends::{Backend, Config, Error, ErrorKind, Retry, Scheme, Storage, text::parse_duration};
use bench::{ExitStatus, Usage};
use binkit::Runtime;
use clap::Args;
use clock::{Clock, WallClock};
use notification::{
    Category, Center, Channel, Disk, Links, Queue, RecipientId, Recipients, ServerQueue, ServerQueueOptions,
    Settings, Templates, VapidKey, backend::RecipientStore, web::Site,
};
use service::PublicUrl;
use servicekit::{Server, Service, ServiceArgs};
use tokio::time::sleep;

use crate::{
    channels::{CHANNELS_WITH_SERVER, ChannelArgs, load_or_create_push_key, read_secret},
    demo,
    limits::{self, Limiter},
    remote_queue,
};

const SERVICE: Service = Service {
    title: "Notifications",
    name: "main",
    folder: "notification.data",
    cookie: "notifications-token",
    open: "send notifications, and see and change all recipients",
    servers: &["redis", "postgres", "kafka"],
};

/// The reason that the server gives while it stands by again.
const LEASE_EXPIRED: &str =
    "standing by: the lease of this process expired, and another process has the notifications";

/// The time for messages that are being sent when the service ends.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The text below the flags in `--help`.
const NOTES: &str = "\
Providers:
  - Once a channel has had a server, neither the service nor a standby starts without its flag. To
    give the channel up, start once with --smtp none, --sms none or --push none. Its waiting messages
    are then lost.
  - Once any channel has a provider, the channels without one reach nobody, so a notification falls
    back to the next of its channels.
  - A message is retried after a temporary failure, after no reply, if the provider rejects your
    account or sender, and if the SMS gateway is not at its URL (a redirect, 404, 405 or 410). If the
    address is gone (SMTP 5.1.x, or 404 or 410 from a push service), it is not used until you save it
    again. Any other rejection makes a dead letter.
  - Ten consecutive failures stop a channel for ten seconds. Rejections that concern only one
    recipient (SMTP 4.1.x, 4.2.x, a reply about the mailbox, 401 or 403 for a push) do not count.
  - The SMS gateway gets an Idempotency-Key, and X-Possible-Repeat if an earlier attempt may have arrived.
  - A mail server has to offer the login PLAIN or LOGIN, since OAuth is not supported.
  - A mail server is greeted with the domain of --from. To send another host name, add it as the
    path of the URL: smtps://user:password@mail.example.com/shop.example.com";

#[expect(clippy::doc_markdown, reason = "shown as help, where brackets would be noise")]
#[derive(Debug, Args)]
#[command(after_help = NOTES, mut_args(|arg| SERVICE.explain(arg)))]
#[command(mut_args(bench::in_summary(&["public-url", "smtp", "from", "demo"])))]
pub(crate) struct ServeArgs {
    #[command(flatten)]
    service: ServiceArgs,
    /// Of several services with the same --backend and --name, one is active. Another takes over if that one
    /// is silent for this long
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    lease: Duration,
    /// Head start of each priority over the next lower one. Set it longer than a campaign takes to send.
    /// Critical messages go first in any case
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
    aging: Duration,
    /// Store recipients in this database, like scylla://127.0.0.1/shop, under the same name; @FILE reads the
    /// URL from a file
    #[arg(long, value_name = "URL")]
    people_url: Option<String>,
    /// Categories of notifications; those with an exclamation mark have no opt-out. NEW=OLD renames one.
    /// The first one of the first start stays the default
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
        // The demo generates failures. The page shows them, so they are left out of the log.
        args.service.log.start_without("patterns.notification");
    }
    args.check_backend()?;
    args.check_public_url()?;

    let templates = Arc::new(args.read_templates()?);
    let server = Server::start(&args.service, &SERVICE).await?;
    let Some(backend) = server.unless_asked(args.service.open(&SERVICE)).await else {
        return server.close().await;
    };
    let backend = backend?;

    // Each pass stands by until this process owns the queue, and serves until it loses the queue or is asked
    // to end.
    loop {
        let Some(queue) = server.unless_asked(args.open_queue(&backend, &server)).await else {
            return server.close().await;
        };
        let queue = queue?;

        let running = match args.start(&server, &templates, &queue, &backend).await {
            Ok(running) => running,
            // `wait_for` does not block: it makes the server respond with 503 and this reason.
            Err(error) if is_queue_lost(&error) => {
                server.wait_for(LEASE_EXPIRED);
                continue;
            }
            Err(error) => {
                // Other processes need not wait for the end of the lease.
                queue.release().await;
                return Err(error);
            }
        };

        // The service now runs, until a signal arrives or another process takes over the queue.
        let is_asked_to_end = server.unless_asked(running.until_lost(&queue)).await.is_none();
        if is_asked_to_end {
            // First no more requests are accepted, then the workers finish their messages, and only then may
            // another process take over.
            let closed = server.close().await;
            running.close().await;
            queue.release().await;
            return closed;
        }

        // Another process has taken over: stop sending, and stand by again.
        server.wait_for(LEASE_EXPIRED);
        running.center.close(DRAIN_TIMEOUT).await;
    }
}

/// Whether a start has failed because another process took over meanwhile.
fn is_queue_lost(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<Error>()
        .is_some_and(|error| error.kind() == ErrorKind::Closed)
}

/// The channels that had a server when the queue was last served. Waits while the server is unreachable.
async fn stored_channels(queue: &ServerQueueOptions) -> backends::Result<Box<[u8]>> {
    const RETRY_DELAY: Duration = Duration::from_millis(500);

    loop {
        match queue.peek(CHANNELS_WITH_SERVER).await {
            Err(error) if error.retry() != Retry::Never => sleep(RETRY_DELAY).await,
            stored => return Ok(stored?.unwrap_or_default()),
        }
    }
}

async fn has_recipients(store: &dyn RecipientStore) -> backends::Result<bool> {
    Ok(!store.load(RecipientId(0), 1).await?.is_empty())
}

/// Fails unless this process can accept and send notifications.
async fn check_health(center: Center, backend: Backend) -> backends::Result<()> {
    // The queue serves from memory, and learns only after a while that its server is gone.
    backend.health().await?;
    // The counts are not needed, only whether the queue responds.
    center.queue().counts().await?;

    if !center.queue().may_send() {
        let text = "the server has not confirmed that this process may send";
        return Err(Error::new(ErrorKind::Unavailable, "queue", "health", text));
    }
    Ok(())
}

/// The service while this process owns the queue.
struct Running {
    center: Center,
    /// Those of the channels that have a server.
    limiters: Vec<Arc<Limiter>>,
}

impl Running {
    /// Keeps the stored usage of the limits up to date, until another process has taken over.
    async fn until_lost(&self, queue: &OpenQueue) {
        tokio::select! {
            () = queue.lost() => {}
            () = limits::keep_saving(&self.limiters, self.center.queue()) => {}
        }
    }

    /// Lets the workers finish their messages, and stores what they have used of the limits.
    async fn close(self) {
        // The workers may take a while, and the process may be killed before they are done.
        let queue = self.center.queue();
        tokio::select! {
            () = self.center.close(DRAIN_TIMEOUT) => {}
            () = limits::keep_saving(&self.limiters, queue) => {}
        }

        if let Err(error) = limits::save(&self.limiters, queue).await {
            tracing::warn!(target: servicekit::LOG, %error, "the latest usage of --limit could not be stored");
        }
    }
}

/// The data of the service.
struct ServiceData {
    queue: Queue,
    recipients: Arc<Recipients>,
}

/// The queue that this process owns.
enum OpenQueue {
    Memory,
    /// The queue, and the directory that it is in.
    Disk(Disk, backends::Disk),
    Server(ServerQueue),
}

impl OpenQueue {
    /// Waits until another process has taken over.
    async fn lost(&self) {
        match self {
            Self::Server(queue) => queue.lost().await,
            // Only a lease on a server can be lost.
            _ => pending().await,
        }
    }

    /// The VAPID key for web push, to which browsers subscribe. A durable queue keeps it across restarts.
    async fn push_key(&self) -> anyhow::Result<VapidKey> {
        let key = match self {
            Self::Memory => VapidKey::from_pkcs8(&VapidKey::generate()?)?,
            Self::Disk(_, disk) => load_or_create_push_key(disk.directory())?,
            Self::Server(server) => {
                // The new key is stored only if the queue has none yet, so all processes use the same one.
                let stored = server
                    .queue()
                    .get_or_insert("vapid", &VapidKey::generate()?)
                    .await?;
                VapidKey::from_pkcs8(&stored)?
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
            Self::Disk(queue, directory) => {
                drop(queue);
                directory.close().await;
            }
            Self::Server(queue) => queue.hand_over().await,
        }
    }
}

impl ServeArgs {
    /// Refuses ScyllaDB, which can store recipients but no queue.
    fn check_backend(&self) -> Result<(), Usage> {
        // The recipients at `--people-url` have a name, wherever the queue is.
        if self.people_url.is_none() {
            self.service.check_name_separates(&SERVICE)?;
        }

        if let Some(url) = &self.service.backend
            && Config::parse(url).is_ok_and(|config| config.scheme() == Scheme::Scylla)
        {
            let text =
                "--backend takes redis://.., kafka://.. or postgres://..; --people-url takes scylla://..";
            return Err(Usage(text.to_owned()));
        }
        Ok(())
    }

    /// Refuses to send real mails whose links to unsubscribe lead nowhere.
    fn check_public_url(&self) -> anyhow::Result<()> {
        // Mails of a binding category have no such link.
        let has_links = self
            .parse_categories()
            .0
            .iter()
            .any(|category| !category.mandatory);
        if has_links && self.service.public_url.is_none() && self.channels.has_remote_mail_server()? {
            let text = "--smtp names another machine, so mails need links to unsubscribe that their recipients can \
                        open; set the address of this service with --public-url";
            return Err(Usage(text.to_owned()).into());
        }
        Ok(())
    }

    fn settings(&self) -> Settings {
        Settings {
            aging: self.aging,
            ..Settings::default()
        }
    }

    /// Opens the queue. Waits while another process owns it, unless the flags would fail after a takeover.
    async fn open_queue(&self, backend: &Backend, server: &Server) -> anyhow::Result<OpenQueue> {
        let storage = backend
            .choose("notifications", &["memory", "disk", "redis", "kafka", "postgres"])
            .await
            .map_err(|error| Usage(format!("--backend: {error}")))?;

        match storage {
            Storage::Memory => Ok(OpenQueue::Memory),
            Storage::Disk(directory) => {
                let stored_channels = Disk::peek(directory, CHANNELS_WITH_SERVER).await?;
                self.channels
                    .check_servers(&stored_channels.unwrap_or_default())?;

                let open =
                    async || Ok(Disk::open(directory.clone(), self.settings(), Arc::new(WallClock)).await?);
                Ok(OpenQueue::Disk(server.stand_by(open).await?, directory.clone()))
            }
            remote => Ok(OpenQueue::Server(self.open_remote_queue(remote, server).await?)),
        }
    }

    async fn open_remote_queue(&self, storage: &Storage, server: &Server) -> anyhow::Result<ServerQueue> {
        let options = || remote_queue::options(storage, self.service.name(&SERVICE), self.lease);

        // The first attempt does not wait, so that its error can say why this process stands by.
        match options()?.settings(self.settings()).open().await {
            Ok(queue) => Ok(queue),
            Err(error) if error.retry() == Retry::Never => Err(error.into()),
            Err(error) => {
                server.wait_for(format!("standing by: {error}"));

                let standby = options()?.settings(self.settings());
                self.channels.check_servers(&stored_channels(&standby).await?)?;
                Ok(standby.stand_by().await?)
            }
        }
    }

    /// The categories of `--categories`, and the old and the new name of those that it renames.
    fn parse_categories(&self) -> (Vec<Category>, Vec<(&str, &str)>) {
        let mut categories = Vec::new();
        let mut renames = Vec::new();
        for text in &self.categories {
            let names = text.strip_suffix('!').unwrap_or(text);
            let (name, old_name) = names.split_once('=').unwrap_or((names, names));

            renames.push((old_name, name));
            categories.push(Category {
                name: name.into(),
                mandatory: text.ends_with('!'),
            });
        }
        (categories, renames)
    }

    async fn load_data(&self, open_queue: &OpenQueue, clock: &Arc<dyn Clock>) -> anyhow::Result<ServiceData> {
        let (categories, renames) = self.parse_categories();

        let queue: Queue;
        let mut store: Arc<dyn RecipientStore>;
        match open_queue {
            OpenQueue::Memory => {
                return Ok(ServiceData {
                    queue: Queue::in_memory(self.settings(), Arc::clone(clock)),
                    recipients: Arc::new(Recipients::new(categories)?),
                });
            }
            OpenQueue::Disk(disk, _) => {
                queue = disk.queue().clone();
                store = Arc::new(disk.clone());
            }
            OpenQueue::Server(remote) => {
                queue = remote.queue().clone();
                store = Arc::new(remote.clone());
            }
        }

        let stored_channels = queue.get_or_insert(CHANNELS_WITH_SERVER, &[]).await?;
        self.channels.check_servers(&stored_channels)?;
        let mut has_had_recipients = queue.counts().await.map(|counts| counts.open + counts.dead > 0)?;

        // `--people-url` moves the recipients to a database of their own. It is opened last, since that
        // prevents the process that opened it before from writing to it.
        if let Some(url) = &self.people_url {
            has_had_recipients |= has_recipients(&*store).await?;
            store = remote_queue::recipients(&read_secret(url)?, self.service.name(&SERVICE)).await?;
        }

        // Waiting notifications and links have the number of a recipient, which an empty store would give to
        // somebody else.
        if has_had_recipients && !has_recipients(&*store).await? {
            let text =
                "the recipients of these notifications are stored elsewhere; set --people-url as before";
            return Err(Usage(text.to_owned()).into());
        }

        Ok(ServiceData {
            queue,
            recipients: Arc::new(Recipients::open_by_name(categories, &renames, store).await?),
        })
    }

    /// Starts to send, and to serve requests.
    async fn start(
        &self,
        server: &Server,
        templates: &Arc<Templates>,
        open_queue: &OpenQueue,
        backend: &Backend,
    ) -> anyhow::Result<Running> {
        let clock: Arc<dyn Clock> = Arc::new(WallClock);
        let ServiceData { queue, recipients } = self.load_data(open_queue, &clock).await?;
        server.store_logins(backend, self.service.name(&SERVICE)).await?;
        let public_url = server.access().public_url();
        let links = Links::open(public_url.as_str(), &queue).await?;
        let builder = Center::builder(Arc::clone(&recipients))
            .queue(queue.clone())
            .clock(clock);

        let channels = if self.demo {
            self.channels.for_demo()
        } else {
            self.channels.clone()
        };

        let push_key = if channels.has_server(Channel::Push) {
            Some(open_queue.push_key().await?)
        } else {
            None
        };

        let limiters = channels.limiters();
        let builder = channels.add_providers(builder, &recipients, templates, &links, push_key, &limiters)?;
        channels.save_servers(&queue).await?;

        // Messages that are only recorded use up no quota of a server.
        let sending = Channel::ALL.into_iter().zip(limiters);
        let limiters: Vec<_> = sending
            .filter_map(|(channel, limiter)| limiter.filter(|_| channels.has_server(channel)))
            .collect();
        for limiter in &limiters {
            limiter.restore(&queue).await?;
        }

        let center = builder.start()?;
        self.log_undelivered(&center, public_url);

        let site = Site {
            center: center.clone(),
            templates: Arc::clone(templates),
            links,
        };

        let health_check = {
            let center = center.clone();
            let backend = backend.clone();
            move || check_health(center.clone(), backend.clone())
        };
        server.serve(site.router(server.access()), health_check);

        bench::print(&format!("http://{}\n", server.address()))?;
        if self.demo {
            binkit::spawn(demo::run(center.clone()));
        }
        Ok(Running { center, limiters })
    }

    /// Tells operators which messages do not reach their recipients.
    fn log_undelivered(&self, center: &Center, public: &PublicUrl) {
        let recorded: Vec<&str> = Channel::ALL
            .into_iter()
            .filter(|channel| center.is_recording(*channel))
            .map(Channel::as_str)
            .collect();
        if !recorded.is_empty() {
            let recorded = recorded.join(", ");
            tracing::info!(target: servicekit::LOG, "messages on these channels are recorded, not sent: {recorded}");
        }

        if public.is_local() && self.channels.has_server(Channel::Email) {
            tracing::warn!(
                "e-mails have links to {public}, which recipients cannot open; set the address of this service with --public-url"
            );
        }
    }

    fn read_templates(&self) -> anyhow::Result<Templates> {
        let Some(path) = &self.templates else {
            return Ok(Templates::new([])?);
        };

        let json = fs::read(path).with_context(|| path.display().to_string())?;
        let templates: Vec<_> = serde_json::from_slice(&json)
            .map_err(|error| Usage(format!("--templates: {}: {error}", path.display())))?;
        Ok(Templates::new(templates)?)
    }
}
