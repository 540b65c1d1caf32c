//! The stable ids of the invariants, facts and ceilings of every command, and their texts for people.
//!
//! A command adds an entry to its report under a *name*. `Label::new(id, name)` gives that entry an id. A `*`
//! in the name matches any text, and the first label that matches counts.
//!
//! Scripts look entries up by id or by name, so neither may change: docs/report-ids.csv lists both, and a
//! test compares it with this file. To reword an entry, leave its name in the command as it is, and give it a
//! text here by [`Label::shown_as`]. A class of outcomes is listed only to give it such a text.

use bench::Label;

/// The labels for the reports of `command`.
#[must_use]
pub fn of(command: &str) -> Vec<Label> {
    let mut labels = Vec::new();
    for (commands, table) in TABLES {
        if commands.is_empty() || commands.contains(&command) {
            labels.extend_from_slice(table);
        }
    }
    labels
}

/// Each table with the commands that use it; an empty list stands for all commands.
const TABLES: &[(&[&str], &[Label])] = &[
    (&["rate-limiter"], RATE_LIMITER),
    (&["leaky-bucket"], LEAKY_BUCKET),
    (&["circuit-breaker"], CIRCUIT_BREAKER),
    (&["cache", "cache-filter"], BOTH_CACHES),
    (&["cache"], CACHE),
    (&["cache-filter"], CACHE_FILTER),
    (&["pubsub"], PUBSUB),
    (&["hinted-handoff"], HINTED_HANDOFF),
    (&["saga"], SAGA),
    (&["cqrs"], CQRS),
    (&["realtime-dashboard"], REALTIME_DASHBOARD),
    (&["notification"], NOTIFICATION),
    (&["stock-exchange", "stock-exchange-service"], STOCK_EXCHANGE),
    (&["url-shortener"], URL_SHORTENER),
    (&[], ALL_COMMANDS),
];

#[rustfmt::skip]
const RATE_LIMITER: &[Label] = &[
    Label::new("within_quota", "no key was admitted more than its quota"),
    Label::new("no_early_denial", "no key was denied before its burst was used"),
    Label::new("refill_granted", "the busiest key was granted what flowed in")
        .shown_as("the busiest key was granted its refill"),
    Label::new("no_key_evicted", "no key was crowded out of the store")
        .shown_as("the store had capacity for every key"),
    Label::new("counted_once", "every operation was counted once")
        .shown_as("every decision was counted once"),
    Label::new("keys_stored", "keys remembered").shown_as("keys stored"),
    Label::new("keys_without_capacity", "keys crowded out").shown_as("keys beyond the capacity"),
    Label::new("decisions", "decisions"),
    Label::new("admitted", "admitted"),
    Label::new("worst_burst", "worst burst"),
    Label::new("lease_requests", "requests for permits"),
    Label::new("permits_leased", "permits leased"),
    Label::new("under_acknowledged", "grants that fewer than * replicas acknowledged"),
    Label::new("decisions_per_s", "decisions a second"),
    Label::new("server_memory_added", "server memory added"),
    Label::new("bare_array", "clock and compare-and-swap in a bare array"),
    Label::new("server", "bare SELECT on the same server"),
];

#[rustfmt::skip]
const LEAKY_BUCKET: &[Label] = &[
    Label::new("within_rate", "no window of length T has more than rate x T + 1 departures"),
    Label::new("all_departed", "each entry departed"),
    Label::new("in_order", "entries of a publisher departed in their order"),
    Label::new("departed_once", "each entry departed once"),
    Label::new("fair", "a flood starves no publisher: fairness of 0.95 at least"),
    Label::new("arrivals", "in: entries"),
    Label::new("arrivals_over_time", "in: over time"),
    Label::new("departures_over_time", "out: over time"),
    Label::new("peak_departure_rate", "out: at the most").shown_as("out: peak rate"),
    Label::new("rate_used", "rate used while several publishers waited"),
    Label::new("rate_used_with_cpu", "... without the time that its threads waited for a processor")
        .shown_as("... without waits for a CPU"),
    Label::new("conforming", "a meter of the same rate finds conforming").shown_as("within the rate"),
    Label::new("fairness", "fairness to publishers (Jain)"),
    Label::new("time_to_recover", "rate back when a consumer was killed")
        .shown_as("rate restored after a consumer was killed"),
    Label::new("duplicates", "departed again").shown_as("departed twice"),
    Label::new("spacing", "spacing of departures"),
    Label::new("server", "appends alone, on the same server"),
    Label::new("bare_loop", "bare loop: *"),
];

