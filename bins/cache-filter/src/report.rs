//! The facts of the report about the filter and the cache.
//!
//! The filter *denies* a key if it answers that the key is absent, which saves the reads of the store and of
//! the database. An absent key that it does not deny is a false positive.

use bench::{
    __private::format::{bytes, grouped, nanos},
    Fact, Highlight, Label, Latency, Report,
};
use bytes::Bytes;
use cache::Store;
use filters::{
    Kind, State,
    rate::{self, Observed},
};

use crate::{
    Args,
    counters::Totals,
    filter::InitialFilter,
    filter_name::FilterName,
    state::{RunState, Snapshot},
    workload::NOT_DENIED_CLASS,
};

/// The properties of the filter.
pub(crate) struct FilterFacts {
    pub(crate) initial: Option<InitialFilter>,
    /// The state at the end of the run.
    pub(crate) state: Option<State>,
    pub(crate) name: FilterName,
    /// The number of bits or counters that the filter sets for each key.
    pub(crate) positions: u32,
}

impl FilterFacts {
    /// The theoretical false-positive rate for `rows` keys, if it depends on their number. The filter's own
    /// count is slightly lower, since some keys appeared to be present already.
    fn theoretical_rate(&self, state: &State, rows: Option<u64>) -> f64 {
        rows.and_then(|rows| theoretical_rate(self.name, state.size_bytes, rows, self.positions))
            .unwrap_or(state.expected_rate)
    }
}

/// The theoretical false-positive rate of a filter of `bytes` with `keys` keys. `None` for the kinds that are
/// built from all keys at once.
pub(crate) fn theoretical_rate(name: FilterName, bytes: u64, keys: u64, positions: u32) -> Option<f64> {
    /// The size of a block in bytes.
    const BLOCK: u64 = 64;

    // The first argument of each formula is the size of the filter in its own unit: bits, counters or blocks.
    match name {
        FilterName::Local(Kind::Bloom) => Some(rate::bloom(bytes * 8, keys, positions)),
        // Counters have four bits.
        FilterName::Local(Kind::Counting) => Some(rate::bloom(bytes * 2, keys, positions)),
        FilterName::Local(Kind::Blocked) | FilterName::Hosted => {
            Some(rate::blocked(bytes / BLOCK, keys, positions))
        }
        FilterName::Local(Kind::Split) => Some(rate::split(bytes / BLOCK, keys)),
        _ => None,
    }
}

/// Adds the facts that only the filter and the cache know.
pub(crate) fn add<T: Store<u64, Bytes>>(
    args: &Args,
    run: &RunState<T>,
    filter_facts: &FilterFacts,
    report: &mut Report,
) {
    let snapshot = run.snapshot.lock().clone();
    let total = run.measured_totals();
    let stats = snapshot.stats;
    let database = &run.cache.source().inner;

    if run.filter.is_some() {
        add_error_rates(filter_facts, snapshot.rows, &total, report);
    }

    // Without a filter, each read of an absent row would be a call of the database.
    let saved_calls = total.absent.saturating_sub(database.absent_loads());
    report.add_fact(
        Label::new("database_calls_avoided", "database calls saved").shown_as("database calls avoided"),
        format!(
            "{} of {} that a cache without a filter makes for absent rows ({}); {} were made",
            grouped(saved_calls),
            grouped(total.absent),
            percent(saved_calls as f64 / total.absent.max(1) as f64),
            grouped(database.absent_loads())
        ),
    );

    if let Some(state) = &filter_facts.state {
        report.add_fact(
            Label::new("filter_memory", "filter: memory"),
            describe_memory(state),
        );
        report.add_fact(
            Label::new("filter_keys", "filter: keys"),
            describe_keys(state, filter_facts.initial.as_ref()),
        );
    }

    report
        .facts
        .extend(break_even(args.rows.size.batch, &snapshot, &total, report));

    let lookups = stats.hits + stats.misses;
    report.add_fact(
        Label::new("hit_rate", "hit rate"),
        format!(
            "{} of {} reads that were not denied",
            percent(stats.hit_rate()),
            grouped(lookups)
        ),
    );

    if total.inserted > 0 {
        let inserted = grouped(total.inserted);
        let being_written = grouped(total.being_written);
        report.add_fact(
            Label::new("rows_inserted", "rows inserted"),
            format!("{inserted}; {being_written} reads asked for a row whose write was in progress"),
        );
    }

    report.facts.extend(args.rows.size.keys_per_second(report));

    if stats.filter_errors + stats.store_errors > 0 {
        let filter = grouped(stats.filter_errors);
        let store = grouped(stats.store_errors);
        let first = run.cache.store().first_error_suffix();
        let value = format!(
            "{filter} of the filter, {store} of the store; these keys counted as possibly present{first}"
        );
        report.add_fact(Label::new("errors", "errors"), value);
    }

    report.facts.extend(run.rebuilds.fact());
    report.facts.extend(snapshot.stages);
}

