//! Which optional cases of the conformance suite apply to a backend.

use streams::{Capability, Memory, Stream as _, conformance};

/// The cases that apply to `capability`, and not to a backend that has opted in to nothing.
fn added_by(capability: Capability) -> Vec<&'static str> {
    let cases = conformance::cases().into_iter();
    cases
        .filter(|case| (case.needs)(&capability).is_ok() && (case.needs)(&own()).is_err())
        .map(|case| case.name)
        .collect()
}

fn own() -> Capability {
    Capability::new("own", 4).leases()
}

#[test]
fn each_flag_adds_its_own_cases() {
    for (capability, expected) in [
        (
            own().tests_blocked_keys(),
            "an_operator_sees_and_drops_a_blocked_key",
        ),
        (
            own().tests_watchlist(),
            "refused_dead_letters_fail_the_health_check",
        ),
        (
            own().tests_deletion(),
            "a_record_that_waits_keeps_no_handled_ones",
        ),
        (own().tests_groups(), "only_a_new_group_starts_at_the_end"),
        (
            own().tests_retries(),
            "the_next_owner_learns_the_attempt_of_a_retry",
        ),
    ] {
        assert!(added_by(capability).contains(&expected), "{expected}");
    }
}

#[test]
fn a_built_in_name_stands_for_the_flags_except_that_of_retries() {
    let opted_in = own()
        .tests_blocked_keys()
        .tests_watchlist()
        .tests_deletion()
        .tests_groups();
    assert_eq!(
        added_by(Capability::new("postgres", 4).leases()),
        added_by(opted_in)
    );
}

/// Programs may compare the capability of a built-in backend with one that they have built.
#[test]
fn a_built_in_backend_sets_no_flag() {
    let capability = Memory::new("s").capability();
    assert_eq!(
        capability,
        Capability::new("memory", capability.partitions).leases()
    );
}
