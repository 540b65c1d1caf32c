//! Decisions during server faults: servers are killed, frozen and flushed while they are in use.

use testkit::{Test, Trials, tests};

#[cfg(all(feature = "redis", feature = "fallback", feature = "tower"))]
pub(crate) mod faults;

pub(crate) fn trials() -> Trials {
    let is_compiled = cfg!(all(feature = "redis", feature = "fallback", feature = "tower"));
    let setup = || Test::setup_if(is_compiled, "redis,fallback,tower");

    let plain = tests![
        #[cfg(all(feature = "redis", feature = "fallback", feature = "tower"))]
        |test, program| testkit::block_on_cores(test(program))?;
        faults::a_killed_server_comes_back_with_what_it_persisted,
        faults::a_flushed_script_is_not_noticed,
        faults::many_decisions_at_once_are_exact,
        faults::decisions_go_on_while_the_server_is_killed_in_time,
        faults::decisions_go_on_while_the_server_is_frozen_in_time,
        faults::decisions_go_on_while_no_server_answers_in_time,
        faults::durability::every_way_to_a_long_quota_checks_the_server,
        faults::durability::only_the_first_long_quota_costs_a_check,
        faults::durability::a_refusal_outlasts_an_outage_and_ends_with_a_repair,
        faults::durability::the_layer_does_not_hide_a_refusal,
        faults::layer::the_http_layer_limits_by_a_server,
        faults::failover::what_a_replica_has_acknowledged_outlives_the_master,
        faults::failover::what_no_replica_has_acknowledged_may_be_lost,
        faults::slot::a_slot_moves_while_its_limits_are_asked_for,
        faults::slot::a_node_that_joins_learns_the_script,
        faults::there_is_no_burst_when_the_server_is_back,
        faults::waits::a_wait_that_stalls_delays_no_other_decision,
        faults::waits::a_decision_that_waits_reports_each_quota,
        faults::names::limits_on_one_server_do_not_mix,
        faults::names::state_without_a_name_is_taken_over,
        faults::names::a_user_with_the_rights_of_a_limiter_needs_no_others,
        faults::names::keys_of_the_service_are_left_alone,
        faults::batches::many_decisions_wait_for_replicas,
        faults::batches::many_decisions_are_exact_behind_a_proxy,
    ];
    let blocking = tests![
        #[cfg(all(feature = "redis", feature = "fallback", feature = "tower"))]
        |test, program| test(program)?;
        faults::processes::processes_with_different_clocks_share_one_quota,
        faults::concurrent::concurrent_decisions_share_calls_and_stay_independent,
    ];

    plain.on_own_redis(setup).and(blocking.on_own_redis(setup)).into()
}
