//! The facts of the report about the cache.

use bench::{Report, format::grouped};
use cache::Store;

use crate::{Args, best_hit_rate, database::Rows, row::Value, workload::RunState};

/// Adds the facts that only the cache knows.
pub(crate) fn add<T: Store<u64, Value>>(args: &Args, shared: &RunState<T>, report: &mut Report) {
    let stats = shared.cache.stats();
    let reads = stats.hits + stats.misses;

    let best = if args.backend.is_memory() {
        let best = best_hit_rate::hit_rate(args.rows.rows, args.capacity(), args.rows.distribution);
        format!(
            "; {:.2} % if it held the hottest keys from the start, without writes",
            100.0 * best
        )
    } else {
        String::new()
    };

    let hit_rate = format!(
        "{:.2} % of {} reads{best}",
        100.0 * stats.hit_rate(),
        grouped(reads)
    );

    report.add_fact("hit rate", hit_rate);

    let calls = shared.cache.source().loads.calls();
    report.add_fact(
        "database calls saved",
        share_of(reads.saturating_sub(calls), reads),
    );
    report.add_fact(
        "loads",
        format!(
            "{}, {} failed",
            share_of(stats.loads, reads),
            grouped(stats.failed_loads)
        ),
    );
    report.add_fact(
        "coalesced",
        format!("{} misses waited for another's load", grouped(stats.coalesced)),
    );

    report.add_fact(
        "fills refused",
        format!(
            "{} lease revoked, {} older than a write, {} in doubt",
            grouped(stats.refused_revoked),
            grouped(stats.refused_older),
            grouped(stats.refused_tie)
        ),
    );

    report.add_fact("stale hits", share_of(stats.stale_hits, reads));
    report.add_fact("negative hits", share_of(stats.negative_hits, reads));

    let refreshes = format!(
        "{}, {} skipped",
        grouped(stats.refreshes),
        grouped(stats.refreshes_skipped)
    );

    report.add_fact("refreshes", refreshes);

    report.add_fact(
        "invalidations",
        format!(
            "{} of {} writes; {} queued, {} dropped, {} less durable than asked",
            grouped(stats.invalidations),
            grouped(stats.writes),
            grouped(stats.invalidations_queued),
            grouped(stats.invalidations_dropped),
            grouped(stats.invalidations_under)
        ),
    );

    report.add_fact("store errors", grouped(stats.store_errors));
    report.facts.extend(args.rows.size.keys_per_second(report));

    add_faults(shared, report);
    report.facts.extend(shared.cache.store().facts());
    report.facts.extend(shared.cache.source().facts());
    add_stale_keys(shared, report);
    add_missing_guarantees(shared, report);
}

/// Formats a count, and its share of all `reads`.
fn share_of(count: u64, reads: u64) -> String {
    format!(
        "{} ({:.2} %)",
        grouped(count),
        100.0 * count as f64 / reads.max(1) as f64
    )
}

fn add_faults<T: Store<u64, Value>>(shared: &RunState<T>, report: &mut Report) {
    let lost = shared.cache.store().lost();
    if lost > 0 {
        report.add_fact("fault: invalidations lost", grouped(lost));
    }

    if let Rows::Memory(table) = &shared.cache.source().inner
        && table.lagging() > 0
    {
        report.add_fact("fault: loads from a replica", grouped(table.lagging()));
    }

    report.facts.extend(shared.faults.facts());
}

/// Lists the stale keys that failovers have left.
fn add_stale_keys<T: Store<u64, Value>>(shared: &RunState<T>, report: &mut Report) {
    let checked = shared.checked.lock();
    if shared.fails_over && checked.stale > 0 {
        report.add_fact("stale keys, each", checked.list_stale());
    }
}

/// Reports stale entries as a fact if the run gives no guarantee against them.
fn add_missing_guarantees<T: Store<u64, Value>>(shared: &RunState<T>, report: &mut Report) {
    let missing_guarantees = shared.missing_guarantees();
    if missing_guarantees.is_empty() {
        return;
    }

    let checked = shared.checked.lock().clone();
    let stale_reads = shared.versions.stale_reads();
    let because = missing_guarantees.join("; ");
    report.add_fact("no guarantee, since", &because);
    report.add_fact("stale keys left", checked.summary());
    report.add_fact("reads that went back", grouped(stale_reads));

    if checked.stale > 0 || stale_reads > 0 {
        bench::print_error(&format!(
            "cache: {} stale keys are left and {} reads returned an older row, which is expected: {because}",
            grouped(checked.stale),
            grouped(stale_reads)
        ));
    }
}
