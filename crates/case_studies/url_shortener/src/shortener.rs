//! The interface for a service. It validates requests, and leaves storage to a store.
//!
//! The *code* of a link is the path of its short URL: generated, or an *alias* that its owner chose. Clicks
//! wait in a queue of this process, and go to the store in batches.

use std::{error, fmt, sync::Arc, time::Duration};

use backends::{__private::excerpt, Error, Result, RetryClass};
use clock::{Clock, Time, WallClock};
use url::Host;

use super::{
    ClickTotals, Clicks, Code, Created, DetailedLink, Details, DynStore, IdempotencyKey, InvalidUrl, Link,
    Referrer, Target,
    backend::{Change, NewLink},
    clicks::{Click, ClickQueue},
    details::normalize_title,
    system::seconds,
    words::is_reserved,
};
#[cfg(feature = "http")]
use super::{backend::Batch, clicks::new_writer_id};

/// Creates short URLs, resolves them, and counts their clicks.
///
/// Clones share their state.
///
/// ```
/// use url_shortener::{CreateRequest, Key, Memory, Numbering, Shortener};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let shortener = Shortener::builder(Memory::new(Numbering::Scattered(Key::random()))).build();
/// let request = CreateRequest { url: "example.com/sale", alias: Some("sale"), ..CreateRequest::default() };
/// let code = shortener.create(request).await?.code().expect("the alias was free");
///
/// let link = shortener.find(&code).await?.expect("it was just created");
/// assert_eq!(&*link.url, "https://example.com/sale");
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Shortener(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    store: Box<dyn DynStore>,
    clicks: ClickQueue,
    refused_hosts: Box<[Box<str>]>,
    clock: Box<dyn Clock>,
}

/// Configures a [`Shortener`].
#[derive(Debug)]
#[must_use]
pub struct Builder {
    store: Box<dyn DynStore>,
    max_pending_clicks: usize,
    refused_hosts: Vec<Box<str>>,
    clock: Box<dyn Clock>,
}

/// A request for a short URL.
#[derive(Clone, Copy, Debug, Default)]
pub struct CreateRequest<'a> {
    /// The owner of the link; empty if the service has no owners.
    pub owner: &'a str,
    /// The URL as the user wrote it.
    pub url: &'a str,
    /// An alias to use instead of a code.
    pub alias: Option<&'a str>,
    /// How long the link works; at least a second.
    pub lifetime: Option<Duration>,
    /// Creates a separate link, even if the owner already has one for this URL.
    pub unique: bool,
    /// Identifies the request, so that a repetition gets the same response.
    pub request: Option<IdempotencyKey<'a>>,
}

/// Changes to a link that its owner requests. What is `None` stays as it is.
#[derive(Clone, Copy, Debug, Default)]
pub struct Edit<'a> {
    /// The URL as the user wrote it.
    pub url: Option<&'a str>,
    /// The title, which becomes one line of at most 500 characters; an empty one removes it.
    pub title: Option<&'a str>,
    /// Whether the query of a request is added to the URL.
    pub passes_query: Option<bool>,
}

/// Why no short URL was created or changed.
#[derive(Debug)]
#[non_exhaustive]
pub enum CreateError {
    /// The URL is not allowed as a target.
    InvalidUrl(InvalidUrl),
    /// The URL leads to another shortener or to this one. That would form a chain, which hides the target, or
    /// a loop.
    RefusedHost(String),
    /// The alias does not consist of 1 to 31 letters, digits, `-` and `_`.
    BadAlias,
    /// The alias is the path of a page of the service.
    ReservedAlias,
    /// The alias is or was used by another link.
    AliasTaken,
    /// The key of the request was used for a different request.
    RequestDiffers,
    /// The store failed.
    Store(Error),
}

/// Whether more batches of clicks will follow from this process.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BatchKind {
    Regular,
    Last,
}

/// Well-known public shorteners.
const SHORTENERS: [&str; 24] = [
    "adf.ly",
    "bit.ly",
    "bitly.com",
    "buff.ly",
    "cutt.ly",
    "dub.sh",
    "goo.gl",
    "is.gd",
    "j.mp",
    "lnkd.in",
    "ow.ly",
    "rb.gy",
    "rebrand.ly",
    "s.id",
    "short.io",
    "shorturl.at",
    "t.co",
    "t.ly",
    "t1p.de",
    "tiny.cc",
    "tinyurl.com",
    "tr.im",
    "v.gd",
    "x.co",
];

