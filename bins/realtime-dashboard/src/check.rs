//! Ends a load test of a single board, and checks its invariants: the leaders that were shown, the open
//! pages, and the final ranks.
//!
//! A *report* is a call that sends scores to the board. The *watcher* is the task that reads the leaders
//! regularly, and a *page* is a simulated browser to which it shows them. `run.game` has the true points.

use std::{mem, time::Duration};

use backends::Result;
use bench::{__private::format::grouped, Check, Label};
use leaderboard::{Board, Score, Standing};
use tokio::time::{sleep, timeout};

use crate::{observations::Observations, state::RunState};

/// The number of ranks that are compared.
const COMPARED_RANKS: u32 = 100;
/// How long failed reports are repeated, and how long a page may take to get the last leaders.
const FINISH_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Ends the run after its last operation, and returns its invariants.
pub(crate) async fn finish<B: Board>(run: &RunState<B>) -> Vec<Check> {
    // Reports are left only if Ctrl-C has cut the drain short.
    if flush_reports(run).await.is_err() {
        return abandon(run).await;
    }
    let observations = stop_watcher(run).await;

    let mut invariants = vec![observations.invariant()];
    invariants.extend(check_pages(run, &observations.leaders).await);
    *run.observations.lock() = observations;

    invariants.push(check_ranks(run).await.unwrap_or_else(|error| {
        Check::new(
            Label::new(
                "all_applied",
                "in the end, everything that was won is on the board",
            )
            .shown_as("every update reaches the board"),
            false,
            error.to_string(),
        )
    }));

    invariants
}

/// Ends a run whose server has not accepted all reports. The board is then expected to differ from the true
/// points, so only the lists that were shown before can be checked.
pub(crate) async fn abandon<B>(run: &RunState<B>) -> Vec<Check> {
    let observations = stop_watcher(run).await;
    let invariant = (observations.shown > 0).then(|| observations.invariant());
    *run.observations.lock() = observations;
    invariant.into_iter().collect()
}

/// Repeats the reports that have failed, until they succeed or the time is up.
pub(crate) async fn flush_reports<B: Board>(run: &RunState<B>) -> Result<()> {
    let workers = 0..run.gate.workers.len();
    let repeat_all = async {
        for worker in workers.clone() {
            // A report without new scores sends only the worker's unconfirmed ones.
            while run
                .report_with_unconfirmed(worker, Vec::new(), None)
                .await
                .is_err()
            {
                sleep(RETRY_INTERVAL).await;
            }
        }
    };

    if timeout(FINISH_TIMEOUT, repeat_all).await.is_err() {
        // One more attempt gives the error to show.
        for worker in workers {
            run.report_with_unconfirmed(worker, Vec::new(), None).await?;
        }
    }

    Ok(())
}

/// Lets the watcher show the leaders a last time, and signals to the pages which list is the last.
async fn stop_watcher<B>(run: &RunState<B>) -> Observations {
    run.is_over.send_replace(true);

    let watcher = run.watcher.lock().take();
    let observations = match watcher {
        // A watcher that has panicked has observed nothing.
        Some(watcher) => watcher.await.unwrap_or_default(),
        None => Observations::default(),
    };

    run.page_times.last_board.send_replace(Some(observations.shown));
    observations
}

/// Whether all pages show the last leaders; `None` without pages.
async fn check_pages<B>(run: &RunState<B>, leaders: &[Score]) -> Option<Check> {
    let pages = mem::take(&mut *run.pages.lock());
    let open_pages = pages.len();

    let mut up_to_date = 0;
    for page in pages {
        // The page may time out, its task may panic, and its connection may fail.
        if let Ok(Ok(Ok(shown))) = timeout(FINISH_TIMEOUT, page).await {
            up_to_date += usize::from(shown == leaders);
        }
    }

    (open_pages > 0).then(|| {
        Check::new(
            Label::new("pages_up_to_date", "each page shows the last board in the end"),
            up_to_date == open_pages,
            format!("{up_to_date} of {open_pages} pages are up to date"),
        )
    })
}

/// Compares some of the ranks, and the number of participants that have one.
async fn check_ranks<B: Board>(run: &RunState<B>) -> Result<Check> {
    let participants = run.keys.count() as u32;
    let all_points: Vec<u32> = run.game.points().collect();
    let step = (participants / COMPARED_RANKS).max(1) as usize;

    let mut mismatch = None;
    let mut compared = 0;
    for participant in (0..participants).step_by(step) {
        let points = all_points[participant as usize];
        // Participants with equal points share a rank, and those without points have none.
        let rank = all_points.iter().filter(|other| **other > points).count() as u64 + 1;
        let expected = (points > 0).then_some(Standing { rank, points });

        let actual = run.board.standing(participant).await?;
        if actual != expected {
            mismatch.get_or_insert_with(|| {
                format!("; participant {participant} has {actual:?}, not {expected:?}")
            });
        }
        compared += 1;
    }

    let ranked = run.board.ranked().await?;
    let expected_ranked = all_points.iter().filter(|points| **points > 0).count() as u64;
    if ranked != expected_ranked {
        mismatch.get_or_insert_with(|| format!("; {} are on the board", grouped(ranked)));
    }

    Ok(Check::new(
        Label::new(
            "final_board_matches",
            "the final ranks and points equal a recount",
        ),
        mismatch.is_none(),
        format!(
            "{compared} of {} participants were compared{}",
            grouped(participants.into()),
            mismatch.unwrap_or_default()
        ),
    ))
}
