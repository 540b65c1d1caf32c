//! The recipe for publish/subscribe.

use crate::process::run;

#[test]
fn users_get_only_their_own_events_and_a_slow_one_is_told_to_reload() {
    let expected = [
        "ann: show hello, ann",
        "ann.lee@example.org: show hello, ann.lee@example.org",
        "*: show hello, *",
        ">: show hello, >",
        "slow reader: reload",
    ];
    assert_eq!(run(env!("CARGO_BIN_EXE_user_events"), ""), expected);
}