#[rustfmt::skip]
const CIRCUIT_BREAKER: &[Label] = &[
    Label::new("no_call_while_open", "no call went through while the circuit was open"),
    Label::new("probes_within_limit", "no more probes ran at a time than allowed"),
    Label::new("counted_once", "the circuit counted every call once"),
    Label::new("opened_in_outages", "the circuit opened in each outage"),
    Label::new("closed_after_recovery", "the circuit was closed after the last recovery"),
    Label::new("none_stopped_by_too_few", "no process was stopped by too few"),
    Label::new("bad_calls_prevented", "calls saved").shown_as("bad calls prevented"),
    Label::new("good_calls_rejected", "rejected in vain").shown_as("good calls rejected"),
    Label::new("time_to_open_slow", "time to open, slow"),
    Label::new("time_to_open_failing", "time to open, failing"),
    Label::new("time_to_recover_slow", "time to recover, slow"),
    Label::new("time_to_recover_failing", "time to recover, failing"),
    Label::new("time_to_recover_recovering", "time to recover, recovering"),
    Label::new("opened", "opened"),
    Label::new("would_have_opened", "would have opened"),
    Label::new("late_results", "late results without effect").shown_as("results too late to count"),
    Label::new("dependency_by_second", "each second, dependency"),
    Label::new("circuit_by_second", "each second, circuit"),
    Label::new("legend", "signs").shown_as("legend"),
    Label::new("closed_circuit", "calls through a closed circuit"),
    Label::new("rejected_bad_call", "saved").shown_as("bad call rejected"),
    Label::new("rejected_good_call", "in vain").shown_as("good call rejected"),
];

#[rustfmt::skip]
const BOTH_CACHES: &[Label] = &[
    Label::new("hit_rate", "hit rate"),
    Label::new("database_calls_avoided", "database calls saved").shown_as("database calls avoided"),
    Label::new("keys_per_s", "keys a second"),
    Label::new("entries_in_memory", "entries in memory"),
    Label::new("baseline", "without the *"),
    Label::new("server_memory_added", "server memory added"),
    Label::new("store_read_times", "store: reads"),
    Label::new("store_fill_times", "store: leases and fills"),
    Label::new("store_invalidation_times", "store: invalidations"),
    Label::new("database_load_times", "database: loads"),
    Label::new("database_write_times", "database: writes"),
];

#[rustfmt::skip]
const CACHE: &[Label] = &[
    Label::new("no_stale_entry", "no stale key is left"),
    Label::new("no_stale_entry", "no stale key is left by a write that was acknowledged"),
    Label::new("values_intact", "every value is complete and belongs to its row"),
    Label::new("no_stale_read", "no read returned a row older than a completed write"),
    Label::new("final_check_complete", "store and database were read after the run"),
    Label::new("loads", "loads"),
    Label::new("coalesced", "coalesced"),
    Label::new("fills_refused", "fills refused"),
    Label::new("stale_hits", "stale hits"),
    Label::new("negative_hits", "negative hits"),
    Label::new("refreshes", "refreshes"),
    Label::new("invalidations", "invalidations"),
    Label::new("store_errors", "store errors"),
    Label::new("local_copies", "copies in memory"),
    Label::new("stale_keys", "stale keys, each").shown_as("stale keys"),
    Label::new("no_guarantee", "no guarantee, since").shown_as("no guarantee, because"),
    Label::new("stale_entries", "stale keys left"),
    Label::new("stale_reads", "reads that went back").shown_as("stale reads"),
    Label::new("invalidations_lost", "fault: invalidations lost"),
    Label::new("replica_loads", "fault: loads from a replica"),
    Label::new("keys_evicted", "fault: keys evicted"),
    Label::new("servers_killed", "fault: servers killed"),
    Label::new("servers_frozen", "fault: servers frozen"),
    Label::new("masters_killed", "fault: masters killed and replaced"),
    Label::new("masters_frozen", "fault: masters frozen and replaced"),
    Label::new("bare_array", "reads of a bare array of versions"),
    Label::new("store", "reads of one entry, by the same store"),
    Label::new("database", "bare SELECT on the same server"),
    Label::new("database", "bare selects*"),
    Label::new("invalidation_queued", "written, queued").shown_as("written, invalidation queued"),
    Label::new("under_acknowledged", "written, under").shown_as("written, too few acks"),
    Label::new("invalidation_lost", "written, lost").shown_as("written, invalidation lost"),
];

