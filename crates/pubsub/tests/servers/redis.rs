//! Subscriptions during server faults. Servers are killed, frozen and cut off, and slots move. Each missing
//! message must lie where a loss or a gap was reported.

use testkit::{Setup, Suite, Trials};

#[cfg(feature = "redis")]
mod clusters;
#[cfg(feature = "redis")]
mod outages;
#[cfg(feature = "redis")]
mod watch;

const CASES: [&str; 15] = [
    "a_killed_server_leaves_one_gap_in_time",
    "a_frozen_server_leaves_one_gap_in_time",
    "a_cut_connection_leaves_a_gap_in_time",
    "a_stalled_subscriber_holds_up_no_other",
    "few_unwanted_messages_come",
    "few_unwanted_messages_come_on_a_cluster",
    "a_slot_that_moves_leaves_a_gap_in_time",
    "a_promoted_replica_leaves_one_gap_in_time",
    "a_master_that_steps_down_leaves_a_gap_in_time",
    "a_message_that_the_old_master_forwards_late_hides_no_loss",
    "a_master_that_is_cut_off_leaves_a_gap_in_time",
    "what_is_no_message_leaves_a_gap",
    "a_longer_prefix_is_another_bus",
    "a_user_with_the_rights_of_the_bus_subscribes_to_any_pattern",
    "a_bus_outlives_the_runtime_that_made_it",
];

pub(crate) fn trials() -> Trials {
    Suite::new(CASES.to_vec(), |case| case).on_own_redis(own).into()
}

#[cfg(feature = "redis")]
fn own() -> Setup<&'static str> {
    Setup::asynchronous(async |case: &&str, program| match *case {
        "a_killed_server_leaves_one_gap_in_time" => outages::killed(program).await,
        "a_frozen_server_leaves_one_gap_in_time" => outages::frozen(program).await,
        "a_cut_connection_leaves_a_gap_in_time" => outages::cut(program).await,
        "a_stalled_subscriber_holds_up_no_other" => outages::stalled(program).await,
        "few_unwanted_messages_come" => outages::tight(program).await,
        "what_is_no_message_leaves_a_gap" => outages::unreadable(program).await,
        "a_longer_prefix_is_another_bus" => outages::prefixed(program).await,
        "a_user_with_the_rights_of_the_bus_subscribes_to_any_pattern" => outages::narrow(program).await,
        "a_bus_outlives_the_runtime_that_made_it" => outages::two_runtimes(program),
        "few_unwanted_messages_come_on_a_cluster" => clusters::tight(program).await,
        "a_slot_that_moves_leaves_a_gap_in_time" => clusters::moved(program).await,
        "a_promoted_replica_leaves_one_gap_in_time" => clusters::promoted(program).await,
        "a_master_that_steps_down_leaves_a_gap_in_time" => clusters::stepped_down(program).await,
        "a_message_that_the_old_master_forwards_late_hides_no_loss" => clusters::forwarded(program).await,
        "a_master_that_is_cut_off_leaves_a_gap_in_time" => clusters::cut_off(program).await,
        unknown => Err(format!("no case {unknown}").into()),
    })
}

#[cfg(not(feature = "redis"))]
fn own() -> Setup<&'static str> {
    Setup::not_compiled("redis")
}
