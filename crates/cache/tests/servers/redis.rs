//! Server faults and cached entries: servers are killed, frozen and cleared, and contain data of other
//! programs.

use testkit::{Backend, Suite, Test, Trials, tests};

#[cfg(feature = "redis")]
mod acks;
#[cfg(feature = "redis")]
mod cluster;
#[cfg(feature = "redis")]
mod concurrent;
#[cfg(feature = "redis")]
mod entries;
#[cfg(feature = "redis")]
mod faults;
#[cfg(feature = "redis")]
pub(crate) mod processes;

pub(crate) fn trials() -> Trials {
    let setup = || Test::setup_if(cfg!(feature = "redis"), "redis");
    let on_shared = |suite: Suite<Test>| {
        suite
            .on(Backend::Redis, setup())
            .on(Backend::Valkey, setup())
            .on(Backend::RedisCluster, setup())
    };

    // These count what simultaneous reads send. With a second thread, a read could finish before the next starts.
    let simultaneous = tests![
        #[cfg(feature = "redis")]
        |test, program| testkit::block_on(test(program))?;
        concurrent::concurrent_reads_of_a_large_value_fetch_it_twice,
        concurrent::concurrent_reads_share_commands,
    ];
    let own = tests![
        #[cfg(feature = "redis")]
        |test, program| testkit::block_on_cores(test(program))?;
        faults::a_cache_without_the_right_to_its_keys_says_so,
        concurrent::concurrent_reads_need_no_right_to_mget,
        faults::a_flushed_script_is_not_noticed,
        faults::a_fill_after_a_restart_that_forgot_is_refused,
        faults::a_fill_after_a_restart_that_remembered_is_stored,
        faults::a_server_without_memory_still_forgets_content,
        faults::a_user_that_may_not_publish_changes_nothing,
        faults::a_user_with_the_rights_of_a_cache_needs_no_others,
        cluster::reads_bypass_a_stuck_slot_and_follow_a_moving_one,
        acks::a_replica_acknowledges_an_invalidation,
        acks::a_frozen_replica_acknowledges_nothing,
        acks::an_acknowledgement_survives_a_flushed_script,
        acks::an_invalidation_is_on_disk,
        acks::a_server_that_answers_before_its_disk_is_refused,
        processes::without_a_link_no_copy_is_used,
    ];
    let shared = tests![
        #[cfg(feature = "redis")]
        |test, url| testkit::block_on_cores(test(url))?;
        concurrent::concurrent_reads_get_their_own_entries,
        concurrent::concurrent_reads_see_earlier_writes,
        entries::a_whole_cache_is_cleared_and_no_other,
        processes::a_thousand_waiters_in_four_processes_make_one_load,
        processes::copies_in_other_processes_are_dropped,
        entries::caches_that_would_read_each_others_rows_are_refused,
    ];
    let on_entries = tests![
        #[cfg(feature = "redis")]
        |test, url| testkit::block_on_cores(async { test(&entries::Entries::new(url).await?).await })?;
        entries::Entries::what_cannot_be_decoded_is_a_miss,
        entries::Entries::two_codecs_side_by_side,
        entries::Entries::a_newer_format_is_left_alone_by_a_get,
        entries::Entries::braces_in_keys_do_not_matter,
        entries::Entries::a_value_is_no_larger_than_allowed,
        entries::Entries::an_invalidation_is_published,
        entries::Entries::after_close_everything_is_closed,
    ];

    own.on_own_redis(setup)
        .and(simultaneous.on_own_redis(setup))
        .and(on_shared(shared))
        .and(on_shared(on_entries))
        .into()
}
