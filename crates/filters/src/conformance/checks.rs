//! Conformance cases for checking keys and for *announcing* them, which adds a key before its row is written.
//! An announcement is *settled* once the database has responded.
//!
//! `fixture` wraps the filter. `fixture.rebuild(n, keys)` builds it for `n` keys at a rate of 1 %.
//! `keys(seed, count)` returns a set of hashes, and `absent_keys()` some that are never added.

use super::{Case, Fixture, ScriptedScan, absent_keys, keys, kind_of, plan};
use crate::{Answer, ErrorKind, State, rate::Observed};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        nothing_is_known_at_first,
        an_announced_key_is_found_without_a_filter,
        the_keys_of_a_scan_are_found,
        absent_keys_are_denied_at_the_planned_rate,
        an_announced_key_is_found_at_once,
        an_announcement_does_not_affect_other_keys,
        answers_come_in_the_order_of_the_keys,
        many_keys_are_announced_at_once,
        no_keys_have_no_answers,
        the_state_describes_the_filter,
        the_state_reports_an_overload,
        the_state_counts_unsettled_keys,
        after_close_everything_is_closed,
    ]
}

/// Before the first rebuild, every answer is `Maybe`, and the state is empty. The count of unsettled keys is
/// not compared.
async fn nothing_is_known_at_first(fixture: Fixture) {
    fixture.assert_maybe(&absent_keys()).await;
    let state = fixture.state().await;

    assert_eq!(
        state,
        State {
            unsettled: state.unsettled,
            ..State::none()
        }
    );
}

/// Announcements do not create a filter: before the first rebuild, absent keys are still `Maybe`.
async fn an_announced_key_is_found_without_a_filter(fixture: Fixture) {
    fixture.announce(&keys(1, 10)).await.settle();
    fixture.assert_maybe(&keys(1, 10)).await;
    fixture.assert_maybe(&absent_keys()).await;
}

async fn the_keys_of_a_scan_are_found(fixture: Fixture) {
    let rebuilt = fixture.rebuild(20_000, keys(1, 20_000)).await;
    // `epoch` counts the rebuilds, and `carried` the unsettled keys that were added besides the scan.
    assert_eq!((rebuilt.epoch, rebuilt.scanned, rebuilt.carried), (1, 20_000, 0));
    fixture.assert_maybe(&keys(1, 20_000)).await;
}

async fn absent_keys_are_denied_at_the_planned_rate(fixture: Fixture) {
    fixture.rebuild(20_000, keys(1, 20_000)).await;
    let absent_keys = keys(2, 20_000);
    let positives = (fixture.maybe_ratio(&absent_keys).await * 20_000.0).round() as u64;

    let (lower_bound, _) = Observed {
        positives,
        trials: 20_000,
    }
    .interval(); // The 95 % confidence interval of the rate.

    // The planned rate is 1 %. That of a blocked filter may be higher by a third.
    assert!(lower_bound < 0.015, "{positives} of 20000");
}

async fn an_announced_key_is_found_at_once(fixture: Fixture) {
    fixture.rebuild(1_000, keys(1, 500)).await;

    for key in keys(2, 200) {
        let announced = fixture.announce(&[key]).await;
        assert_eq!(fixture.check(&[key]).await, [Answer::Maybe]);
        announced.settle();
        assert_eq!(fixture.check(&[key]).await, [Answer::Maybe]);
    }

    fixture.assert_maybe(&keys(1, 500)).await;
    fixture.assert_maybe(&keys(2, 200)).await;
}

async fn an_announcement_does_not_affect_other_keys(fixture: Fixture) {
    fixture.rebuild(10_000, keys(1, 1_000)).await;
    fixture.announce(&keys(2, 1_000)).await.settle();
    fixture.assert_absent(&absent_keys()).await;
    fixture.assert_maybe(&keys(1, 1_000)).await;
}

