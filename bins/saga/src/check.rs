//! Compares money and stock with the outcomes of all sagas.
//!
//! Each saga orders one *piece* of an item. It ends as completed, as *undone* (its steps were compensated),
//! or as *parked* (a step or a compensation keeps failing, and an operator must decide).

use bench::{Check, Label};
use binkit::count_or_no;
use saga::{ListFilter, Result, SagaLog};

use crate::{
    shop::INITIAL_BALANCE,
    state::{Ended, FinalState, RunState},
};

/// A time in microseconds after the end of any lease, at which every running saga counts as due.
const FAR_FUTURE: u64 = 1 << 53;

/// Finishes the sagas that are left, and reads the totals.
pub(crate) async fn finish_run<L: SagaLog + Clone>(state: &RunState<L>) -> Result<FinalState> {
    let coordinator = &state.coordinator;
    let recovered = coordinator.finish().await?;
    *state.recovered.lock() += recovered;

    // The check needs only to know whether any is left, so one page is enough.
    let unfinished = coordinator
        .log()
        .list(ListFilter::Due(FAR_FUTURE), None, 1_000)
        .await?
        .len();

    Ok(FinalState {
        totals: coordinator.ledger().totals().await?,
        unfinished,
    })
}

pub(crate) fn invariants<L>(
    state: &RunState<L>,
    final_state: &FinalState,
    was_interrupted: bool,
) -> Vec<Check> {
    let FinalState { totals, unfinished } = final_state;

    let initial_money = (state.shop.accounts * INITIAL_BALANCE).cast_signed();
    let balance = match totals.balances + totals.revenue - initial_money {
        0 => "no money was lost or created".to_owned(),
        difference => format!("the total is off by {}", money(difference)),
    };

    let mut invariants = vec![
        Check::new(
            Label::new("money_adds_up", "money adds up to the cent"),
            totals.balances + totals.revenue == initial_money,
            format!(
                "{balance} (customers have {} and the shop {}, of {} at the start)",
                money(totals.balances),
                money(totals.revenue),
                money(initial_money)
            ),
        ),
        Check::new(
            Label::new(
                "payments_match_stock",
                "what was paid is what was taken from the stock",
            ),
            totals.revenue == totals.sold_value && !totals.is_overdrawn,
            format!(
                "{} for {} pieces that cost {}",
                money(totals.revenue),
                totals.sold,
                money(totals.sold_value)
            ),
        ),
        Check::new(
            Label::new("all_finished", "every saga is completed, undone or parked"),
            *unfinished == 0,
            format!("{} sagas are unfinished", count_or_no(*unfinished as u64)),
        ),
    ];

    // Sagas that were interrupted have taken effect, but were not counted. So the counts are compared only
    // after a complete run.
    if !was_interrupted {
        let Ended {
            completed, parked, ..
        } = state.ended();
        let sold = totals.sold - state.initial_totals.sold;

        // A saga is parked here because its refund fails, so its piece is never released.
        invariants.push(Check::new(
            Label::new(
                "stock_matches_outcomes",
                "each completed saga has one piece, and no undone one has any",
            )
            .shown_as("each completed saga sold one item, and no compensated one did"),
            sold == (completed + parked).cast_signed(),
            format!("{sold} pieces for {completed} completed and {parked} parked sagas"),
        ));
    }

    invariants
}

/// Cents as `12.34`.
pub(crate) fn money(cents: i64) -> String {
    let sign = if cents < 0 { "-" } else { "" };
    let cents = cents.unsigned_abs();
    format!(
        "{sign}{}.{:02}",
        bench::__private::format::grouped(cents / 100),
        cents % 100
    )
}

#[test]
fn money_has_two_decimals() {
    assert_eq!(
        [0, 5, 123_456_789, -101].map(money),
        ["0.00", "0.05", "1,234,567.89", "-1.01"]
    );
}
