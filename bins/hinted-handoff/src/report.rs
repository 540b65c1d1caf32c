//! The facts of the report: the *hints* (requests that were stored during an outage), the Bloom filter that
//! finds duplicates, and the latency of *live* requests, which are delivered at once.

use bench::{
    Report, Stage,
    format::{bytes, grouped},
};
use filters::{Plan, rate};

use crate::{Args, workload::RunState};

/// Adds facts from the parts of the run.
pub(crate) fn add(args: &Args, plan: &Plan, shared: &RunState, report: &mut Report) {
    let stats: Vec<_> = shared.targets.iter().map(streams::Handoff::stats).collect();
    let sum = |figure: fn(&streams::handoff::Stats) -> u64| grouped(stats.iter().map(figure).sum());
    report.add_fact(
        "outages",
        format!("{} of {} s", shared.outages.number(), args.outage.as_secs_f64()),
    );

    let hinted = sum(|it| it.hinted);
    let replayed = sum(|it| it.replayed);
    let expired = sum(|it| it.expired);
    report.add_fact(
        "hints",
        format!("{hinted} written, {replayed} replayed, {expired} expired"),
    );

    let seen = shared.handled_log.inbox.stats();
    let (low, high) = seen.filter.interval();

    let observed = format!(
        "{:.4}% ({:.4}% to {:.4}%) of {} new requests, expected {:.4}%",
        seen.filter.rate() * 100.0,
        low * 100.0,
        high * 100.0,
        grouped(seen.fresh),
        expected(plan, shared.handled_log.handled_before(), seen.fresh) * 100.0,
    );

    report.add_fact("mistakes of the filter", observed);
    let final_rate = shared.handled_log.inbox.expected_rate();

    report.add_fact(
        "filter",
        format!(
            "{}, now at {:.4}% by theory",
            bytes(plan.total_bits().div_ceil(8)),
            final_rate * 100.0
        ),
    );

    let p99 = |stage: &Stage| stage.report("").and_then(|stage| stage.latency.at(0.99));
    if let (Some(without_replay), Some(during_replay)) =
        (p99(&shared.without_replay), p99(&shared.during_replay))
    {
        let ratio = during_replay as f64 / without_replay.max(1) as f64;
        report.add_fact("live p99 during a replay, to that without", format!("{ratio:.2}"));
    }

    let stages = [
        (&shared.without_replay, "live, without a replay"),
        (&shared.during_replay, "live, beside a replay"),
    ];

    for (stage, name) in stages {
        report.stages.extend(stage.report(name));
    }
}

/// The mean false-positive rate that theory predicts while the filter grows from `before` keys by `count`.
/// It is sampled in the middle of each of `STEPS` equal steps.
fn expected(plan: &Plan, before: u64, count: u64) -> f64 {
    const STEPS: u64 = 1_000;

    // The filter consists of whole 64-bit words.
    let bits = plan.total_bits().div_ceil(64) * 64;
    let at = |step: u64| {
        rate::bloom(
            bits,
            before + count * (2 * step + 1) / (2 * STEPS),
            plan.positions(),
        )
    };

    (0..STEPS).map(at).sum::<f64>() / STEPS as f64
}
