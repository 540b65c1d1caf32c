//! The rule by which consumers, handoffs, reactors and saga engines report their health.
//!
//! A health check fails if the backend rejects our requests ([`Refusal`]), or if work is waiting and none has
//! succeeded for [`PERIOD`] ([`Progress`]). It does not matter whether the calls fail, hang or are never made.
//! Any success clears the failure. Work that is postponed is not waiting, and neither is a call that is still
//! running, so a long call with nothing behind it is healthy.
//!
//! All times are durations since an origin that the caller chooses.

use std::{
    fmt::Display,
    hash::{DefaultHasher, Hash, Hasher},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use crate::{Error, ErrorKind, Result};

/// How long work can be queued without any success before the health check fails. This is also how long a
/// rejected request keeps the check failing if no other request follows.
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
/// A key identifies work that can fail independently of other work, such as a record's key, an event's stream
/// or a saga's id. Work without a key uses its own id.
#[derive(Debug, Default)]
pub struct Progress {
    /// Whether a success would change nothing in `attempts`, and so need not take the lock.
    is_steady: AtomicBool,
    /// The time of the latest success, in milliseconds.
    last_success_ms: AtomicU64,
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

    /// Records that the backend has rejected a request. Do not record errors that affect only this request, or
    /// errors that the health check detects by querying the backend itself.
    pub fn refused(&self, now: Duration, error: &Error) {
        let mut latest = lock(&self.latest);
        *latest = Some((now, error.clone()));
        self.is_set.store(true, Ordering::Relaxed);
    }

    /// Checks that the latest request was accepted. A rejection expires after [`PERIOD`], because a service
    /// that fails its readiness check gets no traffic, and so would never try again.
    ///
    /// # Errors
    ///
    /// Returns the latest request's error if it was rejected.
    pub fn check(&self, now: Duration) -> Result<()> {
        match &*lock(&self.latest) {
            Some((at, error)) if now.abs_diff(*at) < PERIOD => Err(error.clone()),
            _ => Ok(()),
        }
    }
}

impl Progress {
    /// Records that an attempt has succeeded.
    pub fn succeeded(&self, now: Duration, key: &(impl Hash + ?Sized)) {
        // Reading first limits the writes to this shared cache line to one per millisecond.
        let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        if self.last_success_ms.load(Ordering::Relaxed) < now_ms {
            self.last_success_ms.fetch_max(now_ms, Ordering::Relaxed);
        }

        if self.is_steady.load(Ordering::Relaxed) {
            return;
        }

        let mut attempts = lock(&self.attempts);
        attempts.failures = None;
        attempts.succeeded = attempts.succeeded.with(key);
        self.is_steady
            .store(attempts.succeeded == Keys::Several, Ordering::Relaxed);
    }

    /// Records that an attempt has failed. `failing_since` is the time at which this piece of work first failed.
    /// A postponement is not a failure.
    pub fn failed(
        &self,
        now: Duration,
        failing_since: Duration,
        key: &(impl Hash + ?Sized),
        reason: impl Display,
    ) {
        if self.fails_alone(failing_since) {
            return;
        }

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

    /// Returns `true` if other work succeeded at least a full period after `failing_since`, which shows that
    /// this failure is isolated. Without this exception, two dead endpoints would look like an outage whenever
    /// traffic is low.
    pub fn fails_alone(&self, failing_since: Duration) -> bool {
        self.last_success().saturating_sub(failing_since) >= PERIOD
    }

    /// Moves recorded times that are later than `now` back to it. Call this if your clock can be set back, because a
    /// success in the future would hide all failures until then.
    pub fn clamp_to(&self, now: Duration) {
        let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        self.last_success_ms.fetch_min(now_ms, Ordering::Relaxed);
        if let Some(failures) = &mut lock(&self.attempts).failures {
            failures.first_at = failures.first_at.min(now);
            failures.last_at = failures.last_at.min(now);
        }
    }

    /// Records that no failed work remains, for example because it was abandoned or moved to another process.
    /// Its failures no longer count towards the health check.
    pub fn settled(&self) {
        if !self.is_steady.load(Ordering::Relaxed) {
            lock(&self.attempts).failures = None;
        }
    }

    /// Checks that work still succeeds. `worker` names the component in the error message.
    ///
    /// `waiting_since` is when work became ready but could not start, for example because all slots are busy.
    /// Do not count work that is waiting for a delay, a throttle, or earlier work of the same key.
    ///
    /// # Errors
    ///
    /// Returns [`Unavailable`](ErrorKind::Unavailable) if nothing has succeeded for [`PERIOD`] while work was
    /// queued or attempts kept failing. Failures of a single key do not count if another key has succeeded
    /// before.
    pub fn check(
        &self,
        now: Duration,
        waiting_since: Option<Duration>,
        backend: &'static str,
        worker: impl Display,
    ) -> Result<()> {
        let attempts = lock(&self.attempts);
        let waited = waiting_since.map_or(Duration::ZERO, |since| {
            now.saturating_sub(since.max(self.last_success()))
        });

        let (lasted, cause) = match attempts.outage() {
            Some(outage) => outage,
            None if waited >= PERIOD => (
                waited,
                "work is waiting, but calls are hanging, failing or not being made",
            ),
            None => return Ok(()),
        };

        let seconds = lasted.as_secs();
        let text = format!("no attempt by {worker} has succeeded in the last {seconds} s: {cause}");
        Err(Error::new(ErrorKind::Unavailable, backend, "health", text))
    }

    fn last_success(&self) -> Duration {
        Duration::from_millis(self.last_success_ms.load(Ordering::Relaxed))
    }
}

impl Attempts {
    /// If the failures suggest an outage, returns how long they have lasted and the latest reason.
    fn outage(&self) -> Option<(Duration, &str)> {
        let failures = self.failures.as_ref()?;
        let lasted = failures.last_at.saturating_sub(failures.first_at);

        let has_other_keys = self.succeeded != Keys::None && self.succeeded != failures.keys;
        let is_one_bad_key = failures.keys != Keys::Several && has_other_keys;
        (lasted >= PERIOD && !is_one_bad_key).then_some((lasted, &failures.last_reason))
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
    use std::collections::HashMap;

    use super::*;

    /// Whether the check passes after `events`. `a+` is a success of the key `a`, `a-` is a failure, and `.`
    /// lets half a period pass. From `?` on, work is waiting to be started.
    fn is_healthy_after(events: &str) -> bool {
        let progress = Progress::default();
        let mut now = Duration::ZERO;
        let mut failing_since = HashMap::new();
        let mut waiting_since = None;

        for event in events.split(' ') {
            match event.split_at(1) {
                (key, "+") => {
                    failing_since.remove(key);
                    progress.succeeded(now, key);
                }
                (key, "-") => progress.failed(now, *failing_since.entry(key).or_insert(now), key, "down"),
                ("?", "") => waiting_since = Some(now),
                (".", "") => now += PERIOD / 2,
                _ => progress.settled(),
            }
        }
        progress.check(now, waiting_since, "memory", "the worker").is_ok()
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
    fn keys_that_fail_a_whole_period_before_a_success_are_no_outage_and_hide_none() {
        assert!(is_healthy_after("a- b- . . c+ a- b- . . a- b-"));
        assert!(!is_healthy_after("a- b- . c+ a- b- . . a- b-"));
        assert!(!is_healthy_after("a- b- . . c+ c- . . a- c-"));
    }

    #[test]
    fn work_that_is_not_started_fails_the_check_after_a_period_without_success() {
        for events in ["? . .", "a+ b+ ? . .", "? . a+ . ."] {
            assert!(!is_healthy_after(events), "{events}");
        }
        for events in [". . . .", ". . . ? .", "? . a+ .", "? . . . a+"] {
            assert!(is_healthy_after(events), "{events}");
        }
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
