//! The interface for a service. It validates requests, and leaves storage to a store.

use std::{error, fmt, sync::Arc, time::Duration};

use backends::{Error, Result};
use clock::{Clock, Time, WallClock};
use url::Host;

#[cfg(feature = "http")]
use super::{Batch, clicks::new_writer};
use super::{
    Change, ClickTotals, Clicks, Code, Created, DetailedLink, Details, DynStore, Link, NewLink, Referrer,
    Request, Target, Unfit,
    clicks::{Click, ClickQueue},
    details::title,
    system::seconds,
    words::is_reserved,
};

/// Creates short URLs, resolves them, and counts their clicks.
///
/// Clones share their state.
#[derive(Clone, Debug)]
pub struct Shortener(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    store: Box<dyn DynStore>,
    clicks: ClickQueue,
    refused: Box<[Box<str>]>,
    clock: Box<dyn Clock>,
}

/// Configures a [`Shortener`].
#[derive(Debug)]
#[must_use]
pub struct Builder {
    store: Box<dyn DynStore>,
    room: usize,
    refused: Vec<Box<str>>,
    clock: Box<dyn Clock>,
}

/// A request for a short URL.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wish<'a> {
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
    /// Identifies the request, so that a repetition gets the same answer.
    pub request: Option<Request<'a>>,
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
    Unfit(Unfit),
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
            room: 1 << 20,
            refused: SHORTENERS.map(Into::into).into(),
            clock: Box::new(WallClock),
        }
    }

    /// Creates a short URL, or finds the one that the owner has for this URL. The URL itself is never
    /// fetched.
    ///
    /// Not cancel safe: a dropped call may have created the link. Repeating a request gives the same code.
    /// With `unique` or `lifetime`, that requires a `request`.
    ///
    /// # Errors
    ///
    /// Returns the reason if no short URL was created.
    pub async fn create(&self, wish: Wish<'_>) -> Result<Created, CreateError> {
        let target = self.target(wish.url)?;
        let alias = wish.alias.map(alias).transpose()?;
        let now = self.now();
        let expires = wish
            .lifetime
            .map(|lifetime| now + lifetime.max(Duration::from_secs(1)));

        let Wish {
            owner,
            unique,
            request,
            ..
        } = wish;

        let new = NewLink {
            owner,
            target: &target,
            alias,
            expires,
            unique,
            request,
        };

        match self.0.store.create(&new, now).await.map_err(CreateError::Store)? {
            Created::AliasTaken => Err(CreateError::AliasTaken),
            Created::RequestDiffers => Err(CreateError::RequestDiffers),
            created => Ok(created),
        }
    }

    /// Creates a short URL like [`create`](Self::create), and sets these details. An existing link of the
    /// owner gets them, too, unless they are empty.
    ///
    /// Not cancel safe, but safe to repeat.
    ///
    /// # Errors
    ///
    /// Returns the reason if no short URL was created. If only the details could not be stored, the link
    /// exists without them.
    pub async fn create_detailed(&self, wish: Wish<'_>, details: &Details) -> Result<Created, CreateError> {
        let created = self.create(wish).await?;
        if *details == Details::default() {
            return Ok(created);
        }

        if let Some(code) = created.code() {
            let edit = Edit {
                title: Some(&details.title),
                passes_query: Some(details.passes_query),
                ..Edit::default()
            };

            // A repeated request must not undo later changes.
            let is_unchanged = || async {
                let found = self
                    .0
                    .store
                    .find_detailed(&code)
                    .await
                    .map_err(CreateError::Store)?;
                Ok(found.is_some_and(|found| found.details == Details::default()))
            };

            if wish.request.is_none() || is_unchanged().await? {
                self.change(&code, wish.owner, edit).await?;
            }
        }

        Ok(created)
    }

    /// Changes a link; returns `false` if `owner` has no link with this code. A link with another URL is
    /// separate from then on: a request for the old or the new URL gets another code.
    ///
    /// Not cancel safe, but safe to repeat.
    ///
    /// # Errors
    ///
    /// Returns the reason if the URL is not allowed as a target, and the errors of the store.
    pub async fn change(&self, code: &Code, owner: &str, edit: Edit<'_>) -> Result<bool, CreateError> {
        let target = edit.url.map(|url| self.target(url)).transpose()?;
        let title = edit.title.map(title);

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

    /// Creates a link that another service had, with the time at which it was created there, and the one at
    /// which it ends.
    #[cfg(feature = "http")]
    pub(super) async fn restore(
        &self,
        owner: &str,
        url: &str,
        alias: Option<Code>,
        (created, expires): (Option<Time>, Option<Time>),
        details: &Details,
    ) -> Result<Created, CreateError> {
        let target = self.target(url)?;
        let now = self.now();

        let new = NewLink {
            owner,
            target: &target,
            alias,
            expires,
            unique: false,
            request: None,
        };

        let made = self
            .0
            .store
            .create(&new, created.unwrap_or(now).min(now))
            .await
            .map_err(CreateError::Store)?;

        let Some(code) = made.code() else {
            return Err(CreateError::AliasTaken);
        };

        if *details != Details::default() {
            let edit = Edit {
                title: Some(&details.title),
                passes_query: Some(details.passes_query),
                url: None,
            };
            self.change(&code, owner, edit).await?;
        }

        Ok(made)
    }

    /// Adds the clicks that another service has counted.
    #[cfg(feature = "http")]
    pub(super) async fn add_imported(&self, clicks: &[(Code, u64)]) -> Result<()> {
        const MOST: usize = 1_000;

        let hour = self.hour();
        let writer = new_writer();
        let count = clicks.len().div_ceil(MOST) as u64;

        for (number, clicks) in (0..).zip(clicks.chunks(MOST)) {
            let click = |(code, clicks): &(Code, u64)| {
                (
                    Click {
                        code: *code,
                        hour,
                        referrer: Referrer::imported(),
                    },
                    *clicks,
                )
            };

            let clicks: Vec<_> = clicks.iter().map(click).collect();
            let offered = clicks.iter().map(|(_, clicks)| clicks).sum();

            let batch = Batch {
                writer,
                number,
                is_last: number + 1 == count,
                offered,
                dropped: 0,
                clicks,
            };

            self.0.store.add(&batch).await?;
        }

        Ok(())
    }

    /// Checks whether the owner of a link may choose this alias.
    #[cfg(feature = "http")]
    pub(super) fn check_alias(&self, code: &Code) -> Result<(), CreateError> {
        alias(code.as_str()).map(drop)
    }

    /// The URL as links store it, if they may lead there.
    pub(super) fn target<'a>(&self, url: &'a str) -> Result<Target<'a>, CreateError> {
        let target = Target::new(url).map_err(CreateError::Unfit)?;
        if self.refuses(target.host()) {
            return Err(CreateError::RefusedHost(target.host().to_owned()));
        }
        Ok(target)
    }

    /// The link of a code with its details, even if it has expired or was removed. Cancel safe.
    ///
    /// # Errors
    ///
    /// The errors of the store.
    pub async fn find_detailed(&self, code: &Code) -> Result<Option<Arc<DetailedLink>>> {
        self.0.store.find_detailed(code).await
    }

    /// Lists up to `most` links of `owner` whose code, URL or title contains `text` ignoring case, the newest
    /// first. With `after`, the list continues behind that code. Cancel safe.
    ///
    /// # Errors
    ///
    /// The errors of the store.
    pub async fn search(
        &self,
        owner: &str,
        text: &str,
        after: Option<&Code>,
        most: usize,
    ) -> Result<Vec<Arc<DetailedLink>>> {
        self.0.store.search(owner, text, after, most).await
    }

    /// The link of a code, even if it has expired or was removed: see [`Link::is_live`]. Cancel safe.
    ///
    /// # Errors
    ///
    /// The errors of the store.
    pub async fn find(&self, code: &Code) -> Result<Option<Arc<Link>>> {
        self.0.store.find(code).await
    }

    /// Counts a click on a link; `referrer` is the value of the header `Referer`. Never waits.
    pub fn clicked(&self, code: &Code, referrer: Option<&str>) {
        let hour = self.hour();
        let referrer = referrer.map_or_else(Referrer::direct, Referrer::of);

        self.0.clicks.offer(Click {
            code: *code,
            hour,
            referrer,
        });
    }

    /// Counts a request by a search engine, the preview of a messenger, or another program: apart from those
    /// of people. Never waits.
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
    /// The errors of the store.
    pub async fn free(&self, alias: &Code, owner: &str) -> Result<bool> {
        // Clicks that wait must not count for the next link.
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
    /// The errors of the store.
    pub async fn remove(&self, code: &Code, owner: &str) -> Result<bool> {
        self.0.store.remove(code, owner).await
    }

    /// Lists up to `most` links of `owner`, the newest first. With `after`, the list continues behind that
    /// code. Cancel safe.
    ///
    /// # Errors
    ///
    /// The errors of the store.
    pub async fn list(&self, owner: &str, after: Option<&Code>, most: usize) -> Result<Vec<Arc<Link>>> {
        self.0.store.list(owner, after, most).await
    }

    /// The clicks on a link in the last `hours` hours, including the current one. Clicks of the last second
    /// may be missing. Cancel safe.
    ///
    /// # Errors
    ///
    /// The errors of the store.
    pub async fn clicks(&self, code: &Code, hours: u32) -> Result<Vec<Clicks>> {
        self.0
            .store
            .clicks(code, (self.hour() + 1).saturating_sub(hours))
            .await
    }

    /// The totals of all clicks. Cancel safe.
    ///
    /// # Errors
    ///
    /// The errors of the store.
    pub async fn click_totals(&self) -> Result<ClickTotals> {
        let _turn = self.0.clicks.turn.lock().await;
        let waiting = self.0.clicks.waiting();
        let stored = self.0.store.totals().await?;

        Ok(ClickTotals {
            offered: stored.offered + waiting.offered,
            dropped: stored.dropped + waiting.dropped,
            waiting: waiting.waiting,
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
    /// The errors of the store; the clicks continue to wait.
    pub async fn flush(&self) -> Result<()> {
        self.send(false).await
    }

    /// Moves the last clicks to the store, and closes it. Cancel safe.
    ///
    /// # Errors
    ///
    /// The errors of the store.
    pub async fn close(&self) -> Result<()> {
        self.send(false).await?;
        self.send(true).await?;
        self.0.store.close().await
    }

    async fn send(&self, is_last: bool) -> Result<()> {
        let _turn = self.0.clicks.turn.lock().await;
        let mut sending = self.0.clicks.take(is_last);
        while let Some(batch) = sending.first() {
            self.0.store.add(batch).await?;
            sending.confirm();
        }

        Ok(())
    }

    /// Checks that the store answers. Cancel safe.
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

    fn refuses(&self, host: &str) -> bool {
        let host = host.strip_suffix('.').unwrap_or(host);
        self.0.refused.iter().any(|refused| {
            let rest = host.strip_suffix(&**refused);
            rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        })
    }
}

impl Builder {
    /// Refuses links to this host and its subdomains, for example to another shortener.
    pub fn refuse(mut self, host: &str) -> Self {
        let host = host.trim_end_matches('.');
        // In the form that targets have: lower case and ASCII.
        let host = Host::parse(host).map_or_else(|_| host.to_ascii_lowercase(), |host| host.to_string());
        self.refused.push(host.into());
        self
    }

    /// Limits how many clicks may wait for the store. The queue has eight shards with an equal part of the
    /// limit; clicks that do not fit are dropped and counted.
    pub const fn waiting_clicks(mut self, clicks: usize) -> Self {
        self.room = clicks;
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
            room,
            refused,
            clock,
        } = self;

        Shortener(Arc::new(Inner {
            store,
            clicks: ClickQueue::new(room),
            refused: refused.into(),
            clock,
        }))
    }
}

fn alias(text: &str) -> Result<Code, CreateError> {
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
            Self::Unfit(unfit) => unfit.fmt(f),
            Self::RefusedHost(host) => {
                write!(
                    f,
                    "links to {host} are refused: a short URL cannot lead to another one"
                )
            }
            Self::BadAlias => f.write_str("an alias has 1 to 31 letters, digits, - and _"),
            Self::ReservedAlias => f.write_str("this alias is the name of a page here"),
            Self::AliasTaken => f.write_str("this alias is taken, or was taken before"),
            Self::RequestDiffers => f.write_str("another request had this idempotency key"),
            Self::Store(error) => error.fmt(f),
        }
    }
}

impl error::Error for CreateError {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        match self {
            Self::Unfit(error) => Some(error),
            Self::Store(error) => Some(error),
            _ => None,
        }
    }
}
