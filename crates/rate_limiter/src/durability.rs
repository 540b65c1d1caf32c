//! Refuses quotas of a day or more on a server that would forget their usage, in a crash or by eviction.
//!
//! A plan can bring such a quota with any request, so the store asks its server when it first sees one, and keeps the
//! verdict. Shorter quotas refill before a loss matters, and never cause a check.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use backends::{ErrorKind, Result};
use parking_lot::Mutex;
use tokio::{sync::OnceCell, time::Instant};

use crate::{Limit, store::BoxFuture};

/// What a refusal says that the server loses.
pub(crate) const LONG_QUOTAS: &str = "the usage of quotas of a day or more";

/// How often a server is asked until it passes, so that repairing it needs no restart of this process.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A store's verdict on its server.
#[derive(Default)]
pub(crate) struct Durability {
    has_passed: AtomicBool,
    /// Requests wait for the first verdict. Later, only the request that renews it does.
    verdict: OnceCell<Mutex<Verdict>>,
}

struct Verdict {
    result: Result<()>,
    asked_at: Instant,
}

/// A server whose settings decide whether it keeps usage.
pub(crate) trait Settings: Sync {
    /// Checks the settings. Returns `None` if the server does not reply, which must not count as a pass.
    fn check(&self) -> impl Future<Output = Option<Result<()>>> + Send;
}

impl Durability {
    /// Fails if `limit` has a quota that `server` would lose. Cancel safe.
    pub(crate) async fn check(&self, server: &impl Settings, limit: &Limit) -> Result<()> {
        if self.has_passed.load(Ordering::Relaxed) || !limit.has_long_quota() {
            return Ok(());
        }

        // The box keeps the future of every decision small.
        let verdict: BoxFuture<'_, _> = Box::pin(self.current_verdict(server));
        verdict.await
    }

    async fn current_verdict(&self, server: &impl Settings) -> Result<()> {
        let ask_first = || async {
            // A request to a server that does not reply fails by itself, as an outage.
            let result = self.ask(server).await.unwrap_or(Ok(()));
            let asked_at = Instant::now();
            Mutex::new(Verdict { result, asked_at })
        };
        let verdict = self.verdict.get_or_init(ask_first).await;

        let is_due = verdict.lock().claim_recheck();
        if is_due && let Some(result) = self.ask(server).await {
            verdict.lock().result = result;
        }
        verdict.lock().result.clone()
    }

    async fn ask(&self, server: &impl Settings) -> Option<Result<()>> {
        let result = server.check().await?;
        self.has_passed.fetch_or(result.is_ok(), Ordering::Relaxed);
        Some(result)
    }
}

impl Verdict {
    /// Returns `true` once in each [`RECHECK_INTERVAL`].
    fn claim_recheck(&mut self) -> bool {
        let is_due = self.asked_at.elapsed() >= RECHECK_INTERVAL;
        if is_due {
            self.asked_at = Instant::now();
        }
        is_due
    }
}

/// A user without the permission for the health check gets a reply, too.
pub(crate) fn has_replied(health: &Result<()>) -> bool {
    health
        .as_ref()
        .err()
        .is_none_or(|error| error.kind() == ErrorKind::Config)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use backends::{Error, conformance::done};
    use tokio::time::advance;

    use super::*;

    /// A server that is safe, unsafe, or with `None` silent.
    #[derive(Default)]
    struct Server {
        is_safe: Mutex<Option<bool>>,
        checks: AtomicU32,
    }

    impl Settings for Server {
        async fn check(&self) -> Option<Result<()>> {
            self.checks.fetch_add(1, Ordering::Relaxed);
            tokio::task::yield_now().await;

            let is_safe = (*self.is_safe.lock())?;
            Some(is_safe.then_some(()).ok_or_else(|| Error::permanent("unsafe")))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_is_asked_once_a_second_until_it_passes() {
        let (durability, server) = (Durability::default(), Server::default());
        let limit: Limit = done("10/s and 1000/month".parse());
        let is_accepted = async || durability.check(&server, &limit).await.is_ok();

        // The server's state, whether requests go on to it, and how often it has been asked.
        for (is_safe, expected, checks) in [
            (None, true, 1),
            (Some(false), false, 2),
            (None, false, 3),
            (Some(true), true, 4),
            (Some(true), true, 4),
        ] {
            *server.is_safe.lock() = is_safe;
            for _ in 0..3 {
                assert_eq!(is_accepted().await, expected, "{is_safe:?}");
            }

            assert_eq!(server.checks.load(Ordering::Relaxed), checks, "{is_safe:?}");
            advance(RECHECK_INTERVAL).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_first_requests_share_one_refusal() {
        let (durability, server) = (Durability::default(), Server::default());
        *server.is_safe.lock() = Some(false);
        let limit: Limit = done("1000/month".parse());

        let check = || durability.check(&server, &limit);
        let (first, second) = tokio::join!(check(), check());
        assert!(first.is_err() && second.is_err());
        assert_eq!(server.checks.load(Ordering::Relaxed), 1);
    }
}
