//! Decides which server is the master, from what the sentinels have reported.
//!
//! Each failover has a higher *epoch* than the one before. A sentinel that is cut off from the others goes on
//! naming the old master, with the old epoch.
//!
//! Epochs can only be compared within one *deployment*: a master, its replicas and their sentinels. An
//! address in the URL may also lead to a sentinel of another deployment, or to one that is left over from an
//! earlier one. So the client first chooses a deployment by the number of its sentinels, and then its highest
//! epoch.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    Retry,
    redis::{endpoint::Address, error::Failure},
};

/// How long the last report of a sentinel counts after that has stopped replying. It cannot count for ever:
/// sentinels that are set up anew begin with epoch 0 again.
const REPORT_LIFETIME: Duration = Duration::from_mins(1);
/// The longest time for which requests wait for a promotion. It usually takes a second, but a sentinel waits
/// minutes for one that is stuck.
const MAX_PAUSE: Duration = Duration::from_secs(3);

/// What one sentinel says about the master.
#[derive(Clone, Debug)]
pub(super) struct Report {
    pub(super) master: Address,
    pub(super) epoch: u64,
    /// Whether the sentinel is promoting a replica, which it does not name yet.
    pub(super) is_promoting: bool,
    /// Whether the sentinel considers that master down.
    pub(super) is_down: bool,
    /// The servers of the sentinel's deployment, or `None` if the user may not list them.
    pub(super) servers: Option<Vec<Address>>,
}

/// The latest news from each sentinel, in the order of the URL, and the master that follows from them.
#[derive(Debug)]
pub(super) struct Reports {
    sources: Vec<Source>,
    master: Option<Address>,
    paused_until: Option<Instant>,
}

/// What is known about one sentinel. Before its first result, that is nothing.
#[derive(Clone, Debug, Default)]
struct Source {
    /// The last report, and its time.
    report: Option<(Report, Instant)>,
    /// Why the last query failed.
    failure: Option<Failure>,
    promoting_since: Option<Instant>,
}

/// How much a report is believed. Each field only decides between reports that are equal in those above it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    sentinels_of_deployment: usize,
    is_deployment_in_use: bool,
    is_deployment_alive: bool,
    epoch: u64,
    votes_for_master: usize,
    is_master_in_use: bool,
}

impl Reports {
    pub(super) fn new(sentinel_count: usize) -> Self {
        Self {
            sources: vec![Source::default(); sentinel_count],
            master: None,
            paused_until: None,
        }
    }

    /// Stores the result of a query to the sentinel at `index`, and decides again.
    pub(super) fn record(&mut self, index: usize, result: Result<Report, Failure>, now: Instant) {
        // The sentinel that happens to reply first must not win a tie.
        let in_use = self.master.clone().filter(|_| self.is_settled());

        let source = &mut self.sources[index];
        match result {
            Ok(report) => {
                let since = source.promoting_since.unwrap_or(now);
                source.promoting_since = report.is_promoting.then_some(since);
                source.report = Some((report, now));
                source.failure = None;
            }
            Err(failure) => source.failure = Some(failure),
        }

        let best = self.best_report(in_use.as_ref(), now).cloned();
        self.paused_until = best.as_ref().and_then(|best| self.end_of_pause(best));
        self.master = best.map(|best| best.master);
    }

    pub(super) fn master(&self) -> Option<&Address> {
        self.master.as_ref()
    }

    /// Until when the master should get no requests, because a replica is about to stop following it.
    pub(super) fn paused_until(&self, now: Instant) -> Option<Instant> {
        self.paused_until.filter(|until| now < *until)
    }

    /// Whether it is pointless to wait for further sentinels.
    pub(super) fn is_settled(&self) -> bool {
        let has_result = |source: &Source| source.report.is_some() || source.failure.is_some();
        self.is_majority(|report| self.master() == Some(&report.master))
            || self.sources.iter().all(has_result)
    }

    /// The most useful reason why a sentinel gives no report.
    pub(super) fn failure(&self) -> Option<Failure> {
        let failures = self.sources.iter().filter_map(|source| source.failure.clone());
        failures.reduce(|earlier, failure| failure.or_more_useful(Some(earlier)))
    }

    /// Whether the sentinel at `index` has rejected the last query, for example because of the login.
    pub(super) fn is_rejected_by(&self, index: usize) -> bool {
        let failure = self.sources[index].failure.as_ref();
        failure.is_some_and(|failure| failure.retry() == Retry::Never)
    }

    /// The reason why a sentinel rejects the client, if no other one would report a failover.
    pub(super) fn rejection(&self) -> Option<Failure> {
        let is_informed = self.sources.iter().any(Source::is_replying);
        self.failure()
            .filter(|failure| failure.retry() == Retry::Never && !is_informed)
    }

