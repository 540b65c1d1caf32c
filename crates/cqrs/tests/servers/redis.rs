//! Tests of Redis and Valkey alone: servers that are killed, lose their data or restrict the user, and
//! several stores on one server.

use testkit::{Backend, Test, Trials, tests};

mod own;
mod shared;

pub(crate) fn trials() -> Trials {
    let shared = tests![|test, url| testkit::block_on_cores(test(url))?;
        shared::a_log_with_large_events_is_read_in_parts,
        shared::stores_of_other_names_have_events_of_their_own,
        shared::a_view_has_what_another_handle_writes_meanwhile,
    ];
    let own = tests![|test, program| testkit::block_on_cores(test(program))?;
        own::a_server_that_is_killed_has_each_acknowledged_event_once,
        own::an_append_that_a_crash_has_cut_short_never_takes_effect,
        own::a_stream_with_a_repeated_event_is_named_with_the_likely_cause,
        own::events_that_a_server_has_lost_are_noticed,
        own::a_user_with_the_rights_of_a_store_needs_no_others,
    ];
    let on_one_thread = tests![|test, program| testkit::block_on(test(program))?;
        own::an_append_whose_answer_was_lost_is_safe_to_repeat,
    ];

    shared
        .on(Backend::Redis, Test::setup())
        .on(Backend::Valkey, Test::setup())
        .on(Backend::RedisCluster, Test::setup())
        .and(on_one_thread.on_own_redis(Test::setup))
        .and(own.on_own_redis(Test::setup))
        .into()
}