impl Shortener {
    /// Configures a shortener on `store`. By default, it refuses links to well-known shorteners, and lets
    /// about a million clicks wait.
    pub fn builder(store: impl DynStore) -> Builder {
        Builder {
            store: Box::new(store),
            max_pending_clicks: 1 << 20,
            refused_hosts: SHORTENERS.map(Into::into).into(),
            clock: Box::new(WallClock),
        }
    }

    /// Creates a short URL, or finds the one that the owner has for this URL. The URL itself is never
    /// fetched.
    ///
    /// Codes cannot collide, because each one encodes a different number. Owners never share a code, so only
    /// a link's owner and operators can see its clicks.
    ///
    /// Not cancel safe: a dropped call may have created the link. Repeating a request gives the same code.
    /// With `unique` or `lifetime`, that requires an idempotency key in the field `request`.
    ///
    /// If the process crashes during the call, it may leave an unused code on Redis and CQL, but not on disk
    /// or in PostgreSQL.
    ///
    /// # Errors
    ///
    /// Returns the reason if no short URL was created.
    pub async fn create(&self, request: CreateRequest<'_>) -> Result<Created, CreateError> {
        let target = self.target(request.url)?;
        let alias = request.alias.map(parse_alias).transpose()?;
        let now = self.now();
        let expires = request
            .lifetime
            .map(|lifetime| now + lifetime.max(Duration::from_secs(1)));

        let new = NewLink {
            owner: request.owner,
            target: &target,
            alias,
            expires,
            unique: request.unique,
            request: request.request,
        };

        match self.0.store.create(&new, now).await.map_err(CreateError::Store)? {
            // Stores compare URLs as text, and releases before 0.1.6 did not encode `^`.
            Created::AliasTaken if target.as_str().contains("%5E") => {
                let alias = alias.ok_or(CreateError::AliasTaken)?;
                match self.0.store.find(&alias).await.map_err(CreateError::Store)? {
                    Some(link) if expires.is_none() && new.is_satisfied_by(&link, now) => {
                        Ok(Created::Same(alias))
                    }
                    _ => Err(CreateError::AliasTaken),
                }
            }
            Created::AliasTaken => Err(CreateError::AliasTaken),
            Created::RequestDiffers => Err(CreateError::RequestDiffers),
            created => Ok(created),
        }
    }

    /// Creates a short URL like [`create`](Self::create), and applies `edit`. An existing link of the owner is
    /// edited, too, unless the details are empty. It keeps its title, if it has one, and the details that `edit`
    /// does not name.
    ///
    /// Not cancel safe, but safe to repeat.
    ///
    /// # Errors
    ///
    /// Returns the reason if no short URL was created. If only the details could not be stored, the link
    /// exists without them.
    pub async fn create_and_edit(
        &self,
        request: CreateRequest<'_>,
        mut edit: Edit<'_>,
    ) -> Result<Created, CreateError> {
        let created = self.create(request).await?;
        let Some(code) = created.code() else {
            return Ok(created);
        };

        // Clients and forms send empty details without meaning to remove those of an existing link.
        let is_empty = edit.title.is_none_or(str::is_empty) && edit.passes_query != Some(true);
        if is_empty {
            return Ok(created);
        }

        let is_certainly_new = matches!(created, Created::New(_)) && request.request.is_none();
        if !is_certainly_new {
            let Some(stored) = self.find_detailed(&code).await.map_err(CreateError::Store)? else {
                return Ok(created);
            };

            // A request with an idempotency key may be a repetition, which must not undo later changes. So it
            // sets the details only if the link has none.
            if request.request.is_some() && stored.details != Details::default() {
                return Ok(created);
            }
            if !stored.details.title.is_empty() {
                edit.title = None;
            }
        }

        self.change(&code, request.owner, edit).await?;
        Ok(created)
    }