#[rustfmt::skip]
const CACHE_FILTER: &[Label] = &[
    Label::new("no_false_negative", "no existing row was denied"),
    Label::new("values_intact", "every value is that of its row"),
    Label::new("counts_add_up", "the counts add up"),
    Label::new("filter_complete", "the filter knows every row of the database"),
    Label::new("rows_found", "rows are found after the run"),
    Label::new("rebuilds_complete", "every rebuild came to its end").shown_as("every rebuild finished"),
    Label::new("final_check_complete", "filter, cache and database were read after the run"),
    Label::new("false_positive_rate", "false-positive rate"),
    Label::new("false_negatives", "false negatives"),
    Label::new("filter_memory", "filter: memory"),
    Label::new("filter_keys", "filter: keys"),
    Label::new("filter_rebuilds", "filter: rebuilds"),
    Label::new("filter_query_times", "filter: queries"),
    Label::new("filter_announcement_times", "filter: announcements"),
    Label::new("break_even", "break-even"),
    Label::new("rows_inserted", "rows inserted"),
    Label::new("errors", "errors"),
    Label::new("database", "database alone: *"),
    Label::new("filter", "filter alone: queries"),
    Label::new("store", "store alone: reads of one entry"),
    Label::new("absent_not_denied", "in vain").shown_as("absent, not denied"),
];

#[rustfmt::skip]
const PUBSUB: &[Label] = &[
    Label::new("delivered_or_reported", "every matching message was delivered or reported as lost"),
    Label::new("losses_in_position", "each loss was reported at its place among the messages")
        .shown_as("each loss was reported where it happened"),
    Label::new("once_in_order", "each message arrived once, in the order of its publisher and topic"),
    Label::new("messages_intact", "each message was whole, and the pattern matched"),
    Label::new("published", "published"),
    Label::new("delivered", "delivered"),
    Label::new("lost", "reported as lost"),
    Label::new("gaps", "gaps of unknown size"),
    Label::new("matches_per_message", "matches per message"),
    Label::new("drain_time", "time to read the rest").shown_as("reading after the last publish"),
    Label::new("broadcast", "tokio::sync::broadcast to *"),
    Label::new("subscription", "*: *"),
];

#[rustfmt::skip]
const HINTED_HANDOFF: &[Label] = &[
    Label::new("all_handled", "each accepted request is handled, and none that was not accepted"),
    Label::new("once_in_order", "each is handled once, and those of a key in their order"),
    Label::new("outages", "outages"),
    Label::new("hints", "hints"),
    Label::new("false_positive_rate", "mistakes of the filter").shown_as("false positives of the filter"),
    Label::new("filter", "filter"),
    Label::new("replay_slowdown", "live p99 during a replay, to that without")
        .shown_as("p99 with a replay / without"),
    Label::new("state_at_kill", "when the process was killed"),
    Label::new("target", "the target alone, in memory"),
    Label::new("server", "storing hints alone"),
];

#[rustfmt::skip]
const SAGA: &[Label] = &[
    Label::new("money_adds_up", "money adds up to the cent"),
    Label::new("payments_match_stock", "what was paid is what was taken from the stock"),
    Label::new("all_finished", "every saga is completed, undone or parked"),
    Label::new("stock_matches_outcomes", "each completed saga has one piece, and no undone one has any"),
    Label::new("recovery_complete", "what is unfinished can be finished"),
    Label::new("ended_sagas_stored", "the log has the sagas that have just ended"),
    Label::new("finished_from_earlier_run", "finished first, for an earlier run"),
    Label::new("coordinator_crashes", "coordinators that died").shown_as("coordinator crashes"),
    Label::new("sagas_recovered", "sagas that the next one finished")
        .shown_as("sagas finished after a crash"),
    Label::new("parked_command", "parked sagas wait for an operator"),
    Label::new("log", "the four writes of a saga, without a saga"),
];

#[rustfmt::skip]
const CQRS: &[Label] = &[
    Label::new("acknowledged_is_stored", "what was acknowledged is stored, and nothing else"),
    Label::new("accounts_match", "the read model of accounts equals the oracle")
        .shown_as("the read model of accounts matches the commands"),
    Label::new("orders_match", "the read model of orders equals the oracle")
        .shown_as("the read model of orders matches the commands"),
    Label::new("no_stale_read", "no read missed the write that it waited for"),
    Label::new("read_models_catch_up", "the read models come to the end of the log"),
    Label::new("events_stored", "events stored"),
    Label::new("read_model_lag", "read models after the last command"),
    Label::new("rebuild_error", "rebuild failed"),
    Label::new("rebuilds", "rebuilds while commands went on").shown_as("rebuilds under load"),
    Label::new("bare_table", "balances in a table, without events"),
    Label::new("disk", "bare rows in the same folder").shown_as("bare rows in the same directory"),
    Label::new("server", "bare * on the same server*"),
];

