//! Follows the current master through Redis Sentinel: processes that monitor a master, and know its successor
//! after a failover.
//!
//! A replaced master goes on acknowledging writes until a sentinel tells it of the failover, which takes ten
//! seconds or more. Those writes are lost. So it is not enough to ask when connecting: a [`Watcher`] keeps
//! asking all sentinels (`sentinel/query.rs`), and weighs their reports (`sentinel/reports.rs`). Each
//! connection is given up when the [`Term`] of its master ends.

use std::{
    future::pending,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use tokio::{
    runtime::{Handle, Id},
    sync::watch,
    task::JoinSet,
    time::{Instant, timeout_at},
};

use super::{
    endpoint::{Address, Settings},
    error::Failure,
    nodes_of,
};
use crate::{Config, ErrorKind, Retry};

mod query;
mod reports;

use query::Poller;
use reports::Reports;

/// How long a new watcher waits for a majority of the sentinels, before it believes fewer.
const MAX_MAJORITY_WAIT: Duration = Duration::from_secs(1);

/// The sentinels, and the name by which they know the master.
pub(super) struct Sentinels {
    config: Config,
    nodes: Vec<Address>,
    master: String,
    login: Option<(String, String)>,
    /// Whether the URL has the same login for the sentinels and the master.
    shares_login: bool,
    /// One for each runtime, since their tasks end with it.
    watchers: Mutex<Vec<Weak<Watcher>>>,
}

/// Keeps the reports of the sentinels up to date, until it is dropped.
pub(super) struct Watcher {
    runtime: Id,
    sentinels: Arc<Sentinels>,
    reports: watch::Receiver<Reports>,
    /// Until when the first reports may be incomplete.
    settled_at: Instant,
    _pollers: JoinSet<()>,
}

/// The time for which one server is the master. Without sentinels, it never ends.
pub(super) struct Term {
    pub(super) master: Address,
    watcher: Option<Arc<Watcher>>,
}

impl Sentinels {
    pub(super) fn new(config: &Config) -> Option<Arc<Self>> {
        let sentinel = config.sentinel()?;
        let login = sentinel
            .login()
            .map(|(user, password)| (user.to_owned(), password.to_owned()));

        Some(Arc::new(Self {
            config: config.clone(),
            nodes: nodes_of(config),
            master: sentinel.master.clone(),
            shares_login: login.is_some() && sentinel.login() == config.login(),
            login,
            watchers: Mutex::default(),
        }))
    }

    /// The watcher of the current runtime. It is started if there is none.
    pub(super) fn watcher(self: &Arc<Self>, settings: &Arc<Settings>) -> Arc<Watcher> {
        let runtime = Handle::current().id();
        let mut watchers = self.watchers.lock().unwrap_or_else(PoisonError::into_inner);
        watchers.retain(|watcher| watcher.strong_count() > 0);

        let mut running = watchers.iter().filter_map(Weak::upgrade);
        if let Some(watcher) = running.find(|watcher| watcher.runs_on(runtime)) {
            return watcher;
        }

        let (sender, reports) = watch::channel(Reports::new(self.nodes.len()));
        let mut pollers = JoinSet::new();
        for index in 0..self.nodes.len() {
            let poller = Poller {
                settings: Arc::clone(settings),
                sentinels: Arc::clone(self),
                index,
                reports: sender.clone(),
            };
            pollers.spawn(poller.run());
        }

        let watcher = Arc::new(Watcher {
            runtime,
            sentinels: Arc::clone(self),
            reports,
            // Most of the connect timeout has to remain for the master.
            settled_at: Instant::now() + MAX_MAJORITY_WAIT.min(settings.connect_timeout / 4),
            _pollers: pollers,
        });
        watchers.push(Arc::downgrade(&watcher));
        watcher
    }

    /// The logins to try in turn. A shared login follows `renew_login`, but that of the URL is kept because
    /// the password may have changed only on the master.
    fn logins(&self, settings: &Settings) -> Vec<(String, String)> {
        let renewed = settings
            .login()
            .filter(|login| self.shares_login && Some(login) != self.login.as_ref());
        renewed.into_iter().chain(self.login.clone()).collect()
    }
}

impl Watcher {
    /// The term of the current master. Waits for the first reports, and for the end of a promotion.
    pub(super) async fn current_term(self: Arc<Self>, deadline: Instant) -> Result<Term, Failure> {
        let mut receiver = self.reports.clone();
        loop {
            let now = Instant::now();
            let wake_at = {
                let reports = receiver.borrow_and_update();
                match (reports.master(), reports.paused_until(now)) {
                    (None, _) if reports.is_settled() || now >= deadline => {
                        let failure = reports.failure();
                        return Err(failure.unwrap_or_else(|| self.no_reply()));
                    }
                    (None, _) => deadline,
                    (Some(_), Some(_)) if now >= deadline => {
                        return Err(Failure::down("the sentinels are promoting a replica"));
                    }
                    (Some(_), Some(paused_until)) => paused_until.min(deadline),
                    (Some(_), None) if !reports.is_settled() && now < self.settled_at => self.settled_at,
                    (Some(master), None) => {
                        return Ok(Term {
                            master: master.clone(),
                            watcher: Some(Arc::clone(&self)),
                        });
                    }
                }
            };

            // The pollers end only with their runtime.
            if let Ok(Err(_)) = timeout_at(wake_at, receiver.changed()).await {
                return Err(self.no_reply());
            }
        }
    }

    /// Fails if the client would miss a failover because its sentinels reject it.
    pub(super) fn health(&self) -> Result<(), Failure> {
        let Some(cause) = self.reports.borrow().rejection() else {
            return Ok(());
        };
        let text = format!(
            "no sentinel accepts this client's connection, so the client would not notice a failover: {cause}"
        );
        Err(Failure::new(ErrorKind::Config, Retry::Never, text))
    }

    fn no_reply(&self) -> Failure {
        let addresses: Vec<_> = self.sentinels.nodes.iter().map(Address::to_string).collect();
        Failure::down(format!("no sentinel replies: {}", addresses.join(", ")))
    }

    /// The id of a runtime that has ended may be used again, so the pollers are checked too.
    fn runs_on(&self, runtime: Id) -> bool {
        self.runtime == runtime && self.reports.has_changed().is_ok()
    }
}

impl Term {
    /// The term of a server that no sentinels watch.
    pub(super) fn endless(master: Address) -> Self {
        Self {
            master,
            watcher: None,
        }
    }

    /// Returns when the sentinels name another master.
    pub(super) async fn ended(&self) -> Failure {
        self.wait_until(|reports| self.is_replaced(reports)).await;
        Failure::new(
            ErrorKind::Unavailable,
            Retry::Ambiguous,
            format!("the sentinels have replaced the master {}", self.master),
        )
    }

    /// Returns when the sentinels begin to promote a replica, which later writes would not reach. If that was
    /// missed, returns when the term has ended.
    pub(super) async fn ending(&self) {
        self.wait_until(|reports| {
            reports.paused_until(Instant::now()).is_some() || self.is_replaced(reports)
        })
        .await;
    }

    fn is_replaced(&self, reports: &Reports) -> bool {
        reports.master().is_some_and(|master| *master != self.master)
    }

    async fn wait_until(&self, condition: impl FnMut(&Reports) -> bool) {
        if let Some(watcher) = &self.watcher {
            let mut reports = watcher.reports.clone();
            if reports.wait_for(condition).await.is_ok() {
                return;
            }
        }
        pending::<()>().await;
    }
}