    /// Changes a link; returns `false` if `owner` has no link with this code. A link with another URL is
    /// separate from then on: a request for the old or the new URL gets another code.
    ///
    /// Not cancel safe, but safe to repeat.
    ///
    /// # Errors
    ///
    /// Returns the reason if the URL is not allowed as a target, or if the store fails.
    pub async fn change(&self, code: &Code, owner: &str, edit: Edit<'_>) -> Result<bool, CreateError> {
        let target = edit.url.map(|url| self.target(url)).transpose()?;
        let title = edit.title.map(normalize_title);

        let change = Change {
            target: target.as_ref(),
            title: title.as_deref(),
            passes_query: edit.passes_query,
        };

        self.0
            .store
            .change(code, owner, &change)
            .await
            .map_err(CreateError::Store)
    }

    /// The store, for the calls on many links at once. Unlike `create`, they accept an alias that is a reserved
    /// word.
    #[cfg(feature = "http")]
    pub(super) fn store(&self) -> &dyn DynStore {
        &*self.0.store
    }

    /// Stores imported numbers of clicks in the current hour, as one batch of a writer of its own.
    #[cfg(feature = "http")]
    pub(super) async fn add_clicks(&self, counts: Vec<(Code, Referrer, u64)>) -> Result<()> {
        if counts.is_empty() {
            return Ok(());
        }

        let hour = self.hour();
        let offered = counts.iter().map(|(_, _, count)| count).sum();
        let clicks = counts
            .into_iter()
            .map(|(code, referrer, count)| (Click { code, hour, referrer }, count));

        let batch = Batch {
            writer: new_writer_id(),
            number: 0,
            is_last: true,
            offered,
            dropped: 0,
            clicks: clicks.collect(),
        };
        self.0.store.add(&batch).await
    }

