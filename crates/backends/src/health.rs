//! The rule by which consumers, handoffs, reactors and saga engines report their health.
//!
//! A health check fails for one of two reasons: the backend refuses us ([`Refusal`]), or work is due and none
//! of it succeeds any more ([`Progress`]). Any success clears either. Both only look at recorded results, so
//! work that is postponed, queued or still running never counts as failed.
//!
//! All times are durations since an origin that the caller chooses.

use std::{
    fmt::Display,
    hash::{DefaultHasher, Hash, Hasher},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crate::{Error, ErrorKind, Result};

/// How long attempts have to fail without a success before that is reported, and how long a refusal is
/// reported if nothing else is tried.
pub const PERIOD: Duration = Duration::from_secs(30);

/// The latest result of one kind of request to a backend, such as appends. Use one for each kind, because a
/// full server still accepts some of them.
#[derive(Debug, Default)]
pub struct Refusal {
    /// Whether `latest` is set. It keeps the lock off the path of requests that succeed.
    is_set: AtomicBool,
    latest: Mutex<Option<(Duration, Error)>>,
}

/// The results of attempts to do work.
///
/// A key names work that fails on its own: the key of a record, the stream of an event, or the id of a saga.
/// Work without a key uses its own id.
#[derive(Debug, Default)]
pub struct Progress {
    /// Whether a success would change nothing in `attempts`, and so need not take the lock.
    is_steady: AtomicBool,
    attempts: Mutex<Attempts>,
}

#[derive(Debug, Default)]
struct Attempts {
    /// The keys that have ever succeeded.
    succeeded: Keys,
    /// The failures since the last success.
    failures: Option<Failures>,
}

#[derive(Debug)]
struct Failures {
    first_at: Duration,
    last_at: Duration,
    keys: Keys,
    last_reason: String,
}

/// A set of keys, of which the rule only needs to know whether it has more than one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Keys {
    #[default]
    None,
    One(u64),
    Several,
}

impl Refusal {
    /// Records that the backend has accepted a request.
    pub fn accepted(&self) {
        if self.is_set.load(Ordering::Relaxed) {
            let mut latest = lock(&self.latest);
            *latest = None;
            self.is_set.store(false, Ordering::Relaxed);
        }
    }

    /// Records that the backend has refused a request. Leave out errors that concern only this request, and
    /// those that the health check finds by asking the backend itself.
    pub fn refused(&self, now: Duration, error: &Error) {
        let mut latest = lock(&self.latest);
        *latest = Some((now, error.clone_without_source()));
        self.is_set.store(true, Ordering::Relaxed);
    }

    /// Checks that the latest request was accepted. A refusal expires after [`PERIOD`], because a service that
    /// fails its readiness check gets no traffic, and so would never try again.
    ///
    /// # Errors
    ///
    /// The error of the latest request.
    pub fn check(&self, now: Duration) -> Result<()> {
        match &*lock(&self.latest) {
            Some((at, error)) if now.abs_diff(*at) < PERIOD => Err(error.clone_without_source()),
            _ => Ok(()),
        }
    }
}

impl Progress {
    /// Records that an attempt has succeeded.
    pub fn succeeded(&self, key: &(impl Hash + ?Sized)) {
        if self.is_steady.load(Ordering::Relaxed) {
            return;
        }

        let mut attempts = lock(&self.attempts);
        attempts.failures = None;
        attempts.succeeded = attempts.succeeded.with(key);
        self.is_steady
            .store(attempts.succeeded == Keys::Several, Ordering::Relaxed);
    }

    /// Records that an attempt has failed. A postponement is not a failure.
    pub fn failed(&self, now: Duration, key: &(impl Hash + ?Sized), reason: impl Display) {
        let last_reason = reason.to_string();
        let mut attempts = lock(&self.attempts);
        let earlier = attempts.failures.as_ref();

        attempts.failures = Some(Failures {
            first_at: earlier.map_or(now, |failures| failures.first_at),
            last_at: now,
            keys: earlier.map_or(Keys::None, |failures| failures.keys).with(key),
            last_reason,
        });
        self.is_steady.store(false, Ordering::Relaxed);
    }