    /// The report with the highest [`Rank`]. Among equals, that of the first sentinel wins.
    fn best_report(&self, in_use: Option<&Address>, now: Instant) -> Option<&Report> {
        // A majority knows of every failover, since it takes one to elect a leader. Without one, the
        // sentinels that still reply may be those that have missed it.
        let needs_old_reports = !self.is_majority(|_| true);
        let mut reports = Vec::new();
        for source in &self.sources {
            if let Some((report, received_at)) = &source.report
                && (source.is_replying() || (needs_old_reports && now < *received_at + REPORT_LIFETIME))
            {
                reports.push(report);
            }
        }

        // It takes a majority to overrule a master that is down. Fewer sentinels may have missed a failover,
        // and their master would lose its writes.
        let has_live_majority =
            |master: &Address| self.is_majority(|report| report.master == *master && !report.is_down);
        if reports.iter().any(|report| has_live_majority(&report.master)) {
            reports.retain(|report| !report.is_down);
        }

        // Of several maxima, `max_by_key` returns the last.
        reports
            .iter()
            .copied()
            .rev()
            .max_by_key(|report| report.rank(&reports, in_use))
    }

    /// The end of the pause for a promotion that replaces the master of `best`.
    fn end_of_pause(&self, best: &Report) -> Option<Instant> {
        let promotions = self.sources.iter().filter_map(|source| {
            let (report, _) = source.report.as_ref()?;
            source
                .promoting_since
                .filter(|_| report.epoch == best.epoch && report.has_deployment_of(best))
        });
        promotions.max().map(|since| since + MAX_PAUSE)
    }

    /// Whether most sentinels in the URL reply with a report that meets `condition`.
    fn is_majority(&self, condition: impl Fn(&Report) -> bool) -> bool {
        let replying = self.sources.iter().filter(|source| source.is_replying());
        let reports = replying.filter_map(|source| source.report.as_ref());
        reports.filter(|(report, _)| condition(report)).count() > self.sources.len() / 2
    }
}

impl Report {
    /// The rank among `reports`, which include this one. `in_use` is the present master.
    fn rank(&self, reports: &[&Self], in_use: Option<&Address>) -> Rank {
        let deployment = || reports.iter().filter(|other| other.has_deployment_of(self));
        Rank {
            sentinels_of_deployment: deployment().count(),
            is_deployment_in_use: in_use.is_some_and(|master| deployment().any(|other| other.knows(master))),
            is_deployment_alive: deployment().any(|other| !other.is_down),
            epoch: self.epoch,
            votes_for_master: deployment().filter(|other| other.master == self.master).count(),
            is_master_in_use: in_use == Some(&self.master),
        }
    }

    /// A failover promotes a known replica, and keeps the old master as a replica. Either fact is enough.
    fn has_deployment_of(&self, other: &Self) -> bool {
        self.knows(&other.master) || other.knows(&self.master)
    }

    fn knows(&self, server: &Address) -> bool {
        self.master == *server
            || self
                .servers
                .as_ref()
                .is_none_or(|servers| servers.contains(server))
    }
}

