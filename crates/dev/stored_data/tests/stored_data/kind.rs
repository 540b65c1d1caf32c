//! A *kind* of stored data: where it is, which releases have it, and how it is written and checked.

use std::pin::Pin;

use stored_data::{NEXT, Release};

use crate::{Result, site::Location};

/// Where data are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Medium {
    /// Single files and directories of the archive.
    Files,
    /// The directory `disk`, which all patterns share, as they do in a service.
    Disk,
    /// The append-only file `redis.aof`.
    Redis,
    /// The dump `postgres.sql`.
    Postgres,
}

impl Medium {
    pub(crate) const ALL: [Self; 4] = [Self::Files, Self::Disk, Self::Redis, Self::Postgres];
    pub(crate) const BACKENDS: &[Self] = &[Self::Disk, Self::Redis, Self::Postgres];
    pub(crate) const SERVERS: &[Self] = &[Self::Redis, Self::Postgres];

    /// The name that files in the archives use.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Files => "files",
            Self::Disk => "disk",
            Self::Redis => "redis",
            Self::Postgres => "postgres",
        }
    }

    /// The first release whose archive has this medium.
    const fn since(self) -> &'static str {
        match self {
            Self::Files | Self::Redis => "760baa3",
            Self::Disk => "fb60be5",
            Self::Postgres => "b49eeb1d",
        }
    }
}

/// A writer or a check.
pub(crate) type Step = Box<dyn Fn(&Location) -> Pin<Box<dyn Future<Output = Result> + '_>> + Send + Sync>;

pub(crate) struct Kind {
    pub(crate) name: String,
    pub(crate) media: &'static [Medium],
    pub(crate) check: Step,
    pub(crate) writers: Vec<Step>,
    /// Given the time at which the data were written, returns when they expire; both in Unix seconds.
    pub(crate) expiry: Option<fn(u64) -> u64>,
    since: &'static str,
    last: Option<&'static str>,
}

impl Kind {
    /// Creates a kind that the archives have from the release `since` on.
    ///
    /// `check` asserts what the data hold, and that the library can go on working with them.
    pub(crate) fn new(
        name: &str,
        since: &'static str,
        media: &'static [Medium],
        check: impl AsyncFn(&Location) -> Result + Copy + Send + Sync + 'static,
    ) -> Self {
        Self {
            name: name.to_owned(),
            media,
            check: boxed(check),
            writers: Vec::new(),
            expiry: None,
            since,
            last: None,
        }
    }

    /// Adds a writer, which stands for one process. Its tasks are dropped when it returns, which leaves their work
    /// unfinished.
    pub(crate) fn written_by(
        mut self,
        write: impl AsyncFn(&Location) -> Result + Copy + Send + Sync + 'static,
    ) -> Self {
        self.writers.push(boxed(write));
        self
    }

    /// Declares that no release after `commit` writes these data.
    pub(crate) fn last_written_by(mut self, commit: &'static str) -> Self {
        self.last = Some(commit);
        self
    }

    pub(crate) fn expires(mut self, expiry: fn(u64) -> u64) -> Self {
        self.expiry = Some(expiry);
        self
    }

    pub(crate) fn is_unreleased(&self) -> bool {
        self.since == NEXT
    }

    /// Whether the archive of `release` has these data on `medium`.
    pub(crate) fn is_in(&self, release: &Release, medium: Medium) -> bool {
        let has_medium = !release.is_before(medium.since()) && self.media.contains(&medium);
        let is_written = self
            .last
            .is_none_or(|last| release.commit == last || release.is_before(last));
        has_medium && is_written && release.has_format_of(self.since)
    }
}

fn boxed(step: impl AsyncFn(&Location) -> Result + Copy + Send + Sync + 'static) -> Step {
    Box::new(move |location| Box::pin(async move { step(location).await }))
}
