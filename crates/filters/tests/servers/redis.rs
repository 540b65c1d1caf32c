//! Server faults and a hosted filter: servers are killed, restarted and promoted, and lose keys.

use testkit::{Backend, Setup, Suite, Trials};

#[cfg(feature = "redis")]
mod cluster;
#[cfg(feature = "redis")]
mod faults;
#[cfg(feature = "redis")]
mod handles;
#[cfg(feature = "redis")]
mod stress;

/// Tests that start their own servers.
const OWN: [&str; 11] = [
    "a_server_that_starts_empty_knows_nothing",
    "a_server_that_remembers_denies_as_before",
    "a_flushed_script_is_not_noticed",
    "a_frozen_replica_acknowledges_nothing",
    "a_user_with_the_rights_of_a_filter_needs_no_others",
    "rebuilds_that_fill_a_server_make_room_again",
    "a_segment_that_a_failover_takes_back_half_built_is_not_served",
    "a_slot_moves_and_no_key_is_lost",
    "a_slot_between_two_masters_takes_announcements",
    "a_rebuild_waits_for_a_slot_that_moves",
    "a_replica_is_promoted_and_no_acknowledged_key_is_lost",
];

/// Tests that use shared servers.
const SHARED: [&str; 15] = [
    "a_segment_without_a_head_is_unknown_alone",
    "a_table_that_is_lost_stays_lost",
    "a_table_lost_while_it_is_built_is_not_served",
    "a_swap_that_a_failover_takes_back_denies_no_key",
    "a_rebuild_that_died_is_taken_over",
    "a_rebuild_that_was_taken_over_changes_nothing",
    "a_rebuild_that_is_dropped_leaves_nothing",
    "keys_that_are_no_longer_in_doubt_are_not_carried_over",
    "keys_stay_in_doubt_for_all_of_their_time",
    "too_many_keys_in_doubt_are_overload",
    "an_announcement_that_can_never_fit_is_invalid",
    "handles_of_another_shape_are_refused",
    "what_others_wrote_is_told_apart",
    "nothing_is_left_of_a_filter_that_was_removed",
    "announcements_checks_and_rebuilds_at_once_lose_no_key",
];

pub(crate) fn trials() -> Trials {
    let own = Suite::new(OWN.to_vec(), |case| case).on_own_redis(own);
    let shared = Suite::new(SHARED.to_vec(), |case| case)
        .on(Backend::Redis, shared())
        .on(Backend::Valkey, shared())
        .on(Backend::RedisCluster, shared());
    own.and(shared).into()
}

#[cfg(feature = "redis")]
fn own() -> Setup<&'static str> {
    Setup::asynchronous(async |case: &&str, program| match *case {
        "a_server_that_starts_empty_knows_nothing" => faults::restarted(program, false).await,
        "a_server_that_remembers_denies_as_before" => faults::restarted(program, true).await,
        "a_flushed_script_is_not_noticed" => faults::flushed(program).await,
        "a_frozen_replica_acknowledges_nothing" => faults::frozen(program).await,
        "a_user_with_the_rights_of_a_filter_needs_no_others" => faults::narrow(program).await,
        "rebuilds_that_fill_a_server_make_room_again" => faults::full(program).await,
        "a_segment_that_a_failover_takes_back_half_built_is_not_served" => faults::half_built(program).await,
        "a_slot_between_two_masters_takes_announcements" => cluster::between(program).await,
        "a_rebuild_waits_for_a_slot_that_moves" => cluster::rebuilt_between(program).await,
        "a_slot_moves_and_no_key_is_lost" => cluster::moves(program).await,
        "a_replica_is_promoted_and_no_acknowledged_key_is_lost" => cluster::promoted(program).await,
        unknown => Err(format!("no case {unknown}").into()),
    })
}

#[cfg(feature = "redis")]
fn shared() -> Setup<&'static str> {
    Setup::asynchronous(async |case: &&str, url| match *case {
        "announcements_checks_and_rebuilds_at_once_lose_no_key" => stress::run(url).await,
        case => handles::run(case, url).await,
    })
}

#[cfg(not(feature = "redis"))]
fn own() -> Setup<&'static str> {
    Setup::not_compiled("redis")
}

#[cfg(not(feature = "redis"))]
fn shared() -> Setup<&'static str> {
    Setup::not_compiled("redis")
}
