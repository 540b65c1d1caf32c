//! The bounds of `--fail-on`, and the verdict on a run.

use std::{error, fmt, str::FromStr};

use backends::{__private::quote, RetryClass};

use crate::{
    ExitStatus, Report, ThresholdResult, Verdict,
    completed::MAX_FAILURE_RATE,
    format::{parse_count, parse_duration},
};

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
    /// In a run with `--rate`, the share of operations that started when they were due.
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

const METRICS_BY_NAME: [(&str, Metric); 12] = [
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

    /// Whether the threshold limits `rate`: the share of operations that started when they were due.
    pub(crate) fn is_rate(&self) -> bool {
        self.metric == Metric::Rate
    }

    /// Whether the threshold accepts more failures than a run may otherwise have.
    fn allows_failures(&self) -> bool {
        let is_upper_bound = matches!(self.comparison, Comparison::Less | Comparison::LessOrEqual);
        self.metric == Metric::ErrorRate && is_upper_bound && self.bound > MAX_FAILURE_RATE
    }

    /// The value of the metric in this run; `None` if the run has no such figure.
    fn measured_value(&self, report: &Report) -> Option<f64> {
        let latency = report.headline_latency();
        match self.metric {
            Metric::Quantile(quantile) => Some(latency?.at(quantile)? as f64),
            Metric::Mean => Some(latency?.mean_ns),
            Metric::ErrorRate => Some(report.completed.failure_rate),
            Metric::Rate => report.summary.on_schedule,
            Metric::Throughput => Some(report.completed.per_s),
        }
    }

    fn judge(&self, report: &Report) -> ThresholdResult {
        let found = self.measured_value(report);
        // A threshold on a figure that the run does not have counts as crossed.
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
    /// Says why the run has failed, if more than 1 % of its calls or of its work failed, or if failed calls
    /// took more than 10 % of the time of all calls.
    ///
    /// `None` if faults were injected, or if the run kept a bound on `error_rate` that allows more than 1 %.
    /// A backlog that could not be drained is a failure in any case.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        if let Some(error) = &self.completed.error {
            return Some(error.clone());
        }

        let kept = self.thresholds.iter().filter(|result| result.kept);
        let are_failures_allowed = kept
            .filter_map(|result| result.text.parse::<Threshold>().ok())
            .any(|threshold| threshold.allows_failures());

        if self.injected_faults.is_some() || are_failures_allowed {
            return None;
        }
        self.completed.excess_of_failures(self)
    }

    /// Finishes the report: checks the invariants, the [`failure`](Self::failure)s and `thresholds`, and sets
    /// the verdict. A violated invariant takes precedence, since it invalidates the other figures.
    ///
    /// Bounds apply to the [`completed`](Self::completed) work and the
    /// [`headline_latency`](Self::headline_latency).
    pub fn judge(&mut self, thresholds: &[Threshold]) -> ExitStatus {
        self.derive_members();
        self.thresholds = thresholds.iter().map(|threshold| threshold.judge(self)).collect();

        // Refusals are fast, so the speed of a failed run meets no bound.
        let failure = self.failure();
        if failure.is_some() {
            for (threshold, result) in thresholds.iter().zip(&mut self.thresholds) {
                result.kept &= matches!(threshold.metric, Metric::ErrorRate | Metric::Rate);
            }
        }

        let (status, text) = self
            .gravest_reason(thresholds, failure)
            .unwrap_or((ExitStatus::Ok, "ok".to_owned()));
        self.verdict = Verdict {
            exit_code: status.code(),
            text,
        };
        status
    }

    /// The gravest reason why the run is not ok, given that `self.thresholds` has the results for
    /// `thresholds`.
    fn gravest_reason(
        &self,
        thresholds: &[Threshold],
        failure: Option<String>,
    ) -> Option<(ExitStatus, String)> {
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

        let mut crossed = Vec::new();
        for (threshold, result) in thresholds.iter().zip(&self.thresholds) {
            if !result.kept {
                crossed.push(threshold);
            }
        }

        // Failures cross the other thresholds too, so only a bound on the failures themselves can name them.
        if let Some(failure) = failure {
            crossed.retain(|threshold| threshold.metric == Metric::ErrorRate);
            if crossed.is_empty() {
                return Some((ExitStatus::Failed, failure));
            }
        }

        // A rate that was not sustained has an exit status of its own, and goes before other thresholds.
        if let Some(Threshold { text, .. }) = crossed.iter().find(|threshold| threshold.is_rate()) {
            return Some((
                ExitStatus::Rate,
                format!("the offered rate was not sustained: {text} does not hold"),
            ));
        }

        let Threshold { text, .. } = crossed.first()?;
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
        let invalid = |reason: &str| ThresholdError(format!("{}: {reason}", quote(text)));

        let Some(operator_start) = text.find(['<', '>']) else {
            return Err(invalid("no < or > in it; write it like p99<5ms"));
        };
        let (name, condition) = text.split_at(operator_start);

        let metric = Metric::from_name(name).map_err(|reason| invalid(&reason))?;
        let (comparison, bound) = split_operator(condition);
        let bound = metric.parse_bound(bound).map_err(|reason| invalid(&reason))?;

        Ok(Self {
            text: text.to_owned(),
            metric,
            comparison,
            bound,
        })
    }
}

impl Metric {
    fn from_name(name: &str) -> Result<Self, String> {
        let name = name.trim().to_lowercase();
        if let Some((_, metric)) = METRICS_BY_NAME.iter().find(|(known, _)| *known == name) {
            return Ok(*metric);
        }

        let known = METRICS_BY_NAME.map(|(name, _)| name).join(", ");
        Err(format!("unknown metric; known: {known}"))
    }

    /// Parses a bound to the unit of this metric: nanoseconds, a share, or a number a second.
    fn parse_bound(self, text: &str) -> Result<f64, String> {
        match self {
            Self::Quantile(_) | Self::Mean => Ok(parse_duration(text)?.as_secs_f64() * 1e9),
            Self::ErrorRate | Self::Rate => match text.trim().parse() {
                Ok(share) if (0.0..=1.0).contains(&share) => Ok(share),
                _ => Err("the bound is not a share from 0 to 1".to_owned()),
            },
            Self::Throughput => Ok(parse_count(text)? as f64),
        }
    }
}

/// Splits `<=5ms` into its operator and `5ms`. `condition` must begin with `<` or `>`.
fn split_operator(condition: &str) -> (Comparison, &str) {
    if let Some(bound) = condition.strip_prefix("<=") {
        (Comparison::LessOrEqual, bound)
    } else if let Some(bound) = condition.strip_prefix(">=") {
        (Comparison::GreaterOrEqual, bound)
    } else if let Some(bound) = condition.strip_prefix('<') {
        (Comparison::Less, bound)
    } else {
        (Comparison::Greater, &condition[1..])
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

impl error::Error for ThresholdError {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        Some(&RetryClass::Permanent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documented_thresholds_are_parsed() {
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
    fn parse_errors_name_the_mistake() {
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