    /// The URL as links store it, if they may lead there.
    pub(super) fn target<'a>(&self, url: &'a str) -> Result<Target<'a>, CreateError> {
        let target = Target::new(url).map_err(CreateError::InvalidUrl)?;
        if self.refuses(target.host()) {
            return Err(CreateError::RefusedHost(target.host().to_owned()));
        }
        Ok(target)
    }

    /// The link of a code with its details, even if it has expired or was removed. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the store is not available, or was closed.
    pub async fn find_detailed(&self, code: &Code) -> Result<Option<Arc<DetailedLink>>> {
        self.0.store.find_detailed(code).await
    }

    /// Lists up to `limit` links of `owner` that have each word of `text` in their code, URL or title,
    /// ignoring case and accents, the newest first. With `after`, the list continues behind that code. Cancel safe.
    ///
    /// With a cache, the first search after a start or after 10 idle minutes is slow, because it reads all
    /// links of the owner.
    ///
    /// # Errors
    ///
    /// Fails if the store is not available, or was closed.
    pub async fn search(
        &self,
        owner: &str,
        text: &str,
        after: Option<&Code>,
        limit: usize,
    ) -> Result<Vec<Arc<DetailedLink>>> {
        self.0.store.search(owner, text, after, limit).await
    }

    /// The link of a code, even if it has expired or was removed: see [`Link::is_live`]. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the store is not available, or was closed.
    pub async fn find(&self, code: &Code) -> Result<Option<Arc<Link>>> {
        self.0.store.find(code).await
    }

    /// Counts a click on a link; `referrer` is the value of the header `Referer`. Never waits.
    ///
    /// The click goes into a queue, which drops new clicks when it is full. `ClickTotals` counts every click
    /// as stored, dropped or waiting, even after a restart. However, a killed process loses the clicks that
    /// it has not flushed, and those are not counted anywhere.
    pub fn clicked(&self, code: &Code, referrer: Option<&str>) {
        let hour = self.hour();
        let referrer = referrer.map_or_else(Referrer::direct, Referrer::from_header);

        self.0.clicks.offer(Click {
            code: *code,
            hour,
            referrer,
        });
    }

    /// Counts a request by a search engine, the preview of a messenger, or another program. These are kept
    /// separate from the clicks of people. Never waits.
    pub fn fetched_by_bot(&self, code: &Code) {
        self.0.clicks.offer(Click {
            code: *code,
            hour: self.hour(),
            referrer: Referrer::bot(),
        });
    }

    /// Makes the alias of a removed link available again, for any owner; returns `false` if `owner` has
    /// removed no link with this alias. Codes stay assigned for ever.
    ///
    /// Not cancel safe, but safe to repeat.
    ///
    /// # Errors
    ///
    /// Fails if the store is not available, or was closed.
    pub async fn free(&self, alias: &Code, owner: &str) -> Result<bool> {
        // Waiting clicks are stored first. Otherwise they would count for the next link with this alias.
        self.flush().await?;
        self.0.store.free(alias, owner).await
    }

    /// Removes a link; returns `false` if `owner` has no link with this code. The code is never reused,
    /// unless it is an alias that [`free`](Self::free) makes available again.
    ///
    /// Not cancel safe, but safe to repeat.
    ///
    /// # Errors
    ///
    /// Fails if the store is not available, or was closed.
    pub async fn remove(&self, code: &Code, owner: &str) -> Result<bool> {
        self.0.store.remove(code, owner).await
    }

    /// Lists up to `limit` links of `owner`, the newest first. With `after`, the list continues behind that
    /// code. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the store is not available, or was closed.
    pub async fn list(&self, owner: &str, after: Option<&Code>, limit: usize) -> Result<Vec<Arc<Link>>> {
        self.0.store.list(owner, after, limit).await
    }

    /// The names of all owners that have links, sorted; the empty name stands for links without an owner. On
    /// Redis and CQL, this scans the server. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the store is not available, or was closed.
    pub async fn owners(&self) -> Result<Vec<Box<str>>> {
        let mut candidates = self.0.store.owners().await?;
        candidates.sort_unstable();
        candidates.dedup();

        // The store may also name owners that have no links left.
        let mut owners = Vec::new();
        for owner in candidates {
            if !self.list(&owner, None, 1).await?.is_empty() {
                owners.push(owner);
            }
        }

        Ok(owners)
    }

    /// Gives all links of `from` to `to`, and returns their number. They keep their codes, titles and clicks,
    /// and are separate links from then on: a request for one of their URLs gets another code.
    ///
    /// Not cancel safe, but safe to repeat: the next call moves the remaining links.
    ///
    /// # Errors
    ///
    /// Fails if the store is not available, or was closed.
    pub async fn reassign(&self, from: &str, to: &str) -> Result<u64> {
        if from == to {
            return Ok(0);
        }
        self.0.store.reassign(from, to).await
    }

    /// The clicks on a link in the last `hours` hours, including the current one. Clicks of the last second
    /// may be missing. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the store is not available, or was closed.
    pub async fn clicks(&self, code: &Code, hours: u32) -> Result<Vec<Clicks>> {
        let first_hour = (self.hour() + 1).saturating_sub(hours);
        self.0.store.clicks(code, first_hour).await
    }

    /// The totals of all clicks. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the store is not available, or was closed.
    pub async fn click_totals(&self) -> Result<ClickTotals> {
        // The lock keeps a batch from moving to the store between the two readings, which would miscount it.
        let _flushing = self.0.clicks.flush_lock.lock().await;
        let queued = self.0.clicks.waiting();
        let stored = self.0.store.totals().await?;

        Ok(ClickTotals {
            offered: stored.offered + queued.offered,
            dropped: stored.dropped + queued.dropped,
            waiting: queued.waiting,
            ..stored
        })
    }

    /// Moves waiting clicks to the store. Call it about every second: a killed process loses the clicks that
    /// wait.
    ///
    /// Cancel safe: interrupted batches are sent again, and count once.
    ///
    /// # Errors
    ///
    /// Fails if the store is not available; the clicks continue to wait.
    pub async fn flush(&self) -> Result<()> {
        self.send_clicks(BatchKind::Regular).await
    }

    /// Calls [`flush`](Self::flush) at an interval, for ever; a service spawns this. Calls `on_error` once
    /// for each outage of the store, during which the clicks wait.
    ///
    /// Cancel safe.
    ///
    /// # Panics
    ///
    /// Panics if `interval` is zero.
    pub async fn flush_every(&self, interval: Duration, mut on_error: impl FnMut(Error)) {
        let mut ticks = tokio::time::interval(interval);
        let mut is_failing = false;

        loop {
            ticks.tick().await;
            match self.flush().await {
                Ok(()) => is_failing = false,
                Err(_) if is_failing => {}
                Err(error) => {
                    is_failing = true;
                    on_error(error);
                }
            }
        }
    }

    /// Moves the last clicks to the store, and closes it. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the store is not available, or was closed.
    pub async fn close(&self) -> Result<()> {
        // While there are unconfirmed batches, a call only repeats those. So the first call clears them, and
        // the second can make the last batch.
        self.send_clicks(BatchKind::Regular).await?;
        self.send_clicks(BatchKind::Last).await?;
        self.0.store.close().await
    }

    /// Sends the waiting clicks to the store.
    async fn send_clicks(&self, kind: BatchKind) -> Result<()> {
        let _flushing = self.0.clicks.flush_lock.lock().await;
        // These are the unconfirmed batches of an earlier call, or else one batch of the new clicks. A batch
        // that is not confirmed below is sent again by the next call.
        let mut in_flight = self.0.clicks.take(kind == BatchKind::Last);
        while let Some(batch) = in_flight.first() {
            self.0.store.add(batch).await?;
            in_flight.confirm();
        }

        Ok(())
    }

    /// Checks that the store is available. Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns an error if the store cannot serve requests now.
    pub async fn health(&self) -> Result<()> {
        self.0.store.health().await
    }

    /// The current time, by which links expire.
    #[must_use]
    pub fn now(&self) -> Time {
        self.0.clock.now()
    }

    /// The current hour since 1970.
    pub(super) fn hour(&self) -> u32 {
        (seconds(self.now()) / 3_600) as u32
    }

    /// Whether a host is a refused one, or a subdomain of it.
    fn refuses(&self, host: &str) -> bool {
        let host = host.strip_suffix('.').unwrap_or(host);
        self.0
            .refused_hosts
            .iter()
            .any(|refused| is_within_domain(host, refused))
    }
}

