//! The figures of the load test of a single board.

use bench::{__private::format::grouped, Highlight, Label, Report};
use leaderboard::Score;

use crate::{names, state::RunState};

/// Adds to the report what the watcher and the pages have seen.
pub(crate) fn add_observations<B>(state: &RunState<B>, report: &mut Report) {
    let observations = state.observations.lock();
    let shown = format!(
        "{}, {} changed",
        grouped(observations.shown),
        grouped(observations.changed)
    );

    report.add_fact(
        Label::new("updates", "updates on the board"),
        grouped(state.gate.updates()),
    );
    report.add_fact(Label::new("boards_shown", "boards shown"), shown);
    if observations.skipped > 0 {
        report.add_fact(
            Label::new("samples_skipped", "looks while reports were open")
                .shown_as("samples skipped during updates"),
            grouped(observations.skipped),
        );
    }

    report
        .stages
        .extend(state.page_times.to_page.report("to open page"));
}

/// The first two places of the final board, which lead the report.
pub(crate) fn highlights(leaders: &[Score]) -> Vec<Highlight> {
    let ranks = ["1st place", "2nd place"].into_iter().zip(leaders);
    ranks
        .map(|(index, score)| {
            let note = format!("points for {}", names::name(score.participant));
            Highlight::new(index, grouped(score.points.into()), note)
        })
        .collect()
}
