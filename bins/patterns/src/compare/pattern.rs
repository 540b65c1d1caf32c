//! The types that describe what `patterns compare` runs and shows for a pattern. The values are in
//! [`catalog`](super::catalog).
//!
//! Each pattern has a load test, which is a subcommand of `patterns`. A comparison runs it once for each
//! [`Variant`] on each [`Kind`] of backend, such as memory or Redis.

use bench::Survives;

use super::backend::Kind;

/// The comparison of one pattern.
pub(super) struct Pattern {
    /// The subcommand of `patterns`.
    pub(super) name: &'static str,
    /// The subcommand below it that runs the load test, if there is one.
    pub(super) subcommand: Option<&'static str>,
    /// What the runs do, as a sentence for the reader of the result.
    pub(super) about: &'static str,
    /// The flags of every run, as pairs of a name and a value.
    pub(super) workload: &'static str,
    /// Further pairs that bring out the differences between variants, at the cost of speed. `compare all`
    /// omits them.
    pub(super) stress_flags: &'static str,
    /// The names of flags with which the user describes another workload. `workload` is then left out.
    pub(super) replacing_flags: &'static [&'static str],
    /// The choices. A pattern that compares only backends has one, without a name.
    pub(super) variants: &'static [Variant],
    /// The backends that the command supports.
    pub(super) backends: &'static [Kind],
    /// Whether `compare all --requests N` runs a hundredth of N on a backend, because N would take hours.
    pub(super) is_slow_on: fn(Kind) -> bool,
    /// Whether the command is a cache that takes a database as `--db`, with a Redis in front of it.
    pub(super) has_database: bool,
    pub(super) length: Length,
    /// Why a goal for the latency makes no sense, if it does not.
    pub(super) without_goal: Option<&'static str>,
    /// Whether the command has random inputs, and so takes `--seed`.
    pub(super) is_seeded: bool,
    /// The pattern's own columns.
    pub(super) measures: &'static [Measure],
    /// Whether the pattern exists to keep what it is given. A private Redis then has persistence.
    pub(super) stores: bool,
    pub(super) volatile: &'static [Volatile],
    pub(super) caveats: &'static [Caveat],
}

/// Backends on which the writes of a pattern survive little, whatever the settings of the server.
pub(super) struct Volatile {
    pub(super) backends: &'static [Kind],
    pub(super) survives: Survives,
    pub(super) why: &'static str,
}

/// A harm that breaks no invariant, because the variant does not promise its absence. A row whose `measure`
/// is above zero in any round has `word` beside its verdict.
pub(super) struct Caveat {
    pub(super) measure: &'static str,
    pub(super) word: &'static str,
}

impl Pattern {
    /// Whether there is more to choose than the backend.
    pub(super) const fn has_variants(&self) -> bool {
        self.variants.len() > 1
    }

    /// Whether the command takes `--warmup`, and `--rate` as the rate of an open loop.
    pub(super) const fn can_be_paced(&self) -> bool {
        matches!(self.length, Length::Duration)
    }

    pub(super) fn variant_names(&self) -> Vec<&'static str> {
        self.variants.iter().map(|variant| variant.name).collect()
    }
}

/// One choice within a pattern, such as an algorithm.
pub(super) struct Variant {
    pub(super) name: &'static str,
    /// Pairs of a flag and its value. They replace flags of the same name in the workload.
    pub(super) flags: &'static str,
    /// When to choose it.
    pub(super) advice: &'static str,
    /// The backends on which it exists; `None` for all that the pattern supports.
    pub(super) backends: Option<&'static [Kind]>,
    /// Whether `compare all` runs it.
    pub(super) is_main: bool,
    /// Whether a private Redis must write each change to disk for it.
    pub(super) needs_fsync: bool,
    /// Whether it runs without the filter or cache, so that the others show what they save.
    pub(super) is_baseline: bool,
    /// The names of the user's flags that it does not get, because it lacks the part that they configure.
    pub(super) ignored_flags: &'static str,
}

impl Variant {
    pub(super) const fn new(name: &'static str, flags: &'static str, advice: &'static str) -> Self {
        Self {
            name,
            flags,
            advice,
            backends: None,
            is_main: false,
            needs_fsync: false,
            is_baseline: false,
            ignored_flags: "",
        }
    }

    pub(super) fn runs_on(&self, kind: Kind) -> bool {
        self.backends.is_none_or(|backends| backends.contains(&kind))
    }

    /// Whether a database needs a Redis in front of it for this variant.
    pub(super) fn uses_cache(&self) -> bool {
        !self.flags.contains("--no-cache")
    }

    pub(super) const fn only_on(self, backends: &'static [Kind]) -> Self {
        Self {
            backends: Some(backends),
            ..self
        }
    }

    pub(super) const fn main(self) -> Self {
        Self {
            is_main: true,
            ..self
        }
    }

    pub(super) const fn baseline(self, ignored_flags: &'static str) -> Self {
        Self {
            is_baseline: true,
            ignored_flags,
            ..self
        }
    }

    pub(super) const fn with_fsync(self) -> Self {
        Self {
            needs_fsync: true,
            ..self
        }
    }
}

/// How a run is given its length.
#[derive(Clone, Copy)]
pub(super) enum Length {
    /// By `--duration`, or by `--requests` if the user has named their number.
    Duration,
    /// Always by a count after `flag`, because the command has no useful `--duration`. Each second of a
    /// duration stands for a count of `per_second`.
    Count { flag: &'static str, per_second: u64 },
}

/// A figure of the pattern's own, which its report has among `measures`.
pub(super) struct Measure {
    /// The id in the report.
    pub(super) id: &'static str,
    /// The heading of the column.
    pub(super) heading: &'static str,
    pub(super) unit: Unit,
    /// What it means, for the legend.
    pub(super) about: &'static str,
}

/// How a number is formatted.
#[derive(Clone, Copy)]
pub(super) enum Unit {
    Count,
    PerSecond,
    /// From 0 to 1, shown in percent.
    Share,
    Bytes,
    Nanoseconds,
    Seconds,
}