/// Whether `host` is `domain`, or a subdomain of it.
fn is_within_domain(host: &str, domain: &str) -> bool {
    match host.strip_suffix(domain) {
        Some(subdomain) => subdomain.is_empty() || subdomain.ends_with('.'),
        None => false,
    }
}

impl Builder {
    /// Refuses links to this host and its subdomains, for example to another shortener.
    pub fn refuse(mut self, host: &str) -> Self {
        let host = host.trim_end_matches('.');
        // In the form that targets have: lower case and ASCII.
        let host = Host::parse(host).map_or_else(|_| host.to_ascii_lowercase(), |host| host.to_string());
        self.refused_hosts.push(host.into());
        self
    }

    /// Limits how many clicks may wait for the store. The queue has eight shards with an equal part of the
    /// limit; clicks that do not fit are dropped and counted.
    pub const fn max_pending_clicks(mut self, clicks: usize) -> Self {
        self.max_pending_clicks = clicks;
        self
    }

    /// Sets the clock, which must count from 1970. The default is [`WallClock`].
    pub fn clock(mut self, clock: impl Clock) -> Self {
        self.clock = Box::new(clock);
        self
    }

    /// Builds the shortener.
    #[must_use]
    pub fn build(self) -> Shortener {
        let Self {
            store,
            max_pending_clicks,
            refused_hosts,
            clock,
        } = self;

        Shortener(Arc::new(Inner {
            store,
            clicks: ClickQueue::new(max_pending_clicks),
            refused_hosts: refused_hosts.into(),
            clock,
        }))
    }
}

fn parse_alias(text: &str) -> Result<Code, CreateError> {
    let alias = Code::new(text).ok_or(CreateError::BadAlias)?;
    if is_reserved(text) {
        Err(CreateError::ReservedAlias)
    } else {
        Ok(alias)
    }
}

impl fmt::Display for CreateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InvalidUrl(invalid) => invalid.fmt(f),
            Self::RefusedHost(host) => {
                let host = excerpt(host);
                write!(
                    f,
                    "links to {host} are refused because that host is treated as a URL shortener, and a short URL cannot lead to another one"
                )
            }
            Self::BadAlias => f.write_str("an alias must be 1 to 31 letters, digits, hyphens or underscores"),
            Self::ReservedAlias => f.write_str("this alias is reserved for a page of this service"),
            Self::AliasTaken => f.write_str("this alias is taken, or belonged to a link that was removed"),
            Self::RequestDiffers => {
                f.write_str("this idempotency key was already used for a different request")
            }
            Self::Store(error) => error.fmt(f),
        }
    }
}

impl error::Error for CreateError {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        match self {
            Self::InvalidUrl(error) => Some(error),
            Self::Store(error) => Some(error),
            Self::RefusedHost(_)
            | Self::BadAlias
            | Self::ReservedAlias
            | Self::AliasTaken
            | Self::RequestDiffers => Some(&RetryClass::Permanent),
        }
    }
}