    /// Records that no failed work is left, for example because it was given up or has moved to another
    /// process. Its failures then neither fail the check nor add to later ones.
    pub fn settled(&self) {
        if !self.is_steady.load(Ordering::Relaxed) {
            lock(&self.attempts).failures = None;
        }
    }

    /// Checks that work still succeeds. `worker` is the subject of the error's text.
    ///
    /// # Errors
    ///
    /// [`Unavailable`](ErrorKind::Unavailable) with the latest reason, if attempts have kept failing for
    /// [`PERIOD`] without a success, unless they are all of one key and another key has succeeded before.
    pub fn check(&self, backend: &'static str, worker: impl Display) -> Result<()> {
        let attempts = lock(&self.attempts);
        let Some(failures) = &attempts.failures else {
            return Ok(());
        };

        let lasted = failures.last_at.saturating_sub(failures.first_at);
        let has_other_keys = attempts.succeeded != Keys::None && attempts.succeeded != failures.keys;
        if lasted < PERIOD || (failures.keys != Keys::Several && has_other_keys) {
            return Ok(());
        }

        let text = format!(
            "no attempt of {worker} has succeeded for {} s: {}",
            lasted.as_secs(),
            failures.last_reason
        );
        Err(Error::new(ErrorKind::Unavailable, backend, "health", text))
    }
}

impl Keys {
    fn with(self, key: &(impl Hash + ?Sized)) -> Self {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        let one = Self::One(hasher.finish());

        if self == Self::None || self == one {
            one
        } else {
            Self::Several
        }
    }
}

/// Every update is a single assignment, so the state is valid after a panic, too.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the check passes after `events`. `a+` is a success of the key `a`, `a-` is a failure, and `.`
    /// lets half a period pass.
    fn is_healthy_after(events: &str) -> bool {
        let progress = Progress::default();
        let mut now = Duration::ZERO;

        for event in events.split(' ') {
            match event.split_at(1) {
                (key, "+") => progress.succeeded(key),
                (key, "-") => progress.failed(now, key, "down"),
                (".", "") => now += PERIOD / 2,
                _ => progress.settled(),
            }
        }
        progress.check("memory", "the worker").is_ok()
    }

    #[test]
    fn the_check_fails_once_nothing_has_succeeded_for_the_period() {
        for events in [
            "a- . . a-",
            "a+ a- . . a-",
            "a+ b+ a- . b- . a-",
            "a- . . b- . . . .",
        ] {
            assert!(!is_healthy_after(events), "{events}");
        }
    }

    #[test]
    fn the_check_passes_while_work_succeeds_or_nothing_is_tried() {
        for events in [
            "a- . b-",
            "a- b- . . . .",
            "a- . . b- c+",
            "a+ b+ a- . . b- a+",
            "a- . c+ b- . a-",
            "a- . . b- settled",
            "a- . . settled b-",
        ] {
            assert!(is_healthy_after(events), "{events}");
        }
    }

    #[test]
    fn one_failing_key_among_others_is_no_failure() {
        assert!(is_healthy_after("b+ a- . . a- . . a-"));
        assert!(is_healthy_after("b+ a+ a- . . a-"));
    }

    #[test]
    fn a_refusal_counts_until_a_request_is_accepted_or_the_period_ends() {
        let refusal = Refusal::default();
        let full = Error::new(ErrorKind::Overloaded, "redis", "append", "out of memory");

        refusal.refused(PERIOD, &full);
        assert_eq!(refusal.check(PERIOD).unwrap_err().kind(), ErrorKind::Overloaded);
        assert!(refusal.check(PERIOD * 2).is_ok());

        refusal.accepted();
        assert!(refusal.check(PERIOD).is_ok());
    }
}
