//! Subscriptions during server faults. Servers are killed, frozen and cut off, and slots move. Each missing
//! message must lie where a loss or a gap was reported.

use testkit::{Test, Trials, tests};

#[cfg(feature = "redis")]
mod clusters;
#[cfg(feature = "redis")]
mod outages;
#[cfg(feature = "redis")]
mod watch;

pub(crate) fn trials() -> Trials {
    let setup = || Test::setup_if(cfg!(feature = "redis"), "redis");

    let plain = tests![
        #[cfg(feature = "redis")]
        |test, program| testkit::block_on_cores(test(program))?;
        outages::a_killed_server_leaves_one_gap_in_time,
        outages::a_frozen_server_leaves_one_gap_in_time,
        outages::a_cut_connection_leaves_a_gap_in_time,
        outages::a_stalled_subscriber_holds_up_no_other_in_time,
        outages::few_unwanted_messages_come,
        outages::what_is_no_message_leaves_a_gap,
        outages::streams_and_caches_of_the_same_name_leave_no_gap,
        outages::a_longer_prefix_is_another_bus,
        outages::each_database_has_its_own_bus,
        outages::a_user_with_the_rights_of_the_bus_subscribes_to_any_pattern,
    ];
    let failovers = tests![
        #[cfg(feature = "redis")]
        |test, program| testkit::block_on_cores(test(program))?;
        outages::a_publisher_leaves_a_demoted_master,
        clusters::few_unwanted_messages_come_on_a_cluster,
        clusters::a_slot_that_moves_leaves_a_gap_in_time,
        clusters::a_promoted_replica_leaves_one_gap_in_time,
        clusters::a_master_that_steps_down_leaves_a_gap_in_time,
        clusters::a_message_that_the_old_master_forwards_late_hides_no_loss,
        clusters::a_master_that_is_cut_off_leaves_a_gap_in_time,
    ];
    let with_own_runtimes = tests![
        #[cfg(feature = "redis")]
        |test, program| test(program)?;
        outages::a_bus_outlives_the_runtime_that_made_it,
    ];

    plain
        .on_own_redis(setup)
        .and(failovers.on_own_redis(setup).extended())
        .and(with_own_runtimes.on_own_redis(setup))
        .into()
}
