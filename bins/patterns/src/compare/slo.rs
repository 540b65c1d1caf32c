//! `--slo`: a goal for the latency, and whether a run at a given rate meets it.
//!
//! A *step* is one run of a row in an open loop, in which calls are due at an *offered* rate whether or not
//! earlier ones have ended. [`search`] chooses the rates, and the steps of a row form its [`Sweep`].

use std::{str::FromStr, time::Duration};

use bench::{
    __private::format::{nanos, parse_duration},
    Report,
};
use serde::Serialize;

pub(super) mod search;

/// The percentiles that a report has.
const QUANTILES: [(&str, f64); 8] = [
    ("p50", 0.5),
    ("p75", 0.75),
    ("p90", 0.9),
    ("p95", 0.95),
    ("p99", 0.99),
    ("p99.9", 0.999),
    ("p99.99", 0.9999),
    ("max", 1.0),
];

/// The share by which a step may fall behind its rate.
const MAX_LAG: f64 = 0.03;
/// The time that a step may take to end, besides the ordinary latency of its last calls.
const GRACE: Duration = Duration::from_millis(100);
/// The share of the work that may fail or be dropped.
const MAX_LOSS: f64 = 0.001;

/// A bound on one percentile of the latency, like `p99<5ms`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Goal {
    /// As the user has written it.
    pub(super) text: String,
    pub(super) percentile: &'static str,
    pub(super) bound_ns: f64,
    #[serde(skip)]
    quantile: f64,
}

/// The steps of a row, by ascending rate.
#[derive(Default, Serialize)]
pub(super) struct Sweep {
    /// The highest rate that held, in units of completed work a second.
    pub(super) highest_per_s: Option<f64>,
    /// Whether the search has come to its end; `false` after Ctrl-C.
    pub(super) is_complete: bool,
    pub(super) steps: Vec<Step>,
}

/// One run at a given rate.
#[derive(Serialize)]
pub(super) struct Step {
    pub(super) offered_per_s: f64,
    pub(super) completed_per_s: f64,
    /// The latency at the percentile of the goal.
    pub(super) latency_ns: Option<f64>,
    /// Whether enough work was timed for that percentile. If not, the latency is the highest one.
    pub(super) has_enough_samples: bool,
    /// Why the rate did not hold; `None` if it held.
    pub(super) miss: Option<String>,
    /// The completed work a second, without the time that the last calls take at any rate.
    #[serde(skip)]
    sustained_per_s: f64,
    #[serde(skip)]
    p99: Duration,
}

/// The figures of a step that decide whether its rate held.
#[derive(Clone, Copy)]
struct Observed {
    latency_ns: Option<f64>,
    /// The share of the planned calls that were made.
    called: f64,
    /// The share of the work that failed or was dropped.
    lost: f64,
    /// The time until the last work was completed.
    elapsed: Duration,
    /// How long the last calls take even without a backlog.
    ordinary_latency: Duration,
}

impl FromStr for Goal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let Some((name, bound)) = text.split_once('<').filter(|_| !text.contains(',')) else {
            // Without quotes, the shell takes `<5ms` for a file, and passes on `p99` alone.
            return Err("write one bound, in quotes, like 'p99<5ms'".to_owned());
        };

        let mut quantiles = QUANTILES.into_iter();
        let found = quantiles.find(|(known, _)| known.eq_ignore_ascii_case(name.trim()));
        let Some((percentile, quantile)) = found else {
            let known = QUANTILES.map(|(name, _)| name).join(", ");
            return Err(format!("the bound applies to one of {known}"));
        };

        // A histogram is too coarse to tell `<` from `<=`.
        let bound = parse_duration(bound.strip_prefix('=').unwrap_or(bound).trim())?;
        if bound.is_zero() {
            return Err("the bound must be above zero".to_owned());
        }

        Ok(Self {
            text: text.to_owned(),
            percentile,
            bound_ns: bound.as_nanos() as f64,
            quantile,
        })
    }
}

