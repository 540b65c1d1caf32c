//! Tests of Redis and Valkey alone: servers that are killed, lose their data or restrict the user, and
//! several stores on one server.

use testkit::{Backend, Setup, Suite, Trials};

mod own;
mod shared;

/// Cases with a server of their own.
const OWN: [&str; 4] = [
    "an_append_whose_answer_was_lost_is_safe_to_repeat",
    "a_server_that_is_killed_has_each_acknowledged_event_once",
    "events_that_a_server_has_lost_are_noticed",
    "a_user_with_the_rights_of_a_store_needs_no_others",
];

/// Cases on the shared servers.
const SHARED: [&str; 3] = [
    "a_log_with_large_events_is_read_in_parts",
    "stores_of_other_names_have_events_of_their_own",
    "a_view_has_what_another_handle_writes_meanwhile",
];

pub(crate) fn trials() -> Trials {
    let shared = || {
        Setup::asynchronous(async |case: &&str, url| match *case {
            "a_log_with_large_events_is_read_in_parts" => shared::large(url).await,
            "stores_of_other_names_have_events_of_their_own" => shared::apart(url).await,
            _ => shared::followed(url).await,
        })
    };

    let own = || {
        Setup::asynchronous(async |case: &&str, program| match *case {
            "an_append_whose_answer_was_lost_is_safe_to_repeat" => testkit::block_on(own::lost(program)),
            "a_server_that_is_killed_has_each_acknowledged_event_once" => own::killed(program).await,
            "events_that_a_server_has_lost_are_noticed" => own::forgetful(program).await,
            _ => own::narrow(program).await,
        })
    };

    Suite::new(SHARED.to_vec(), |case| case)
        .on(Backend::Redis, shared())
        .on(Backend::Valkey, shared())
        .on(Backend::RedisCluster, shared())
        .and(Suite::new(OWN.to_vec(), |case| case).on_own_redis(own))
        .into()
}
