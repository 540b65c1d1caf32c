//! What the report says about subscribers.

use bench::{
    Report,
    format::{grouped, quantity},
};

use crate::workload::RunState;

/// The most subscriptions that are listed one by one.
const LISTED: usize = 8;

/// Adds the figures of subscribers.
pub(crate) fn add<B>(shared: &RunState<B>, report: &mut Report) {
    let end = shared.end.lock().clone();
    let delivered = end.sum(|tally| tally.delivered);
    let lost = end.sum(|tally| tally.lost);
    let published = shared.reading.published.ledger.sum().least;
    let publishing = report.summary.elapsed_s;
    let whole = report.summary.elapsed_s + end.took.as_secs_f64();

    let per_s =
        |count: u64, seconds: f64| format!("{}/s", quantity(count as f64 / seconds.max(f64::MIN_POSITIVE)));

    let share = |count: u64| 100.0 * count as f64 / (delivered + lost).max(1) as f64;
    report.add_fact(
        "published",
        format!("{}, {}", grouped(published), per_s(published, publishing)),
    );
    report.add_fact(
        "delivered",
        format!("{}, {}", grouped(delivered), per_s(delivered, whole)),
    );
    report.add_fact(
        "reported as lost",
        format!("{} ({:.2} %)", grouped(lost), share(lost)),
    );
    report.add_fact("gaps of unknown size", grouped(end.sum(|tally| tally.gaps)));

    let expected = end.sum(|tally| tally.expected.most);
    report.add_fact(
        "matches per message",
        format!("{:.2}", expected as f64 / published.max(1) as f64),
    );
    report.add_fact(
        "time to read the rest",
        format!("for {:.1} ms", 1e3 * end.took.as_secs_f64()),
    );
    report.stages.extend(shared.reading.delivery.report("delivery"));
    report
        .stages
        .extend(shared.reading.end_to_end.report("end to end"));

    for (place, (pattern, tally)) in end.tallies.iter().enumerate().take(LISTED) {
        let ended = if tally.is_cut { ", disconnected" } else { "" };
        let delivered = grouped(tally.delivered);
        let lost = grouped(tally.lost);
        let value = format!("{delivered} delivered, {lost} lost{ended}");
        report.add_fact(&format!("{place}: {pattern}"), value);
    }
}
