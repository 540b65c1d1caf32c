//! The contract of a backend: [`Store`] for links, [`ClickStore`] for their clicks, and the types in their
//! methods.
//!
//! The *code* of a link is the path of its short URL. It is generated from a number, or it is an *alias* that
//! the owner chose. A link is *shared* if every request of its owner for the same URL gets it; all others are *separate*.

use std::{fmt, pin::Pin, sync::Arc};

use backends::{Error, ErrorKind, Result};
use clock::Time;

use super::{
    ClickTotals, Clicks, Code, DetailedLink, Target,
    backend::{Batch, Change, ClickCounts},
    system::seconds,
    target::renormalize,
};

/// A boxed future, as the methods of object-safe traits return it.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A short URL and its target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// Its code or alias.
    pub code: Code,
    /// The URL in the form of [`Target`]; empty once the link was removed.
    pub url: Box<str>,
    /// The owner.
    pub owner: Box<str>,
    /// The creation time, in whole seconds.
    pub created: Time,
    /// When the link stops working, in whole seconds.
    pub expires: Option<Time>,
    /// Whether the link was removed. Its code is never reused, unless it is an alias that the owner frees.
    pub is_removed: bool,
}

impl Link {
    /// Whether the link works at this time.
    #[must_use]
    pub fn is_live(&self, now: Time) -> bool {
        !self.is_removed && self.expires.is_none_or(|expires| seconds(now) < seconds(expires))
    }
}

/// A link to create.
#[derive(Clone, Debug)]
pub struct NewLink<'a> {
    /// The owner.
    pub owner: &'a str,
    /// The URL.
    pub target: &'a Target<'a>,
    /// An alias to use instead of a code.
    pub alias: Option<Code>,
    /// When the link stops working.
    pub expires: Option<Time>,
    /// Creates a separate link, even if the owner already has one for this URL.
    pub unique: bool,
    /// Identifies the request, so that a repetition gets the same response.
    pub request: Option<IdempotencyKey<'a>>,
}

impl NewLink<'_> {
    /// Whether the link is shared: an owner has at most one link for a URL that has no alias and no expiry,
    /// and is not `unique`.
    #[must_use]
    pub const fn is_shared(&self) -> bool {
        self.alias.is_none() && self.expires.is_none() && !self.unique
    }

    /// Whether `link`, which has the requested alias, is what this request describes.
    ///
    /// An earlier attempt at the request may have created it without storing its response. Its expiry is then
    /// earlier than the requested one. So for a request with an idempotency key, the lifetimes are compared.
    pub(super) fn is_satisfied_by(&self, link: &Link, now: Time) -> bool {
        let has_same_lifetime = match (link.expires, self.expires) {
            (None, None) => true,
            (Some(stored), Some(requested)) => {
                let stored_lifetime = seconds(stored).saturating_sub(seconds(link.created));
                let requested_lifetime = seconds(requested).saturating_sub(seconds(now));
                self.request.is_some() && stored_lifetime == requested_lifetime
            }
            _ => false,
        };

        let is_same_link = *link.owner == *self.owner && renormalize(&link.url) == self.target.as_str();
        is_same_link && link.is_live(now) && has_same_lifetime
    }
}

/// A link of an imported file, with its details.
#[derive(Clone, Debug)]
pub struct ImportedLink<'a> {
    /// The owner.
    pub owner: &'a str,
    /// The URL.
    pub target: Target<'a>,
    /// An alias to use instead of a code.
    pub alias: Option<Code>,
    /// When the link was first created, which may be long ago.
    pub created: Time,
    /// When the link stops working.
    pub expires: Option<Time>,
    /// The title; empty if the link has none.
    pub title: &'a str,
    /// Whether the query of a request is added to the URL.
    pub passes_query: bool,
}

impl ImportedLink<'_> {
    /// The request that creates the link, without its details.
    #[must_use]
    pub const fn as_new(&self) -> NewLink<'_> {
        NewLink {
            owner: self.owner,
            target: &self.target,
            alias: self.alias,
            expires: self.expires,
            unique: false,
            request: None,
        }
    }

    /// The change that gives the link its details; `None` if it has none.
    #[must_use]
    pub fn details(&self) -> Option<Change<'_>> {
        let has_details = !self.title.is_empty() || self.passes_query;
        has_details.then_some(Change {
            target: None,
            title: Some(self.title),
            passes_query: Some(self.passes_query),
        })
    }
}

/// Identifies a request when it is repeated within [`IdempotencyKey::RETENTION_SECS`] seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdempotencyKey<'a> {
    /// A key that the client chooses, unique among those of the owner.
    pub key: &'a str,
    /// A digest of all parameters. The same key with another digest gives [`Created::RequestDiffers`].
    pub digest: u64,
}

impl IdempotencyKey<'_> {
    /// How long a request is remembered, in seconds: a day.
    pub const RETENTION_SECS: u64 = 86_400;
}

