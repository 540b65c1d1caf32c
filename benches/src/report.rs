//! The results, as JSON and as a Markdown table.

use std::fmt::{self, Write as _};

use bench::Machine;
use serde::Serialize;

use crate::{Effort, Role, versions::versions};

/// The results of a run.
#[derive(Debug, Serialize)]
pub struct Report {
    /// The machine, with its load before the run.
    pub machine: Machine,
    /// The load average of the last minute, at the end of the run. It includes the run itself and other
    /// processes.
    pub load_after: Option<f64>,
    /// The names and versions of the compared packages.
    pub peers: Vec<(String, String)>,
    /// The number of slots of each subject.
    pub rounds: usize,
    /// The duration of a slot in milliseconds.
    pub slot_ms: u128,
    /// The comparisons.
    pub cases: Vec<CaseReport>,
}

/// The results of a comparison.
#[derive(Debug, Serialize)]
pub struct CaseReport {
    /// The conditions.
    pub name: String,
    /// See [`Case::bar`](crate::Case::bar).
    pub bar: Option<f64>,
    /// The subjects, starting with those of this workspace.
    pub subjects: Vec<SubjectReport>,
}

/// The results of a subject.
#[derive(Debug, Serialize)]
pub struct SubjectReport {
    /// Its name.
    pub name: String,
    /// Its role.
    pub role: Role,
    /// The nanoseconds per operation in each round.
    pub nanos: Vec<f64>,
}

/// The minimum, median and maximum of several rounds.
struct Spread {
    low: f64,
    median: f64,
    high: f64,
}

impl Report {
    /// Begins the report of a run.
    #[must_use]
    pub fn begin(peers: &[&str], effort: Effort) -> Self {
        let (rounds, slot_ms) = (effort.rounds, effort.slot.as_millis());
        let peers = versions(peers);
        Self {
            machine: Machine::this(),
            load_after: None,
            peers,
            rounds,
            slot_ms,
            cases: Vec::new(),
        }
    }

    /// Completes the report.
    pub fn end(&mut self) {
        self.load_after = Machine::this().load;
    }

    /// Whether all targets were met.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        self.verdicts().fold(Verdict::Met, Verdict::and)
    }

    fn verdicts(&self) -> impl Iterator<Item = Verdict> {
        self.cases
            .iter()
            .flat_map(|case| case.of(Role::Ours).filter_map(|ours| case.verdict(ours)))
    }
}

/// Whether a target was met.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The result is within the target.
    Met,
    /// The result is outside the target.
    Missed,
    /// Other processes used the CPUs, so too few slots have a valid result.
    Unclear,
}

impl Verdict {
    /// Combines the verdicts on two targets.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Missed, _) | (_, Self::Missed) => Self::Missed,
            (Self::Unclear, _) | (_, Self::Unclear) => Self::Unclear,
            _ => Self::Met,
        }
    }
}

impl From<bool> for Verdict {
    fn from(met: bool) -> Self {
        if met { Self::Met } else { Self::Missed }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Met => "met",
            Self::Missed => "MISSED",
            Self::Unclear => "unclear",
        })
    }
}

impl CaseReport {
    fn of(&self, role: Role) -> impl Iterator<Item = &SubjectReport> {
        self.subjects.iter().filter(move |subject| subject.role == role)
    }

    fn rival(&self) -> Option<&SubjectReport> {
        self.of(Role::Rival)
            .min_by(|a, b| a.spread().median.total_cmp(&b.spread().median))
    }

    /// Returns whether `ours` meets the target, if there is one.
    fn verdict(&self, ours: &SubjectReport) -> Option<Verdict> {
        let (ratio, bar) = (ours.ratio(self.rival()?).median, self.bar?);
        Some(if ratio.is_nan() {
            Verdict::Unclear
        } else {
            (ratio <= bar).into()
        })
    }
}

impl SubjectReport {
    fn spread(&self) -> Spread {
        spread(self.nanos.iter().copied())
    }

    /// The ratio is calculated for each round, because the noise of a round affects both subjects.
    fn ratio(&self, to: &Self) -> Spread {
        spread(self.nanos.iter().zip(&to.nanos).map(|(ours, peer)| ours / peer))
    }
}