/// The results that lead the report. `filter` is the state of the filter after the run, if there is one.
pub(crate) fn highlights(report: &Report, filter: Option<State>) -> Vec<Highlight> {
    let share = |id| percent(report.measure(id).unwrap_or_default());
    let Some(filter) = filter else {
        return vec![Highlight::new(
            "database calls",
            share("database_calls"),
            "of the requests reached the database",
        )];
    };

    let bits = filter.size_bytes as f64 * 8.0 / filter.len.max(1) as f64;
    let size = format!(
        "{} for about {} keys",
        bytes(filter.size_bytes),
        grouped(filter.len)
    );
    let mut highlights = vec![
        Highlight::new(
            "false positives",
            share("false_positive_rate"),
            "of the reads of absent keys got past the filter",
        ),
        Highlight::new("bits per key", format!("{bits:.1}"), size),
    ];

    if filter.is_overloaded() {
        highlights.push(Highlight::warning(
            "the filter holds more keys than it was sized for",
        ));
    }
    highlights
}

/// Adds the false positives and the false negatives of the filter. `rows` is the final number of rows, if
/// known.
fn add_error_rates(filter_facts: &FilterFacts, rows: Option<u64>, total: &Totals, report: &mut Report) {
    let theory = filter_facts
        .state
        .map(|state| filter_facts.theoretical_rate(&state, rows));
    let mut rate = describe_rate(total.observed_rate(), theory);
    if theory.is_some() && total.inserted > 0 {
        // The observed rate is the mean over a growing filter.
        rate.push_str(" at the end");
    }

    report.add_fact(Label::new("false_positive_rate", "false-positive rate"), rate);
    // A denied row is usually not found either, so the two counts overlap and are not added.
    let false_negatives = total.false_negatives.max(total.not_found);
    let present = total.present;
    report.add_fact(
        Label::new("false_negatives", "false negatives"),
        format!(
            "{} of {} reads of existing rows",
            grouped(false_negatives),
            grouped(present)
        ),
    );
}

/// Formats a measured false-positive rate with its counts, its 95 % interval, and the theoretical rate.
fn describe_rate(observed: Observed, theory: Option<f64>) -> String {
    let (low, high) = observed.interval();
    let theory = theory.map_or_else(String::new, |theory| format!("; theory {}", percent(theory)));

    format!(
        "{} ({} of {} absent keys), 95 % interval {} to {}{theory}",
        percent(observed.rate()),
        grouped(observed.positives),
        grouped(observed.trials),
        percent(low),
        percent(high)
    )
}

/// Formats a share with three significant digits, however small it is.
pub(crate) fn percent(share: f64) -> String {
    let percent = share * 100.0;
    if percent < 1e-12 {
        return "0 %".to_owned();
    }
    // A number from 1 to 10 needs two decimals. Each lower power of ten needs one more.
    let decimals = (2.0 - percent.log10().floor()).clamp(0.0, 15.0) as usize;
    format!("{percent:.decimals$} %")
}

fn describe_memory(state: &State) -> String {
    let size = state.size_bytes;
    format!(
        "{} ({:.2} MB), {:.2} bits for each of its keys",
        bytes(size),
        size as f64 / 1e6,
        size as f64 * 8.0 / state.len.max(1) as f64
    )
}

