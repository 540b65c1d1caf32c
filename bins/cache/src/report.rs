//! Adds the counters of the cache to the report, as *facts*: lines with a name and a text.

use bench::{
    __private::format::{grouped, percent},
    Highlight, Label, Report,
};
use cache::{Stats, Store};

use crate::{Args, best_hit_rate, row::Value, workload::RunState};

/// Adds the figures that the runner cannot see: those of the cache, its store and its database.
pub(crate) fn add<T: Store<u64, Value>>(args: &Args, state: &RunState<T>, report: &mut Report) {
    if state.is_uncached {
        return add_missing_guarantees(state, report);
    }

    let stats = state.stats();
    add_hit_rate(args, &stats, report);
    add_loads(&stats, state.cache.source().loads.calls(), report);
    add_invalidations(&stats, report);
    report.add_fact(
        Label::new("store_errors", "store errors"),
        grouped(stats.store_errors) + &state.cache.store().first_error_suffix(),
    );
    report.facts.extend(args.workload.size.keys_per_second(report));

    add_faults(state, report);
    report.facts.extend(state.cache.store().facts());
    report.facts.extend(state.cache.source().facts());
    add_stale_keys(state, report);
    add_missing_guarantees(state, report);
}

/// The results that lead the report.
pub(crate) fn highlights(report: &Report) -> Vec<Highlight> {
    let hit_rate = percent(report.measure("hit_rate").unwrap_or_default());
    let requests = report.work.count;
    let calls = (report.measure("database_calls").unwrap_or_default() * requests as f64).round() as u64;
    let note = format!(
        "{} database calls for {} requests",
        grouped(calls),
        grouped(requests)
    );
    let mut highlights = vec![Highlight::new("hit rate", hit_rate, note)];

    if let Some(reason) = report.fact("no_guarantee") {
        let [entries, reads] =
            ["stale_entries", "stale_reads"].map(|id| grouped(report.measure(id).unwrap_or_default() as u64));
        highlights.push(Highlight::new(
            "stale keys",
            entries,
            format!("left in the cache, after {reads} stale reads"),
        ));
        highlights.push(Highlight::warning(format!(
            "stale keys are possible: {}",
            reason.value
        )));
    }
    highlights
}

fn add_hit_rate(args: &Args, stats: &Stats, report: &mut Report) {
    let reads = stats.hits + stats.misses;

    // Only a store in memory has a known capacity, from which the best possible hit rate follows.
    let comparison = if args.location.is_memory() {
        let best = best_hit_rate::hit_rate(args.workload.rows, args.capacity(), args.workload.distribution);
        format!(
            "; {:.2} % if it held the hottest keys from the start, without writes",
            100.0 * best
        )
    } else {
        String::new()
    };

    let hit_rate = format!(
        "{:.2} % of {} reads{comparison}",
        100.0 * stats.hit_rate(),
        grouped(reads)
    );

    report.add_fact(Label::new("hit_rate", "hit rate"), hit_rate);
}

/// A *load* reads a row from the database, and a *fill* stores it in the cache.
fn add_loads(stats: &Stats, database_calls: u64, report: &mut Report) {
    let reads = stats.hits + stats.misses;

    report.add_fact(
        Label::new("database_calls_avoided", "database calls saved").shown_as("database calls avoided"),
        share_of(reads.saturating_sub(database_calls), reads),
    );
    report.add_fact(
        Label::new("loads", "loads"),
        format!(
            "{}, {} failed",
            share_of(stats.loads, reads),
            grouped(stats.failed_loads)
        ),
    );
    report.add_fact(
        Label::new("coalesced", "coalesced"),
        format!("{} misses waited for another's load", grouped(stats.coalesced)),
    );

    report.add_fact(
        // The store refuses a fill that might be stale. The three counts are the reasons.
        Label::new("fills_refused", "fills refused"),
        format!(
            "{} lease revoked, {} older than a write, {} in doubt",
            grouped(stats.refused_revoked),
            grouped(stats.refused_older),
            grouped(stats.refused_tie)
        ),
    );

    // A stale hit returns an entry that is due for a refresh. A negative hit reports that a row is absent.
    report.add_fact(
        Label::new("stale_hits", "stale hits"),
        share_of(stats.stale_hits, reads),
    );
    report.add_fact(
        Label::new("negative_hits", "negative hits"),
        share_of(stats.negative_hits, reads),
    );

    let refreshes = format!(
        "{}, {} skipped",
        grouped(stats.refreshes),
        grouped(stats.refreshes_skipped)
    );

    report.add_fact(Label::new("refreshes", "refreshes"), refreshes);
}

/// An *invalidation* tells the store that a write has made an entry outdated. It is less durable than asked
/// if it has reached fewer replicas or disks than requested.
fn add_invalidations(stats: &Stats, report: &mut Report) {
    report.add_fact(
        Label::new("invalidations", "invalidations"),
        format!(
            "{} of {} writes; {} queued, {} dropped, {} less durable than asked",
            grouped(stats.invalidations),
            grouped(stats.writes),
            grouped(stats.invalidations_queued),
            grouped(stats.invalidations_dropped),
            grouped(stats.under_replicated)
        ),
    );
}

/// Formats a count, and its share of all `reads`.
fn share_of(count: u64, reads: u64) -> String {
    format!(
        "{} ({:.2} %)",
        grouped(count),
        100.0 * count as f64 / reads.max(1) as f64
    )
}

/// Reports the faults that the run has injected.
fn add_faults<T: Store<u64, Value>>(state: &RunState<T>, report: &mut Report) {
    let lost = state.cache.store().lost();
    if lost > 0 {
        report.add_fact(
            Label::new("invalidations_lost", "fault: invalidations lost"),
            grouped(lost),
        );
    }

    let replica_loads = state.cache.source().inner.replica_loads();
    if replica_loads > 0 {
        report.add_fact(
            Label::new("replica_loads", "fault: loads from a replica"),
            grouped(replica_loads),
        );
    }

    report.facts.extend(state.faults.facts());
}

/// Lists the stale keys that failovers have left.
fn add_stale_keys<T: Store<u64, Value>>(state: &RunState<T>, report: &mut Report) {
    let final_check = state.final_check.lock();
    if state.fails_over && final_check.stale > 0 {
        report.add_fact(
            Label::new("stale_keys", "stale keys, each").shown_as("stale keys"),
            final_check.list_stale(),
        );
    }
}

/// Reports stale entries as a fact if the run gives no guarantee against them.
fn add_missing_guarantees<T: Store<u64, Value>>(state: &RunState<T>, report: &mut Report) {
    let missing_guarantees = state.missing_guarantees();
    if missing_guarantees.is_empty() {
        return;
    }

    let final_check = state.final_check.lock().clone();
    let stale_reads = state.versions.stale_reads();
    let reasons = missing_guarantees.join("; ");
    report.add_fact(
        Label::new("no_guarantee", "no guarantee, since").shown_as("no guarantee, because"),
        &reasons,
    );
    report.add_fact(
        Label::new("stale_entries", "stale keys left"),
        final_check.summary(),
    );
    report.add_fact(
        Label::new("stale_reads", "reads that went back").shown_as("stale reads"),
        grouped(stale_reads),
    );

    if final_check.stale > 0 || stale_reads > 0 {
        bench::print_error(&format!(
            "cache: {} stale keys are left and {} reads returned an older row, which is expected: {reasons}",
            grouped(final_check.stale),
            grouped(stale_reads)
        ));
    }
}