impl Goal {
    /// Judges the report of a run that offered a rate for `duration`, after the `earlier` steps.
    pub(super) fn judge(
        &self,
        report: &Report,
        offered_per_s: f64,
        duration: Duration,
        earlier: &Sweep,
    ) -> Step {
        let summary = &report.summary;
        let completed = &report.completed;
        let all_work = completed.count + completed.failed + completed.dropped;
        let undone = (completed.failed + completed.dropped) as f64 / all_work.max(1) as f64;
        let latency = report.headline_latency();
        let p99 = Duration::from_nanos(latency.and_then(|latency| latency.at(0.99)).unwrap_or(0));

        let observed = Observed {
            latency_ns: latency.and_then(|latency| Some(latency.at(self.quantile)? as f64)),
            called: summary.operations as f64 / summary.planned.unwrap_or(summary.operations).max(1) as f64,
            lost: undone.max(completed.failure_rate),
            elapsed: Duration::try_from_secs_f64(completed.elapsed_s).unwrap_or(Duration::MAX),
            ordinary_latency: earlier.ordinary_latency(p99),
        };

        Step {
            offered_per_s,
            completed_per_s: completed.per_s,
            latency_ns: observed.latency_ns,
            has_enough_samples: latency.is_some_and(|latency| self.is_resolved_by(latency.count)),
            miss: report.failure().or_else(|| self.miss(observed, duration)),
            sustained_per_s: completed.count as f64 / (duration + observed.backlog(duration)).as_secs_f64(),
            p99,
        }
    }

    /// A p99 needs a hundred samples.
    fn is_resolved_by(&self, samples: u64) -> bool {
        self.quantile == 1.0 || samples as f64 >= (1.0 / (1.0 - self.quantile)).round()
    }

    /// Why a step has missed the goal. A low latency is not enough: a backend that drops work, or lets it
    /// pile up, may answer fast.
    fn miss(&self, observed: Observed, duration: Duration) -> Option<String> {
        let Some(latency_ns) = observed.latency_ns else {
            return Some("no work was completed".to_owned());
        };
        let overtime = observed.backlog(duration);

        if observed.lost > MAX_LOSS {
            Some(format!("{:.1} % of the work was lost", 100.0 * observed.lost))
        } else if latency_ns >= self.bound_ns {
            Some(format!("{} was {}", self.percentile, nanos(latency_ns)))
        } else if observed.called < 1.0 - MAX_LAG {
            Some(format!(
                "only {:.0} % of the calls were made",
                100.0 * observed.called
            ))
        } else if overtime > GRACE + duration.mul_f64(MAX_LAG) {
            let overtime = nanos(overtime.as_nanos() as f64);
            Some(format!("a backlog took {overtime} to drain"))
        } else {
            None
        }
    }
}

impl Observed {
    /// The time that a step of this `duration` took to drain its backlog.
    fn backlog(&self, duration: Duration) -> Duration {
        self.elapsed
            .saturating_sub(duration)
            .saturating_sub(self.ordinary_latency)
    }
}

impl Sweep {
    pub(super) fn add(&mut self, step: Step) {
        self.steps.push(step);
        self.steps
            .sort_by(|a, b| a.offered_per_s.total_cmp(&b.offered_per_s));

        // A step may lag a little and still hold, which must not flatter the result.
        let best = self.best();
        self.highest_per_s = best.map(|step| step.sustained_per_s.min(step.offered_per_s));
    }

    /// The latency without a backlog: the median of the p99 of the steps that held and of the `current` one.
    /// One run cannot tell slow calls from a growing backlog, but the search begins with low rates.
    fn ordinary_latency(&self, current: Duration) -> Duration {
        let held = self.steps.iter().filter(|step| step.miss.is_none());
        let mut latencies: Vec<_> = held.map(|step| step.p99).chain([current]).collect();
        latencies.sort_unstable();
        latencies[latencies.len() / 2]
    }