async fn answers_come_in_the_order_of_the_keys(fixture: Fixture) {
    fixture.rebuild(100_000, keys(1, 1_000)).await;
    let known = keys(1, 1_000);
    let absent_keys = absent_keys();

    // Triples of a known, an absent and a known key.
    let mixed: Vec<_> = known
        .iter()
        .zip(&absent_keys)
        .flat_map(|(known, absent)| [*known, *absent, *known])
        .collect();

    let answers = fixture.check(&mixed).await;
    for triple in answers.chunks(3) {
        assert_eq!((triple[0], triple[2]), (Answer::Maybe, Answer::Maybe));
    }

    let denied = answers
        .chunks(3)
        .filter(|triple| triple[1] == Answer::Absent)
        .count();
    // A few absent keys may be false positives.
    assert!(denied > 950, "{denied}");
}

async fn many_keys_are_announced_at_once(fixture: Fixture) {
    fixture.rebuild(60_000, keys(1, 10)).await;
    // Each key is announced twice, and must count once.
    let mut many = keys(2, 30_000);
    many.extend(keys(2, 30_000));
    fixture.announce(&many).await.settle();
    fixture.assert_maybe(&many).await;
    fixture.assert_absent(&absent_keys()).await;

    let state = fixture.state().await;
    // `len` is not exact: it leaves out keys that seemed to be present when they were added.
    assert!((27_000..33_000).contains(&state.len), "{state:?}");
}

/// Empty lists of keys are accepted, before and after a rebuild from an empty scan.
async fn no_keys_have_no_answers(fixture: Fixture) {
    assert_eq!(fixture.check(&[]).await, []);
    fixture.announce(&[]).await.settle();
    assert_eq!(fixture.rebuild(10, ScriptedScan::default()).await.scanned, 0);
    assert_eq!(fixture.check(&[]).await, []);
    fixture.announce(&[]).await.settle();
    fixture.assert_absent(&absent_keys()).await;
}

async fn the_state_describes_the_filter(fixture: Fixture) {
    fixture.rebuild(20_000, keys(1, 10_000)).await;
    let state = fixture.state().await;
    assert!(!state.rebuilding && !state.is_overloaded());
    assert_eq!((state.epoch, state.planned), (1, 20_000));
    assert!((9_500..=10_500).contains(&state.len), "{state:?}");
    assert!(
        state.size_bytes >= 20_000 && state.size_bytes < 200_000,
        "{state:?}"
    );
    assert!(
        state.expected_rate > 0.0 && state.expected_rate < 0.015,
        "{state:?}"
    );
}

/// With five times the planned keys, the filter is overloaded, but still finds every key.
async fn the_state_reports_an_overload(fixture: Fixture) {
    fixture.rebuild(1_000, keys(1, 1_000)).await;
    let before = fixture.state().await;
    fixture.announce(&keys(2, 4_000)).await.settle();

    let after = fixture.state().await;
    assert!(
        after.is_overloaded() && after.expected_rate > before.expected_rate,
        "{before:?} {after:?}"
    );
    fixture.assert_maybe(&keys(1, 1_000)).await;
    fixture.assert_maybe(&keys(2, 4_000)).await;
}

async fn the_state_counts_unsettled_keys(fixture: Fixture) {
    let before = fixture.state().await.unsettled;
    let announced = fixture.announce(&keys(1, 3)).await;
    assert_eq!(fixture.state().await.unsettled, before + 3);
    announced.settle();
}

async fn after_close_everything_is_closed(fixture: Fixture) {
    fixture.rebuild(10, keys(1, 10)).await;
    let filter = &fixture.filter;

    // Closing twice is no error.
    for _ in 0..2 {
        filter.close().await.unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(kind_of(filter.check(&keys(1, 1)).await), ErrorKind::Closed);

        // A closed handle misses new rows, so it must not answer `Absent`.
        assert!(
            absent_keys()
                .into_iter()
                .all(|hash| filter.try_check(hash) != Some(Answer::Absent))
        );

        assert_eq!(kind_of(filter.announce(&keys(1, 1)).await), ErrorKind::Closed);
        assert_eq!(kind_of(filter.announce(&[]).await), ErrorKind::Closed);
        assert_eq!(kind_of(filter.state().await), ErrorKind::Closed);
        assert_eq!(
            kind_of(filter.rebuild(plan(10), &mut ScriptedScan::default()).await),
            ErrorKind::Closed
        );
    }
}