/// The result of a request to create a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "this has the code of the link, or says why none was created"]
pub enum Created {
    /// The link was created, with a code that was never used before.
    New(Code),
    /// The owner already had the link.
    Same(Code),
    /// The alias is or was used by a link, or it is an assigned code.
    AliasTaken,
    /// The key of the request was used for a different request.
    RequestDiffers,
}

impl Created {
    /// The code of the link, if there is one.
    #[must_use]
    pub const fn code(&self) -> Option<Code> {
        match self {
            Self::New(code) | Self::Same(code) => Some(*code),
            Self::AliasTaken | Self::RequestDiffers => None,
        }
    }

    /// The response to a request whose idempotency key was used before, for the link `code`. `was_new` says
    /// whether the first request created that link.
    #[cfg(any(feature = "disk", feature = "redis", feature = "scylla"))]
    pub(super) const fn replayed(code: Code, has_same_digest: bool, was_new: bool) -> Self {
        if !has_same_digest {
            Self::RequestDiffers
        } else if was_new {
            Self::New(code)
        } else {
            Self::Same(code)
        }
    }
}

backends::capability! {
    /// Describes how a backend differs from others.
    pub struct Capability {
        /// The name of the backend in errors.
        pub backend: &'static str,
        /// Whether acknowledged writes survive a crash of the process and of the machine.
        pub durable: bool = false,
    }
}

