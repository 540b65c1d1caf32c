//! A state with any number of followers: each gets the whole state first, then the changes.

use std::{fmt, sync::Arc};

use tokio::sync::watch;

/// The newest state, for any number of followers. `S` is the type of the state, and `C` that of a change.
///
/// A follower gets the whole state first, and then each change. A follower that is too slow for a change gets
/// the whole state again, so no queue of old states builds up, and a stalled follower costs the others
/// nothing.
///
/// ```
/// # let runtime = tokio::runtime::Builder::new_current_thread().build()?;
/// # runtime.block_on(async {
/// use service::{Followed, Update};
///
/// let score: Followed<str, str> = Followed::new();
/// score.show("1:0");
/// let mut follower = score.follow();
/// assert!(matches!(follower.next().await, Some(Update::State(state)) if &*state == "1:0"));
/// score.advance("1:1", "the guests scored");
/// assert!(matches!(follower.next().await, Some(Update::Change(change)) if &*change == "the guests scored"));
/// # });
/// # Ok::<(), std::io::Error>(())
/// ```
pub struct Followed<S: ?Sized, C: ?Sized>(watch::Sender<Revision<S, C>>);

/// What followers watch.
struct Revision<S: ?Sized, C: ?Sized> {
    /// Counts the states, so that a follower knows whether it has missed one.
    version: u64,
    state: Option<Arc<S>>,
    /// What changed since the state of the previous version.
    change: Option<Arc<C>>,
}

/// A follower of a [`Followed`] state.
pub struct Follower<S: ?Sized, C: ?Sized> {
    revisions: watch::Receiver<Revision<S, C>>,
    /// The version of the state that it has received last.
    seen_version: Option<u64>,
}

/// What a follower receives.
#[derive(Debug, PartialEq, Eq)]
pub enum Update<S: ?Sized, C: ?Sized> {
    /// The whole state.
    State(Arc<S>),
    /// The change since the last update.
    Change(Arc<C>),
}

impl<S: ?Sized, C: ?Sized> Followed<S, C> {
    /// Starts without a state: followers wait for the first one.
    #[must_use]
    pub fn new() -> Self {
        Self(watch::Sender::new(Revision {
            version: 0,
            state: None,
            change: None,
        }))
    }

    /// Replaces the state, and sends it to all followers.
    pub fn show(&self, state: impl Into<Arc<S>>) {
        self.set(state.into(), None);
    }

    /// Sends `change` to followers that have the previous state, and `state`, which includes the change, to
    /// all others.
    pub fn advance(&self, state: impl Into<Arc<S>>, change: impl Into<Arc<C>>) {
        self.set(state.into(), Some(change.into()));
    }

    /// The newest state; `None` before the first.
    #[must_use]
    pub fn state(&self) -> Option<Arc<S>> {
        self.0.borrow().state.clone()
    }

    /// The number of followers.
    #[must_use]
    pub fn followers(&self) -> usize {
        self.0.receiver_count()
    }

    /// Adds a follower, which gets the newest state first.
    #[must_use]
    pub fn follow(&self) -> Follower<S, C> {
        let mut revisions = self.0.subscribe();
        // A new receiver counts the current value as seen. This makes the first `next` return it.
        revisions.mark_changed();
        Follower {
            revisions,
            seen_version: None,
        }
    }

    fn set(&self, state: Arc<S>, change: Option<Arc<C>>) {
        self.0.send_modify(|revision| {
            // The first state has no previous one to which a change could apply.
            let change = if revision.state.is_some() { change } else { None };
            *revision = Revision {
                version: revision.version + 1,
                state: Some(state),
                change,
            };
        });
    }
}

impl<S: ?Sized, C: ?Sized> Follower<S, C> {
    /// The next update; `None` once the last clone of the [`Followed`] is dropped.
    ///
    /// Cancel safe: a dropped call loses nothing.
    pub async fn next(&mut self) -> Option<Update<S, C>> {
        loop {
            self.revisions.changed().await.ok()?;
            if let Some(update) = self.take_update() {
                return Some(update);
            }
        }
    }

    /// `None` while there is no state yet.
    fn take_update(&mut self) -> Option<Update<S, C>> {
        let revision = self.revisions.borrow_and_update();
        let state = revision.state.as_ref()?;

        // A change is of use only to a follower that has the state just before it.
        let has_previous_state = self.seen_version == Some(revision.version - 1);
        self.seen_version = Some(revision.version);

        Some(match &revision.change {
            Some(change) if has_previous_state => Update::Change(Arc::clone(change)),
            _ => Update::State(Arc::clone(state)),
        })
    }
}

impl<S: ?Sized, C: ?Sized> Clone for Followed<S, C> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S: ?Sized, C: ?Sized> Default for Followed<S, C> {
    fn default() -> Self {
        Self::new()
    }
}

impl<S: ?Sized, C: ?Sized> fmt::Debug for Followed<S, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Followed")
            .field("followers", &self.followers())
            .finish_non_exhaustive()
    }
}

impl<S: ?Sized, C: ?Sized> fmt::Debug for Follower<S, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Follower")
            .field("seen_version", &self.seen_version)
            .finish_non_exhaustive()
    }
}