/// Ignores slots without a valid result. If fewer than three have one, the spread has none either.
fn spread(values: impl Iterator<Item = f64>) -> Spread {
    const FEWEST: usize = 3;
    let turns: Vec<f64> = values.collect();
    let mut values: Vec<f64> = turns.iter().copied().filter(|value| value.is_finite()).collect();
    if values.len() < FEWEST.min(turns.len()) || values.is_empty() {
        values = vec![f64::NAN];
    }
    values.sort_unstable_by(f64::total_cmp);
    Spread {
        low: values[0],
        median: values[values.len() / 2],
        high: values[values.len() - 1],
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let load = |load: Option<f64>| load.map_or_else(|| "unknown".to_owned(), |load| format!("{load:.1}"));
        let Machine {
            os,
            cpu,
            cpus,
            load: before,
        } = &self.machine;
        let (before, after) = (load(*before), load(self.load_after));
        let cpu = cpu.as_deref().unwrap_or("unknown CPU");
        writeln!(
            f,
            "{cpus} x {cpu}, {os}; load average {before} before, {after} after"
        )?;
        let peers: Vec<_> = self
            .peers
            .iter()
            .map(|(name, version)| format!("{name} {version}"))
            .collect();
        writeln!(f, "{}", peers.join(", "))?;
        let length = Some(self.slot_ms)
            .filter(|slot| *slot > 0)
            .map_or_else(String::new, |slot| format!(" of {slot} ms"));
        writeln!(
            f,
            "ns an operation and thread; medians of {} interleaved rounds{length} (lowest to highest)",
            self.rounds
        )?;
        writeln!(
            f,
            "\n| case | ours | ns | best rival | ns | ratio | bar | | others: ns (ratio) |"
        )?;
        writeln!(f, "|---|---|---|---|---|---|---|---|---|")?;
        for case in &self.cases {
            for ours in case.of(Role::Ours) {
                writeln!(f, "{}", row(case, ours)?)?;
            }
        }
        let count = |wanted| self.verdicts().filter(|verdict| *verdict == wanted).count();
        write!(
            f,
            "\n{} of {} bars met",
            count(Verdict::Met),
            self.verdicts().count()
        )?;
        match count(Verdict::Unclear) {
            0 => writeln!(f),
            unclear => {
                writeln!(
                    f,
                    ", {unclear} unclear: repeat the run while nothing else uses the CPUs"
                )
            }
        }
    }
}

fn row(case: &CaseReport, ours: &SubjectReport) -> Result<String, fmt::Error> {
    let mut row = format!("| {} | {} | {} |", case.name, ours.name, ours.spread());
    match case.rival() {
        Some(rival) => {
            let ratio = ours.ratio(rival);
            let Spread { low, median, high } = ratio;
            write!(row, " {} | {} |", rival.name, rival.spread())?;
            write!(row, " {median:.2} ({low:.2} to {high:.2}) |")?;
        }
        None => row.push_str(" | | |"),
    }
    match (case.bar, case.verdict(ours)) {
        (Some(bar), Some(verdict)) => write!(row, " <= {bar} | {verdict} |")?,
        _ => row.push_str(" | |"),
    }
    let best = case.rival().map(|rival| rival.name.as_str());
    let others = case.subjects.iter().filter(|other| match other.role {
        Role::Ours => false,
        Role::Rival => Some(other.name.as_str()) != best,
        Role::Other => true,
    });
    let others = others.map(|other| {
        format!(
            "{} {} ({:.2})",
            other.name,
            short(other.spread().median),
            ours.ratio(other).median
        )
    });
    write!(row, " {} |", others.collect::<Vec<_>>().join(", "))?;
    Ok(row)
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} ({} to {})",
            short(self.median),
            short(self.low),
            short(self.high)
        )
    }
}

fn short(nanos: f64) -> String {
    if nanos.is_nan() {
        return "-".to_owned();
    }
    if nanos < 100.0 {
        format!("{nanos:.1}")
    } else {
        format!("{nanos:.0}")
    }
}
