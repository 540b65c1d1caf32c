//! Checks after the run what became of the notifications.

use std::sync::atomic::Ordering;

use bench::{__private::format::grouped, Check, Label, RunFacts};
use binkit::count_or_no;
use notification::Counts;

use crate::{
    ledger::Ledger,
    probes,
    remote_queue::Remote,
    totals::{CHANNELS, FinalState, Messages},
};

pub(crate) fn all(
    ledger: &Ledger,
    remote: Option<&Remote>,
    opt_outs: u64,
    end: &FinalState,
    run: &RunFacts,
) -> Vec<Check> {
    let after_opt_out = ledger.after_opt_out.load(Ordering::Relaxed);
    let unmarked_repeats = ledger.unmarked_repeats.load(Ordering::Relaxed);

    let mut invariants = vec![
        Check::new(
            Label::new("opt_outs_respected", "no message was sent after an opt-out"),
            after_opt_out == 0,
            format!(
                "{} messages were sent despite an opt-out ({} opt-outs during the run)",
                count_or_no(after_opt_out),
                grouped(opt_outs)
            ),
        ),
        Check::new(
            Label::new("duplicates_marked", "each repeated message was marked as such"),
            unmarked_repeats == 0,
            format!("{} duplicates were unmarked", count_or_no(unmarked_repeats)),
        ),
    ];

    if !run.interrupted {
        invariants.push(counts_add_up(end, ledger.arrived()));
    }

    if let Some(Remote { server, queue }) = remote {
        let waiting = (!run.interrupted).then_some(end.counts.open);
        invariants.push(binkit::wait(probes::check(server, queue, waiting)));
    }

    invariants
}

/// Checks that each message has ended in one way, and that the ledger agrees with the queue.
fn counts_add_up(end: &FinalState, arrived: u64) -> Check {
    let expected = end.counts.accepted * CHANNELS;
    let Messages {
        sent, dropped, dead, ..
    } = Messages::between(&Counts::default(), &end.counts);
    let ended = sent + dropped + dead;

    Check::new(
        Label::new(
            "counts_add_up",
            "accepted x channels = sent + not wanted + dead letters",
        ),
        // A message may have arrived with an unknown outcome, and have been dropped or given up later.
        expected == ended && (sent..=ended).contains(&arrived),
        format!(
            "{} = {} + {} + {}, and {} arrived",
            grouped(expected),
            grouped(sent),
            grouped(dropped),
            grouped(dead),
            grouped(arrived)
        ),
    )
}