#[rustfmt::skip]
const REALTIME_DASHBOARD: &[Label] = &[
    Label::new("boards_match", "each board that was shown equals a recount at that moment"),
    Label::new("pages_up_to_date", "each page shows the last board in the end"),
    Label::new("final_board_matches", "the final ranks and points equal a recount"),
    Label::new("all_applied", "in the end, everything that was won is on the board"),
    Label::new("points_counted_once", "each acknowledged point is on the board once"),
    Label::new("board_available", "the service has the board at the end"),
    Label::new("updates", "updates on the board"),
    Label::new("boards_shown", "boards shown"),
    Label::new("samples_skipped", "looks while reports were open")
        .shown_as("samples skipped during updates"),
    Label::new("points", "points"),
    Label::new("bare_array", "points alone, without ranks and leaders"),
];

#[rustfmt::skip]
const NOTIFICATION: &[Label] = &[
    Label::new("opt_outs_respected", "no message was sent after an opt-out"),
    Label::new("duplicates_marked", "each repeated message was marked as such"),
    Label::new("counts_add_up", "accepted x channels = sent + not wanted + dead letters"),
    Label::new("waiting_stored", "the next owner of the queue finds the waiting notifications on the server"),
    Label::new("sent", "sent"),
    Label::new("opted_out", "not wanted").shown_as("dropped by preferences"),
    Label::new("failed_attempts", "failed attempts"),
    Label::new("duplicates", "repeated, and marked").shown_as("marked duplicates"),
    Label::new("dead_letters", "dead letters"),
    Label::new("critical_wait", "wait of CRITICAL"),
    Label::new("wait", "wait of all"),
    Label::new("reminder_delay", "late").shown_as("delay of reminders"),
    Label::new("server", "bare SELECT on the same server").shown_as("bare SELECT, one for each batch"),
];

#[rustfmt::skip]
const STOCK_EXCHANGE: &[Label] = &[
    Label::new("executed_once", "each order was executed once and has one answer")
        .shown_as("each order was executed once and has one response"),
    Label::new("executed_once", "each order was carried out once"),
    Label::new("duplicates_ignored", "a repeated order counts once"),
    Label::new("sums_unchanged", "the sums of cash and shares are unchanged"),
    Label::new("replay_matches", "the journal gives the same bytes again")
        .shown_as("a replay of the journal gives the same events"),
    Label::new("prices_up_to_date", "every price subscriber has the last prices, however slow it is"),
    Label::new("exchange_finished", "the exchange came to its end"),
    Label::new("trades", "trades"),
    Label::new("orders_per_round_trip", "orders in a round trip"),
    Label::new("duplicates", "repeated orders"),
    Label::new("engine_starts", "lives of the engine").shown_as("starts of the engine"),
    Label::new("fast_subscriber", "prices read by a fast subscriber"),
    Label::new("slow_subscriber", "prices read by a slow subscriber"),
    Label::new("engine", "the engine alone, in one thread"),
    Label::new("server", "messages to Kafka, without subscribers*"),
];

#[rustfmt::skip]
const URL_SHORTENER: &[Label] = &[
    Label::new("codes_resolve", "every code leads to its URL"),
    Label::new("codes_unique", "no code was given out twice"),
    Label::new("codes_well_formed", "every code has seven letters and digits"),
    Label::new("clicks_counted", "every click was counted, or reported as dropped"),
    Label::new("searches_find", "every search finds its link"),
    Label::new("link_memory", "memory of links to * bytes"),
    Label::new("links_per_s", "links followed"),
    Label::new("links_per_service_s", "links followed, by service time"),
    Label::new("first_search", "first search"),
    Label::new("bare_table", "a table of URLs behind locks, without the way back"),
    Label::new("bare_array", "an array of URLs"),
    Label::new("server", "bare SELECT on the same server"),
];

#[rustfmt::skip]
const ALL_COMMANDS: &[Label] = &[
    Label::new("node_memory", "memory of *:*"),
    Label::new("node_memory_error", "memory of the servers"),
    Label::new("server", "bare GETs*"),
    Label::new("server", "bare PUBLISH*"),
    Label::new("server", "bare SPUBLISH*"),
    Label::new("server", "bare rdkafka producer*"),
];

#[test]
fn the_ids_and_names_are_the_published_ones() {
    let file = include_str!("../../../../docs/report-ids.csv");
    let published: Vec<&str> = file.lines().collect();

    let mut listed = vec!["commands,id,name".to_owned()];
    for (commands, labels) in TABLES {
        let commands = if commands.is_empty() {
            "all".to_owned()
        } else {
            commands.join(" ")
        };
        for label in *labels {
            listed.push(format!("{commands},{},\"{}\"", label.id(), label.name()));
        }
    }

    assert_eq!(
        listed, published,
        "add a new id to docs/report-ids.csv; never change a published one"
    );
}
