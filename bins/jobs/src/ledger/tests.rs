use super::*;

/// Plays steps on two jobs of one key, and returns the ids of the checks that fail. Both are due at 10 ms and take 10 ms,
/// and the first fails once. `1@20` starts that one at 20 ms, and `1@?` is a failure of its push.
fn broken(steps: &str, was_cut_short: bool) -> String {
    let mut ledger = Ledger::default();
    for fails in [true, false] {
        let time = Duration::from_millis(10);
        let plan = Plan {
            work: time,
            key: Some(7),
            delay: Some(time),
            fails,
            ..Plan::default()
        };
        ledger.push(plan, Time::ZERO, Time::ZERO);
    }

    for (number, millis) in steps.split(' ').filter_map(|step| step.split_once('@')) {
        let number = number.parse().unwrap();
        match millis.parse() {
            Ok(millis) => _ = ledger.start(number, Time::ZERO + Duration::from_millis(millis)),
            Err(_) => _ = ledger.push_failed(number),
        }
    }

    let failed = ledger
        .checks(was_cut_short)
        .into_iter()
        .filter(|check| !check.held);
    Vec::from_iter(failed.filter_map(|check| check.id)).join(" ")
}

#[test]
fn each_check_fails_only_for_its_own_violation() {
    for (steps, expected) in [
        ("1@10 1@20 2@30", ""),
        ("1@? 2@10 1@10", ""),
        ("1@10 1@20", "none_lost"),
        ("1@10 2@20", "none_lost"),
        ("1@5 1@20 2@30", "none_early"),
        ("1@10 1@20 2@30 2@40", "none_twice"),
        ("1@10 2@20 1@30", "in_order"),
        ("1@10 1@20 2@25", "one_at_a_time"),
    ] {
        assert_eq!(broken(steps, false), expected, "{steps}");
    }
}

#[test]
fn an_interrupted_run_loses_no_job_but_can_break_the_order() {
    assert_eq!(broken("2@10 1@20", true), "in_order");
}
