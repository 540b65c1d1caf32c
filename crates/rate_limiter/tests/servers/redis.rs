//! Decisions during server faults: servers are killed, frozen and flushed while they are in use.

use testkit::{Backend, RedisServer, Setup, Suite, Trials};

#[cfg(all(feature = "redis", feature = "fallback", feature = "tower"))]
pub(crate) mod faults;

const CASES: [&str; 21] = [
    "a_killed_server_comes_back_with_what_it_persisted",
    "a_flushed_script_is_not_noticed",
    "many_decisions_at_once_are_exact",
    "processes_with_different_clocks_share_one_quota",
    "decisions_go_on_while_the_server_is_killed_in_time",
    "decisions_go_on_while_the_server_is_frozen_in_time",
    "decisions_go_on_while_no_server_answers_in_time",
    "the_http_layer_limits_by_a_server",
    "what_a_replica_has_acknowledged_outlives_the_master",
    "what_no_replica_has_acknowledged_may_be_lost",
    "a_slot_moves_while_its_limits_are_asked_for",
    "a_node_that_joins_learns_the_script",
    "there_is_no_burst_when_the_server_is_back",
    "a_wait_that_stalls_delays_no_other_decision",
    "limits_on_one_server_do_not_mix",
    "state_without_a_name_is_taken_over",
    "a_user_with_the_rights_of_a_limiter_needs_no_others",
    "keys_of_the_service_are_left_alone",
    "many_decisions_wait_for_replicas",
    "concurrent_decisions_share_calls_and_stay_independent",
    "many_decisions_are_exact_behind_a_proxy",
];

pub(crate) fn trials() -> Trials {
    let own_server = |backend| setup().at(RedisServer::find(backend));
    Suite::new(CASES.to_vec(), |case| case)
        .on(Backend::Redis, own_server(Backend::Redis))
        .on(Backend::Valkey, own_server(Backend::Valkey))
        .into()
}

#[cfg(all(feature = "redis", feature = "fallback", feature = "tower"))]
fn setup() -> Setup<&'static str> {
    Setup::compiled(|case: &&str, program| {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        runtime.block_on(faults::run(case, program))
    })
}

#[cfg(not(all(feature = "redis", feature = "fallback", feature = "tower")))]
fn setup() -> Setup<&'static str> {
    Setup::not_compiled("redis,fallback,tower")
}