impl Source {
    fn is_replying(&self) -> bool {
        self.report.is_some() && self.failure.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;

    fn at(host: &str) -> Address {
        Address {
            host: host.into(),
            port: 1,
        }
    }

    /// The report of a sentinel that does not list its servers.
    fn names(host: &str, epoch: u64) -> Report {
        Report {
            master: at(host),
            epoch,
            is_promoting: false,
            is_down: false,
            servers: None,
        }
    }

    fn lists(host: &str, epoch: u64, replicas: &[&str]) -> Report {
        Report {
            servers: Some(replicas.iter().copied().map(at).collect()),
            ..names(host, epoch)
        }
    }

    fn down(report: Report) -> Report {
        Report {
            is_down: true,
            ..report
        }
    }

    fn wrong_password() -> Failure {
        Failure::new(ErrorKind::Config, Retry::Never, "the login was refused")
    }

    /// The state after the sentinels have replied in the order of the URL.
    fn after<const N: usize>(replies: [Report; N]) -> Reports {
        let mut reports = Reports::new(N);
        for (index, report) in replies.into_iter().enumerate() {
            reports.record(index, Ok(report), Instant::now());
        }
        reports
    }

    fn master(reports: &Reports) -> &str {
        &reports.master().unwrap().host
    }

    #[test]
    fn the_highest_epoch_beats_the_first_sentinel_and_the_majority() {
        let now = Instant::now();
        let mut reports = Reports::new(3);
        reports.record(0, Ok(names("old", 1)), now);
        assert!(!reports.is_settled());

        reports.record(1, Ok(names("old", 1)), now);
        assert!(reports.is_settled());
        reports.record(2, Ok(names("new", 2)), now);
        assert_eq!(master(&reports), "new");
    }

    #[test]
    fn a_minority_does_not_undo_a_failover_while_the_others_are_away() {
        let now = Instant::now();
        let mut reports = Reports::new(3);
        reports.record(1, Ok(names("new", 2)), now);
        reports.record(1, Err(Failure::timed_out()), now);
        reports.record(0, Ok(names("old", 1)), now);
        assert_eq!(master(&reports), "new");

        reports.record(0, Ok(names("old", 1)), now + REPORT_LIFETIME);
        assert_eq!(master(&reports), "old");
    }

    #[test]
    fn sentinels_that_were_set_up_anew_are_believed() {
        let now = Instant::now();
        let mut reports = Reports::new(3);
        for index in 0..3 {
            reports.record(index, Ok(names("former", 7)), now);
        }

        reports.record(0, Err(Failure::timed_out()), now);
        reports.record(1, Ok(names("fresh", 0)), now);
        reports.record(2, Ok(names("fresh", 0)), now);
        assert_eq!(master(&reports), "fresh");
    }

    #[test]
    fn a_promotion_pauses_requests_until_it_ends_or_is_stuck() {
        let now = Instant::now();
        let promoting = Report {
            is_promoting: true,
            ..names("old", 1)
        };
        let mut reports = Reports::new(2);
        reports.record(0, Ok(promoting.clone()), now);
        assert_eq!(reports.paused_until(now), Some(now + MAX_PAUSE));

        reports.record(0, Ok(promoting), now + MAX_PAUSE);
        assert_eq!(reports.paused_until(now + MAX_PAUSE), None);

        reports.record(1, Ok(names("new", 2)), now);
        assert_eq!(reports.paused_until(now), None);
    }

    #[test]
    fn one_sentinel_with_a_higher_epoch_is_followed_only_within_the_deployment() {
        let own = || lists("old", 1, &["replica"]);
        for (lone, expected) in [
            (lists("replica", 2, &[]), "replica"),
            (lists("recent replica", 2, &["old"]), "recent replica"),
            (lists("foreign", 2, &["foreign replica"]), "old"),
        ] {
            assert_eq!(master(&after([lone.clone(), own(), own()])), expected);
            assert_eq!(master(&after([own(), own(), lone])), expected);
        }
    }

    #[test]
    fn a_new_client_waits_until_most_sentinels_agree() {
        let now = Instant::now();
        let mut reports = Reports::new(3);
        reports.record(0, Ok(lists("foreign", 9, &[])), now);
        reports.record(1, Ok(lists("own", 1, &[])), now);
        assert!(!reports.is_settled());

        reports.record(2, Ok(lists("own", 1, &[])), now);
        assert!(reports.is_settled());
    }

    #[test]
    fn a_foreign_sentinel_does_not_take_over_during_an_outage_and_a_failover() {
        let now = Instant::now();
        let own = || lists("old", 1, &["new"]);
        let mut reports = after([lists("foreign", 9, &[]), own(), own()]);

        // The master's host has vanished, together with its sentinel.
        reports.record(1, Err(Failure::timed_out()), now);
        reports.record(2, Ok(down(own())), now);
        assert_eq!(master(&reports), "old");

        reports.record(2, Ok(lists("new", 2, &["old"])), now);
        assert_eq!(master(&reports), "new");
    }

    #[test]
    fn a_majority_with_a_live_master_overrules_a_master_that_is_down() {
        let fresh = || names("fresh", 0);
        let mut reports = after([names("dead", 7), fresh(), fresh()]);
        assert_eq!(master(&reports), "dead");

        reports.record(0, Ok(down(names("dead", 7))), Instant::now());
        assert_eq!(master(&reports), "fresh");
    }

    #[test]
    fn a_failover_is_not_undone_because_the_new_master_is_down() {
        let now = Instant::now();
        let old = || lists("old", 1, &["new"]);
        let new = || down(lists("new", 2, &["old"]));
        assert_eq!(master(&after([old(), new(), new()])), "new");
        assert_eq!(master(&after([old(), new()])), "new");

        // What silent sentinels said before the failover does not make a majority either.
        let mut reports = after([old(), old(), old()]);
        reports.record(0, Err(Failure::timed_out()), now);
        reports.record(1, Err(Failure::timed_out()), now);
        reports.record(2, Ok(new()), now);
        assert_eq!(master(&reports), "new");
    }

    #[test]
    fn a_new_client_takes_the_live_one_of_two_deployments() {
        let stale = down(lists("dead", 7, &[]));
        assert_eq!(master(&after([stale, lists("fresh", 0, &[])])), "fresh");
    }

    #[test]
    fn a_promotion_in_another_deployment_pauses_no_requests() {
        let promoting = Report {
            is_promoting: true,
            ..lists("foreign", 1, &[])
        };
        let reports = after([promoting, lists("own", 1, &[]), lists("own", 1, &[])]);
        assert_eq!(reports.paused_until(Instant::now()), None);
    }

    #[test]
    fn a_rejection_matters_only_while_no_sentinel_reports() {
        let now = Instant::now();
        let mut reports = after([names("own", 1), names("own", 1)]);
        reports.record(0, Err(wrong_password()), now);
        assert!(reports.is_rejected_by(0) && reports.rejection().is_none());

        reports.record(1, Err(Failure::timed_out()), now);
        assert!(!reports.is_rejected_by(1) && reports.rejection().is_some());
        assert_eq!(master(&reports), "own");

        reports.record(0, Err(Failure::timed_out()), now);
        assert!(reports.rejection().is_none());
    }
}
