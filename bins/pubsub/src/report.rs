//! The facts of the report: how many messages were published, delivered and lost, and how long delivery took.

use bench::{
    __private::format::{grouped, quantity},
    Fact, Highlight, Label, Report,
};

use crate::{check::FinalState, state::RunState};

/// The maximum number of subscriptions that are listed one by one.
const MAX_LISTED: usize = 8;

/// Adds the figures of subscribers, once the run has ended.
pub(crate) fn add<B>(state: &RunState<B>, report: &mut Report) {
    let subscribers = &state.reading;
    let final_state = state.final_state.lock();

    add_totals(&final_state, report);
    add_subscriptions(&final_state, report);

    report.stages.extend(subscribers.delivery.report("delivery"));
    report.stages.extend(subscribers.end_to_end.report("end to end"));
}

/// The results that lead the report.
pub(crate) fn highlights(report: &Report, subscribers: usize) -> Vec<Highlight> {
    let completed = &report.completed;
    let published = format!("messages, for {} subscribers", grouped(subscribers as u64));
    let lost = completed.dropped + completed.failed;
    let expected = format!("of {} expected deliveries", grouped(completed.count + lost));

    vec![
        Highlight::new("published", grouped(report.work.count), published),
        Highlight::new("lost", grouped(lost), expected),
    ]
}

fn add_totals(final_state: &FinalState, report: &mut Report) {
    let measured = &final_state.measured;
    let delivered = measured.sum(|tally| tally.delivered);
    let lost = measured.sum(|tally| tally.lost);

    // Subscribers go on reading after the last message is published.
    let publishing_seconds = report.summary.elapsed_s;
    let drain_seconds = final_state.drain_time.as_secs_f64();
    report.add_fact(
        Label::new("published", "published"),
        count_and_rate(measured.confirmed, publishing_seconds),
    );
    report.add_fact(
        Label::new("delivered", "delivered"),
        count_and_rate(delivered, publishing_seconds + drain_seconds),
    );

    let lost_percent = 100.0 * lost as f64 / (delivered + lost).max(1) as f64;
    report.add_fact(
        Label::new("lost", "reported as lost"),
        format!("{} ({lost_percent:.2} %)", grouped(lost)),
    );
    report.add_fact(
        Label::new("gaps", "gaps of unknown size"),
        grouped(measured.sum(|tally| tally.gaps)),
    );

    let matches = measured.sum(|tally| tally.expected.max) as f64 / measured.confirmed.max(1) as f64;
    report.add_fact(
        Label::new("matches_per_message", "matches per message"),
        format!("{matches:.2}"),
    );
    report.add_fact(
        Label::new("drain_time", "time to read the rest").shown_as("reading after the last publish"),
        format!("for {:.1} ms", 1e3 * drain_seconds),
    );
}

fn add_subscriptions(final_state: &FinalState, report: &mut Report) {
    let patterns = final_state.tallies.iter().map(|(pattern, _)| pattern);
    for (index, (pattern, tally)) in patterns
        .zip(&final_state.measured.tallies)
        .enumerate()
        .take(MAX_LISTED)
    {
        let suffix = if tally.was_disconnected {
            ", disconnected"
        } else {
            ""
        };
        let value = format!(
            "{} delivered, {} lost{suffix}",
            grouped(tally.delivered),
            grouped(tally.lost)
        );
        let fact = Fact::new(Label::new("subscription", "*: *"), value);
        report.facts.push(fact.filled_with(index).filled_with(pattern));
    }
}

fn count_and_rate(count: u64, seconds: f64) -> String {
    let per_s = count as f64 / seconds.max(f64::MIN_POSITIVE);
    format!("{}, {}/s", grouped(count), quantity(per_s))
}
