//! The bounds of `--fail-on`, and the verdict on a run.

use std::{error, fmt, str::FromStr};

use crate::{ExitStatus, Report, ThresholdResult, Verdict, format::parse_duration};

/// A limit for the results of a run, as in `--fail-on`: `p99<5ms`, `error_rate<0.001`, `rate>=0.99`.
#[derive(Clone, Debug, PartialEq)]
pub struct Threshold {
    text: String,
    metric: Metric,
    comparison: Comparison,
    bound: f64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Metric {
    /// The latency at a quantile of the table, in nanoseconds.
    Quantile(f64),
    Mean,
    ErrorRate,
    /// The share of operations that started when they were due.
    Rate,
    Throughput,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// The metrics by name.
const METRICS: [(&str, Metric); 12] = [
    ("p50", Metric::Quantile(0.5)),
    ("p75", Metric::Quantile(0.75)),
    ("p90", Metric::Quantile(0.9)),
    ("p95", Metric::Quantile(0.95)),
    ("p99", Metric::Quantile(0.99)),
    ("p99.9", Metric::Quantile(0.999)),
    ("p99.99", Metric::Quantile(0.9999)),
    ("max", Metric::Quantile(1.0)),
    ("mean", Metric::Mean),
    ("error_rate", Metric::ErrorRate),
    ("rate", Metric::Rate),
    ("throughput", Metric::Throughput),
];

impl Threshold {
    /// Requires that at least this share of the operations started when they were due.
    #[must_use]
    pub fn rate_held(share: f64) -> Self {
        Self {
            text: format!("rate>={share}"),
            metric: Metric::Rate,
            comparison: Comparison::GreaterOrEqual,
            bound: share,
        }
    }

    /// Whether the threshold concerns the plan of an open loop.
    pub(crate) fn is_rate(&self) -> bool {
        self.metric == Metric::Rate
    }

    /// The value of the metric in this run; `None` if the run has no such figure.
    fn found(&self, report: &Report, throughput: f64) -> Option<f64> {
        match self.metric {
            Metric::Quantile(quantile) => Some(report.latency()?.at(quantile)? as f64),
            Metric::Mean => Some(report.latency()?.mean_ns),
            Metric::ErrorRate => Some(report.summary.error_rate),
            Metric::Rate => report.summary.on_schedule,
            Metric::Throughput => Some(throughput),
        }
    }

    fn judge(&self, report: &Report, throughput: f64) -> ThresholdResult {
        let found = self.found(report, throughput);
        let kept = found.is_some_and(|found| match self.comparison {
            Comparison::Less => found < self.bound,
            Comparison::LessOrEqual => found <= self.bound,
            Comparison::Greater => found > self.bound,
            Comparison::GreaterOrEqual => found >= self.bound,
        });

        ThresholdResult {
            text: self.text.clone(),
            kept,
            found,
        }
    }
}

impl Report {
    /// Checks the invariants and `thresholds`, and sets the verdict. A violated invariant takes precedence,
    /// since it invalidates the other figures.
    pub fn judge(&mut self, thresholds: &[Threshold]) -> ExitStatus {
        self.judge_with_throughput(thresholds, self.summary.ops_per_s)
    }

    /// Judges the run, with `throughput` as the figure to which bounds on the throughput apply.
    pub(crate) fn judge_with_throughput(&mut self, thresholds: &[Threshold], throughput: f64) -> ExitStatus {
        self.thresholds = thresholds
            .iter()
            .map(|threshold| threshold.judge(self, throughput))
            .collect();

        let (status, text) = self
            .first_failure(thresholds)
            .unwrap_or((ExitStatus::Ok, "ok".to_owned()));
        self.verdict = Verdict {
            exit_code: status.code(),
            text,
        };
        status
    }

    /// The gravest reason why the run is not ok, given that `self.thresholds` has the results for
    /// `thresholds`.
    fn first_failure(&self, thresholds: &[Threshold]) -> Option<(ExitStatus, String)> {
        if let Some(broken) = self.invariants.iter().find(|invariant| !invariant.held) {
            return Some((
                ExitStatus::Invariant,
                format!("invariant broken: {}", broken.name),
            ));
        }

        if self.summary.interrupted {
            let text = "interrupted: the figures cover a part of the run";
            return Some((ExitStatus::Interrupted, text.to_owned()));
        }

        let results = thresholds.iter().zip(&self.thresholds);
        let mut crossed = results
            .filter(|(_, result)| !result.kept)
            .map(|(threshold, _)| threshold);
        if let Some(Threshold { text, .. }) = crossed.clone().find(|threshold| threshold.is_rate()) {
            return Some((
                ExitStatus::Rate,
                format!("the offered rate was not sustained: {text} does not hold"),
            ));
        }

        let Threshold { text, .. } = crossed.next()?;
        Some((
            ExitStatus::Threshold,
            format!("threshold crossed: {text} does not hold"),
        ))
    }
}

impl FromStr for Threshold {
    type Err = ThresholdError;

    fn from_str(text: &str) -> Result<Self, ThresholdError> {
        let text = text.trim();
        let invalid = |reason: &str| ThresholdError(format!("{text:?}: {reason}"));
        let at = text
            .find(['<', '>'])
            .ok_or_else(|| invalid("no < or > in it; write it like p99<5ms"))?;
        let (name, rest) = text.split_at(at);
        let name = name.trim().to_lowercase();

        let (comparison, bound) = match (&rest[..1], rest[1..].strip_prefix('=')) {
            ("<", Some(bound)) => (Comparison::LessOrEqual, bound),
            ("<", None) => (Comparison::Less, &rest[1..]),
            (_, Some(bound)) => (Comparison::GreaterOrEqual, bound),
            (_, None) => (Comparison::Greater, &rest[1..]),
        };

        let Some(&(_, metric)) = METRICS.iter().find(|(known, _)| *known == name) else {
            return Err(invalid(&format!(
                "unknown metric; known: {}",
                METRICS.map(|(name, _)| name).join(", ")
            )));
        };

        let bound = match metric {
            Metric::Quantile(_) | Metric::Mean => parse_duration(bound)
                .map(|duration| duration.as_secs_f64() * 1e9)
                .map_err(|error| invalid(&error))?,
            Metric::ErrorRate | Metric::Rate => {
                let share = bound
                    .trim()
                    .parse()
                    .ok()
                    .filter(|share| (0.0..=1.0).contains(share));
                share.ok_or_else(|| invalid("the bound is not a share from 0 to 1"))?
            }
            Metric::Throughput => crate::format::parse_count(bound).map_err(|error| invalid(&error))? as f64,
        };

        Ok(Self {
            text: text.to_owned(),
            metric,
            comparison,
            bound,
        })
    }
}

/// The error for a text that is not a valid threshold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ThresholdError(String);

impl fmt::Display for ThresholdError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl error::Error for ThresholdError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_what_help_shows() {
        for text in [
            "p99<5ms",
            "p99.9 <= 1s",
            "error_rate<0.001",
            "rate>=0.99",
            "throughput>1M",
            "max<2us",
        ] {
            text.parse::<Threshold>().unwrap();
        }
    }

    #[test]
    fn says_what_is_wrong() {
        for (text, reason) in [
            ("p99", "no < or >"),
            ("p98<5ms", "unknown metric; known: p50"),
            ("p99<5", "unit"),
            ("rate>=2", "from 0 to 1"),
            ("throughput>fast", "not a number"),
            ("<5ms", "unknown metric"),
        ] {
            let error = text.parse::<Threshold>().unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