fn describe_keys(state: &State, initial: Option<&InitialFilter>) -> String {
    let overloaded = if state.is_overloaded() {
        ": more than its capacity"
    } else {
        ""
    };

    let initial = match initial {
        Some(InitialFilter::Built { rows, took }) => {
            format!(
                "; built from {} rows in {}",
                grouped(*rows),
                nanos(took.as_nanos() as f64)
            )
        }
        Some(InitialFilter::Found { keys }) => {
            format!(
                "; found with {} keys, as an earlier process left it",
                grouped(*keys)
            )
        }
        None => String::new(),
    };

    format!(
        "{} of {} planned{overloaded}{initial}; epoch {}",
        grouped(state.len),
        grouped(state.planned),
        state.epoch
    )
}

/// The share of absent keys from which the filter is worth its query, based on the measurements of this run.
///
/// Every read pays for a `query`. Each denied read saves the `absent_cost`, the time of an absent key in the
/// store and the database. So the filter pays off if `share * (1 - false-positive rate) * absent_cost`
/// exceeds `query`. All times are in nanoseconds.
fn break_even(batch: usize, snapshot: &Snapshot, total: &Totals, report: &Report) -> Option<Fact> {
    /// The fewest operations for a meaningful mean.
    const MIN_SAMPLES: u64 = 30;

    // `batch` is the number of keys in one read. The calculation needs the times of single keys.
    if batch > 1 {
        return None;
    }

    let class = report.classes.iter().find(|class| class.name == NOT_DENIED_CLASS);
    let not_denied_ns = class
        // `service` is the latency from the start to the end of an operation.
        .and_then(|class| class.service.as_ref())
        .filter(|latency| latency.count >= MIN_SAMPLES)
        .map(trimmed_mean_ns);

    // Each measured time includes one reading of the clock, which is subtracted.
    let clock_ns = report.harness.clock_ns;
    let query = snapshot.query_ns.map(|mean| (mean - clock_ns).max(0.1));

    // The cost is the time of the reads of absent keys that were not denied, less their query. With too few
    // such reads, it is the sum of the stages of a miss. The lower bounds keep the cost positive.
    let absent_cost = match not_denied_ns {
        Some(mean) => (mean - clock_ns - query.unwrap_or_default()).max(1.0),
        // A miss has four stages: it reads the store, takes a lease, loads the row and fills the entry. Each
        // includes a reading of the clock.
        None => (snapshot.miss_ns? - 4.0 * clock_ns).max(1.0),
    };

    let absent_share = total.absent as f64 / total.reads().max(1) as f64;
    let absent_percent = percent(absent_share);

    let value = match query {
        None => format!(
            "an absent key costs {}: at {absent_percent} absent keys, a filter whose query takes less than {} is worth it",
            nanos(absent_cost),
            nanos(absent_cost * absent_share)
        ),
        Some(query) => {
            let denied_share = (1.0 - total.observed_rate().rate()).max(f64::MIN_POSITIVE);
            let share = query / (absent_cost * denied_share);
            let query = nanos(query);
            let absent_cost = nanos(absent_cost);

            if share > 1.0 {
                format!(
                    "never: a query takes {query}, and an absent key costs {absent_cost} without the filter"
                )
            } else {
                format!(
                    "worth it from {} absent keys on, here {absent_percent}: a query takes {query}, and an absent key costs {absent_cost} \
                     without the filter",
                    percent(share)
                )
            }
        }
    };

    Some(Fact::new(Label::new("break_even", "break-even"), value))
}

/// The mean in nanoseconds without the slowest 1 %, which other processes cause. Each quantile is weighted by
/// its distance from the previous one.
fn trimmed_mean_ns(latency: &Latency) -> f64 {
    let mut sum = 0.0;
    let mut last_quantile = 0.0;
    for point in latency.spectrum.iter().filter(|point| point.quantile <= 0.99) {
        sum += point.ns as f64 * (point.quantile - last_quantile).max(0.0);
        last_quantile = point.quantile;
    }

    if last_quantile > 0.0 {
        sum / last_quantile
    } else {
        latency.mean_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_have_three_digits_however_small() {
        assert_eq!(percent(0.008_194), "0.819 %");
        assert_eq!(percent(0.000_008), "0.000800 %");
        assert_eq!(percent(1.0), "100 %");
        assert_eq!(percent(0.0), "0 %");

        let text = describe_rate(
            Observed {
                positives: 82,
                trials: 10_000,
            },
            Some(0.008_194),
        );

        assert!(
            text.contains("82 of 10,000") && text.contains("theory 0.819 %"),
            "{text}"
        );
    }
}
