//! Server faults and a hosted filter: servers are killed, restarted and promoted, and lose keys.

use testkit::{Backend, Suite, Test, Trials, tests};

#[cfg(feature = "redis")]
mod cluster;
#[cfg(feature = "redis")]
mod faults;
#[cfg(feature = "redis")]
mod handles;
#[cfg(feature = "redis")]
mod stress;

pub(crate) fn trials() -> Trials {
    let setup = || Test::setup_if(cfg!(feature = "redis"), "redis");
    let on_shared = |suite: Suite<Test>| {
        suite
            .on(Backend::Redis, setup())
            .on(Backend::Valkey, setup())
            .on(Backend::RedisCluster, setup())
    };

    let own = tests![
        #[cfg(feature = "redis")]
        |test, program| testkit::block_on_cores(test(program))?;
        faults::a_server_that_starts_empty_knows_nothing,
        faults::keys_on_disk_are_carried_over_after_a_restart,
        faults::a_server_that_restarts_from_a_snapshot_hides_no_row,
        faults::a_master_that_restarts_without_acknowledged_keys_hides_no_row,
        faults::a_filter_that_was_built_without_a_history_rules_out_nothing,
        faults::a_crash_during_a_rebuild_hides_no_row,
        faults::a_promoted_replica_that_lagged_hides_no_row,
        faults::an_absent_key_takes_one_command,
        faults::a_new_connection_is_confirmed_before_it_rules_out_keys,
        faults::another_history_on_the_same_connection_is_noticed,
        faults::a_flushed_script_is_not_noticed,
        faults::a_frozen_replica_acknowledges_nothing,
        faults::a_user_with_the_rights_of_a_filter_needs_no_others,
        faults::rebuilds_that_fill_a_server_make_room_again,
        cluster::a_slot_moves_and_no_key_is_lost,
        cluster::a_master_that_a_redirect_names_rules_out_nothing,
        cluster::a_slot_between_two_masters_takes_announcements,
        cluster::a_rebuild_waits_for_a_slot_that_moves,
        cluster::a_replica_is_promoted_and_no_acknowledged_key_is_lost,
    ];
    let on_new_filter = tests![
        #[cfg(feature = "redis")]
        |test, url| testkit::block_on_cores(handles::on_new_filter(url, test))?;
        handles::a_segment_without_a_head_is_unknown_alone,
        handles::a_reader_leaves_a_table_that_a_new_writer_does_not_know,
        handles::a_table_that_an_earlier_release_has_built_rules_out_nothing,
        handles::a_table_that_is_lost_stays_lost,
        handles::a_table_lost_while_it_is_built_is_not_served,
        handles::a_rebuild_that_died_is_taken_over,
        handles::a_rebuild_that_was_taken_over_changes_nothing,
        handles::a_rebuild_that_is_dropped_leaves_nothing,
        handles::keys_that_are_no_longer_in_doubt_are_not_carried_over,
        handles::keys_stay_in_doubt_for_all_of_their_time,
        handles::too_many_keys_in_doubt_are_overload,
        handles::an_announcement_that_can_never_fit_is_invalid,
        handles::handles_of_another_shape_are_refused,
        handles::only_a_configured_hasher_rules_out_others,
        handles::what_others_wrote_is_told_apart,
        handles::nothing_is_left_of_a_filter_that_was_removed,
    ];
    let own_failover = tests![
        #[cfg(feature = "redis")]
        |test, program| testkit::block_on_cores(test(program))?;
        faults::a_segment_that_a_failover_takes_back_half_built_is_not_served,
    ];
    let failover = tests![
        #[cfg(feature = "redis")]
        |test, url| testkit::block_on_cores(handles::on_new_filter(url, test))?;
        handles::a_swap_that_a_failover_takes_back_denies_no_key,
    ];
    let stress = tests![
        #[cfg(feature = "redis")]
        |test, url| testkit::block_on_cores(test(url))?;
        stress::announcements_checks_and_rebuilds_at_once_lose_no_key,
    ];

    own.on_own_redis(setup)
        .and(on_shared(on_new_filter))
        .and(own_failover.on_own_redis(setup).extended())
        .and(on_shared(failover).extended())
        .and(on_shared(stress))
        .into()
}