// `contract!` declares a trait as it is written, and a macro of the same name. `DynStore` below uses that
// macro to repeat the methods: `declared` declares them with boxed futures, `boxed` implements those by
// calling the trait, and `forwarded` implements the trait for `Arc<dyn DynStore>`.
backends::contract! {
    /// Stores links.
    ///
    /// A backend needs three things: unique numbers, from which [`Numbering`](super::Numbering) makes codes
    /// (gaps are fine); an entry for each code that can be claimed once; and an entry for each owner and URL
    /// that can be claimed once. If the backend cannot change these in one step, it takes a number, claims
    /// the entry for owner and URL, and leaves a gap if another request was faster.
    pub trait Store: fmt::Debug + Send + Sync + 'static {
        /// Describes how the backend differs from others.
        fn capability(&self) -> Capability;

        /// Creates a link, or finds the one that the owner has. If several callers request the same link at
        /// once, one gets [`Created::New`], and all get the same code.
        ///
        /// Not cancel safe: a dropped call may have created the link.
        ///
        /// # Errors
        ///
        /// Fails if the backend is not available, and with [`Overloaded`](ErrorKind::Overloaded) if its space
        /// or its codes are used up.
        fn create(&self, new: &NewLink<'_>, now: Time) -> impl Future<Output = Result<Created>> + Send;

        /// Creates different links in this order, and returns for each what [`create`](Self::create) would.
        /// The new ones get their details, and the others stay as they are. Pass a few thousand links at most.
        ///
        /// Not cancel safe: a failed or dropped call may have created any of the links, possibly without its
        /// details or its entry in the list. A repetition adds that entry, and creates a link twice only if it
        /// expires and has no alias.
        ///
        /// # Errors
        ///
        /// As for [`create`](Self::create) and [`change`](Self::change).
        fn import(&self, links: &[ImportedLink<'_>]) -> impl Future<Output = Result<Vec<Created>>> + Send;

        /// The link of a code, even if it has expired or was removed. Cancel safe.
        ///
        /// # Errors
        ///
        /// Fails if the backend is not available, or was closed.
        fn find(&self, code: &Code) -> impl Future<Output = Result<Option<Arc<Link>>>> + Send;

        /// Removes a link and its clicks; returns `false` if `owner` has no link with this code.
        ///
        /// Not cancel safe, but safe to repeat.
        ///
        /// # Errors
        ///
        /// Fails if the backend is not available, or was closed.
        fn remove(&self, code: &Code, owner: &str) -> impl Future<Output = Result<bool>> + Send;

        /// Lists up to `limit` links of `owner`, the newest first, without removed ones. With `after`, the
        /// list continues behind that code. Cancel safe.
        ///
        /// # Errors
        ///
        /// Fails if the backend is not available, or was closed.
        fn list(
            &self,
            owner: &str,
            after: Option<&Code>,
            limit: usize,
        ) -> impl Future<Output = Result<Vec<Arc<Link>>>> + Send;

        /// The link of a code with its details, even if it has expired or was removed. Cancel safe.
        ///
        /// # Errors
        ///
        /// Fails if the backend is not available, or was closed.
        fn find_detailed(&self, code: &Code) -> impl Future<Output = Result<Option<Arc<DetailedLink>>>> + Send;

        /// What [`find_detailed`](Self::find_detailed) returns for each code, without a round trip for each
        /// and without a cache. Pass a few thousand codes at most. Cancel safe.
        ///
        /// # Errors
        ///
        /// Fails if the backend is not available, or was closed.
        fn find_many(&self, codes: &[Code]) -> impl Future<Output = Result<Vec<Option<Arc<DetailedLink>>>>> + Send;

        /// Changes a link; returns `false` if `owner` has no link with this code. From then on, a link with
        /// another URL is separate: a request for the old or the new URL gets another code.
        ///
        /// Not cancel safe, but safe to repeat.
        ///
        /// # Errors
        ///
        /// Fails if the backend is not available, or was closed; with [`Unsupported`](ErrorKind::Unsupported) on
        /// CQL if the table for details is missing, and the user may not create it.
        fn change(
            &self,
            code: &Code,
            owner: &str,
            change: &Change<'_>,
        ) -> impl Future<Output = Result<bool>> + Send;

        /// Makes the alias of a removed link available again; returns `false` if `owner` has removed no link
        /// with this alias. Codes stay assigned for ever.
        ///
        /// Not cancel safe, but safe to repeat.
        ///
        /// # Errors
        ///
        /// Fails if the backend is not available, or was closed.
        fn free(&self, alias: &Code, owner: &str) -> impl Future<Output = Result<bool>> + Send;

        /// Lists up to `limit` links of `owner` that have each word of `text` in their code, URL or title,
        /// ignoring case and accents, the newest first, without removed ones. With `after`, the list continues
        /// behind that code. Cancel safe.
        ///
        /// # Errors
        ///
        /// Fails if the backend is not available, or was closed.
        fn search(
            &self,
            owner: &str,
            text: &str,
            after: Option<&Code>,
            limit: usize,
        ) -> impl Future<Output = Result<Vec<Arc<DetailedLink>>>> + Send;

        /// The names of all owners that have links, in any order; it may include owners that have none left.
        /// This may read all keys of the backend. Cancel safe.
        ///
        /// # Errors
        ///
        /// Fails if the backend is not available, or was closed.
        fn owners(&self) -> impl Future<Output = Result<Vec<Box<str>>>> + Send;

        /// Gives all links of `from` that were not removed to `to`, which is another owner, and returns their
        /// number. They keep their codes, details and clicks, and their order among themselves. They are
        /// separate links from then on: a request for one of their URLs gets another code.
        ///
        /// Not cancel safe, but safe to repeat: the next call moves the remaining links.
        ///
        /// # Errors
        ///
        /// Fails if the backend is not available, or was closed.
        fn reassign(&self, from: &str, to: &str) -> impl Future<Output = Result<u64>> + Send;

        /// Identifies these links among all others, including those with the same name on another server;
        /// `None` if they are not on a server.
        fn identity(&self) -> Option<u32>;

        /// Checks that the backend is available. Cancel safe.
        ///
        /// # Errors
        ///
        /// Returns an error if the backend cannot serve requests now.
        fn health(&self) -> impl Future<Output = Result<()>> + Send;

        /// Closes the store. Cancel safe.
        ///
        /// # Errors
        ///
        /// Fails if the backend is not available, or was closed.
        fn close(&self) -> impl Future<Output = Result<()>> + Send;
    }
}

backends::contract! {
    /// Stores the clicks on links.
    pub trait ClickStore: fmt::Debug + Send + Sync + 'static {
        /// Adds a batch of clicks and its totals. A batch that was added before is ignored, however late it
        /// arrives and whichever process sends it. The caller sends the batches of a writer in order: the
        /// next one only after this call has succeeded.
        ///
        /// Not cancel safe, but safe to repeat.
        ///
        /// # Errors
        ///
        /// Fails if the backend is not available, or was closed.
        fn add(&self, batch: &Batch) -> impl Future<Output = Result<()>> + Send;

        /// The clicks on `code` from `hour` on, in hours since 1970. Cancel safe.
        ///
        /// # Errors
        ///
        /// Fails if the backend is not available, or was closed.
        fn clicks(&self, code: &Code, hour: u32) -> impl Future<Output = Result<Vec<Clicks>>> + Send;

        /// The sums of all clicks on each code. Pass a few thousand codes at most. Cancel safe.
        ///
        /// # Errors
        ///
        /// Fails if the backend is not available, or was closed.
        fn click_counts(&self, codes: &[Code]) -> impl Future<Output = Result<Vec<ClickCounts>>> + Send;

        /// The totals of all clicks in the store. Cancel safe.
        ///
        /// # Errors
        ///
        /// Fails if the backend is not available, or was closed.
        fn totals(&self) -> impl Future<Output = Result<ClickTotals>> + Send;
    }
}

/// The object-safe twin of [`Store`] and [`ClickStore`], for a backend that is chosen at run time. Every type
/// that implements both also implements it.
pub trait DynStore: fmt::Debug + Send + Sync + 'static {
    Store!(declared);
    ClickStore!(declared);
}

impl<S: Store + ClickStore> DynStore for S {
    Store!(boxed);
    ClickStore!(boxed);
}

impl Store for Arc<dyn DynStore> {
    Store!(forwarded);
}

impl ClickStore for Arc<dyn DynStore> {
    ClickStore!(forwarded);
}

/// The error for a store that has no code left for another link.
#[cold]
pub(super) fn full(backend: &'static str) -> Error {
    Error::new(
        ErrorKind::Overloaded,
        backend,
        "create",
        "cannot create a link: all codes are in use",
    )
}