    /// The step with the highest rate that held.
    pub(super) fn best(&self) -> Option<&Step> {
        self.steps.iter().rfind(|step| step.miss.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_goal_is_understood_or_refused_with_its_cause() {
        let goal: Goal = " P99.9 <= 1.5ms".parse().unwrap();
        assert_eq!((goal.percentile, goal.bound_ns), ("p99.9", 1.5e6));
        assert!(goal.is_resolved_by(1_000) && !goal.is_resolved_by(999));

        for (text, cause) in [
            ("p99", "in quotes"),
            ("p99>5ms", "like 'p99<5ms'"),
            ("p50<1ms,p99<5ms", "one bound"),
            ("p98<5ms", "one of p50"),
            ("p99<5", "unit"),
            ("p99<0ms", "above zero"),
        ] {
            let error = text.parse::<Goal>().unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    /// The result of a search on a backend whose calls take `latency`, and which queues what exceeds
    /// `capacity` a second.
    fn highest_rate(latency: Duration, capacity: f64) -> f64 {
        let goal: Goal = "p99<2s".parse().unwrap();
        let duration = Duration::from_secs(3);
        let mut search = search::Search::new(capacity);
        let mut sweep = Sweep::default();

        while let Some(rate) = search.next_rate() {
            let p99 = latency + duration.mul_f64((rate / capacity - 1.0).max(0.0));
            let observed = Observed {
                latency_ns: Some(p99.as_nanos() as f64),
                called: 1.0,
                lost: 0.0,
                elapsed: duration + p99,
                ordinary_latency: sweep.ordinary_latency(p99),
            };

            let step = Step {
                offered_per_s: rate,
                completed_per_s: 3.0 * rate / observed.elapsed.as_secs_f64(),
                latency_ns: observed.latency_ns,
                has_enough_samples: true,
                miss: goal.miss(observed, duration),
                sustained_per_s: 3.0 * rate / (duration + observed.backlog(duration)).as_secs_f64(),
                p99,
            };
            search.record(rate, step.miss.is_none());
            sweep.add(step);
        }

        // A backlog that would still meet the goal within one step does not hold.
        assert!(sweep.best().unwrap().offered_per_s < 1.1 * capacity);
        sweep.highest_per_s.unwrap()
    }

    #[test]
    fn a_lenient_goal_finds_the_capacity_of_slow_and_of_fast_backends() {
        for millis in [1, 400, 1_500] {
            let highest = highest_rate(Duration::from_millis(millis), 160.0);
            assert!((150.0..=160.1).contains(&highest), "{millis} ms: {highest}");
        }
    }

    #[test]
    fn a_rate_holds_only_if_its_work_was_completed_in_time() {
        let goal: Goal = "p99<2s".parse().unwrap();
        let miss = |latency_ns, called, lost, elapsed_ms| {
            let observed = Observed {
                latency_ns,
                called,
                lost,
                elapsed: Duration::from_millis(elapsed_ms),
                ordinary_latency: Duration::ZERO,
            };
            goal.miss(observed, Duration::from_secs(5))
        };

        assert_eq!(miss(Some(1e6), 0.999, 0.0, 5_050), None);
        for (found, expected) in [
            (miss(Some(3e9), 1.0, 0.0, 5_050), "p99 was 3.00 s"),
            (miss(Some(1e6), 1.0, 0.25, 5_050), "25.0 % of the work was lost"),
            (
                miss(Some(1e6), 0.8, 0.0, 5_050),
                "only 80 % of the calls were made",
            ),
            (miss(Some(1e6), 1.0, 0.0, 6_000), "a backlog took 1.00 s to drain"),
            (miss(None, 1.0, 0.0, 5_050), "no work was completed"),
        ] {
            assert_eq!(found.as_deref(), Some(expected));
        }
    }
}
