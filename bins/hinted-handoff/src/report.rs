//! The facts of the report: the *hints* (requests that were stored during an outage), the Bloom filter that
//! finds duplicates, and the latency of *live* requests, which are delivered at once.

use bench::{
    __private::format::{bytes, grouped},
    Highlight, Label, Report, StageReport,
};
use filters::{Plan, rate};
use streams::Handoff;

use crate::{Args, workload::RunState};

/// Adds facts from the parts of the run. `plan` is the size of the Bloom filter.
pub(crate) fn add(args: &Args, plan: &Plan, state: &RunState, report: &mut Report) {
    let outages = if args.all_hints {
        "one of all targets, until the last request".to_owned()
    } else {
        format!("{} of {} s", state.outages.begun(), args.outage.as_secs_f64())
    };
    report.add_fact(Label::new("outages", "outages"), outages);

    add_hints(state, report);
    add_filter(plan, state, report);
    add_live_latency(state, report);

    // In other runs, this is the latency of the headline.
    if args.all_hints {
        let times = &state.handled_log.transit.times;
        report
            .stages
            .extend(times.report("until replayed, with the outage"));
    }
}

/// The results that lead the report.
pub(crate) fn highlights(report: &Report) -> Vec<Highlight> {
    let count = |id| grouped(report.measure(id).unwrap_or_default() as u64);
    vec![
        Highlight::new(
            "hints",
            count("hints"),
            "requests stored while their target was down",
        ),
        Highlight::new(
            "lost",
            count("lost"),
            "accepted requests never reached their target",
        ),
    ]
}

fn add_hints(state: &RunState, report: &mut Report) {
    let mut written = 0;
    let mut replayed = 0;
    let mut expired = 0;
    for stats in state.targets.iter().map(Handoff::stats) {
        written += stats.hinted;
        replayed += stats.replayed;
        expired += stats.expired;
    }

    let warmup_hints = *state.warmup_hints.get().unwrap_or(&0);
    let [written, replayed] = [written, replayed].map(|count| count.saturating_sub(warmup_hints));
    let [written, replayed, expired] = [written, replayed, expired].map(grouped);
    report.add_fact(
        Label::new("hints", "hints"),
        format!("{written} written, {replayed} replayed, {expired} expired"),
    );
}

/// Adds the false positives of the filter, as observed and by theory, and its size.
fn add_filter(plan: &Plan, state: &RunState, report: &mut Report) {
    // The receiver's *inbox* has the filter. A false positive is a new request that the filter seems to know.
    let log = &state.handled_log;
    let stats = log.inbox.stats();
    let new_requests = stats.fresh;
    // The confidence interval of the observed rate.
    let (low, high) = stats.filter.interval();

    let false_positives = format!(
        "{} ({} to {}) of {} new requests, expected {}",
        percent(stats.filter.rate()),
        percent(low),
        percent(high),
        grouped(new_requests),
        percent(expected_mean_rate(plan, log.handled_before(), new_requests)),
    );
    report.add_fact(
        Label::new("false_positive_rate", "mistakes of the filter").shown_as("false positives of the filter"),
        false_positives,
    );

    let size = bytes(plan.total_bits().div_ceil(8));
    let final_rate = percent(log.inbox.expected_rate());
    report.add_fact(
        Label::new("filter", "filter"),
        format!("{size}, now at {final_rate} by theory"),
    );
}

/// Adds how much a replay of hints slows down live requests.
fn add_live_latency(state: &RunState, report: &mut Report) {
    let without_replay = state.without_replay.report("live, without a replay");
    let during_replay = state.during_replay.report("live, beside a replay");

    if let Some(normal_p99) = p99(without_replay.as_ref())
        && let Some(replay_p99) = p99(during_replay.as_ref())
    {
        let ratio = replay_p99 as f64 / normal_p99.max(1) as f64;
        report.add_fact(
            Label::new("replay_slowdown", "live p99 during a replay, to that without")
                .shown_as("p99 with a replay / without"),
            format!("{ratio:.2}"),
        );
    }

    report.stages.extend(without_replay);
    report.stages.extend(during_replay);
}

fn p99(stage: Option<&StageReport>) -> Option<u64> {
    stage?.latency.at(0.99)
}

/// The mean false-positive rate that theory predicts while the filter grows from `initial_keys` by
/// `added_keys`. It is sampled in the middle of each of `STEPS` equal steps.
fn expected_mean_rate(plan: &Plan, initial_keys: u64, added_keys: u64) -> f64 {
    const STEPS: u64 = 1_000;

    // The filter consists of whole 64-bit words.
    let bits = plan.total_bits().next_multiple_of(64);

    let mut sum = 0.0;
    for step in 0..STEPS {
        let half_steps = 2 * step + 1;
        let keys = initial_keys + added_keys * half_steps / (2 * STEPS);
        sum += rate::bloom(bits, keys, plan.positions());
    }
    sum / STEPS as f64
}

fn percent(share: f64) -> String {
    format!("{:.4}%", share * 100.0)
}
