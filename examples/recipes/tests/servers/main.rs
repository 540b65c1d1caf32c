//! The recipes whose fault needs a server.

use std::{net::TcpListener, process::ExitCode};

use testkit::{Backend, Failed, HttpClient, PostgresServer, RedisServer, Test, eventually, tests};

use process::{DEADLINE, Process, run};

#[path = "../it/process.rs"]
mod process;
#[cfg(feature = "postgres")]
mod sql;

fn main() -> ExitCode {
    let own_redis = || Test::setup().at(RedisServer::find(Backend::Redis));
    let redis = tests![|test, program| test(program)?;
        a_process_grants_its_share_of_the_quota_while_redis_is_down,
        a_process_starts_while_redis_is_down_and_uses_it_later,
    ]
    .on(Backend::Redis, own_redis());
    let slow = tests![|test, program| test(program)?;
        a_batch_is_sent_completely_after_an_outage,
        a_worker_logs_an_outage,
        the_recipes_work_on_one_store,
    ]
    .extended()
    .on(Backend::Redis, own_redis());

    let setup = Test::setup_if(cfg!(feature = "postgres"), "postgres").at(PostgresServer::find());
    let postgres = tests![#[cfg(feature = "postgres")] |test, program| test(program)?;
        the_read_model_counts_a_repeated_event_once,
        a_command_and_its_row_commit_together_and_once,
        sql::the_libraries_read_what_the_sql_examples_write,
    ];
    redis.and(slow).and(postgres.on(Backend::Postgres, setup)).main()
}

fn a_process_grants_its_share_of_the_quota_while_redis_is_down(program: &str) -> Result<(), Failed> {
    let redis = RedisServer::builder(program).start()?;
    let arguments = format!("redis://{} 127.0.0.1:0", redis.addr());
    let server = Process::start(env!("CARGO_BIN_EXE_api_key_limit"), &arguments);
    let mut client = HttpClient::connect(server.wait_for("listening on ").parse()?)?;
    drop(redis);

    for number in 1..=26 {
        let response = client.request_with("GET /search", &["x-api-key: demo-ann"], "")?;
        assert_eq!(response.status, if number <= 25 { 200 } else { 429 }, "{number}");
    }
    Ok(())
}

fn a_process_starts_while_redis_is_down_and_uses_it_later(program: &str) -> Result<(), Failed> {
    let mut redis = RedisServer::builder(program).start()?;
    redis.kill()?;

    let server = Process::start(
        env!("CARGO_BIN_EXE_api_key_limit"),
        &format!("{} 127.0.0.1:0", redis.url()),
    );
    let mut client = HttpClient::connect(server.wait_for("listening on ").parse()?)?;
    let mut search = || client.request_with("GET /search", &["x-api-key: demo-ann"], "");
    assert_eq!(search()?.status, 200);

    redis.restart()?;
    eventually(DEADLINE, "Redis has the account's usage", || {
        search().is_ok()
            && redis
                .command(&["KEYS", "*ann*"])
                .is_ok_and(|keys| !keys.items().is_empty())
    });
    Ok(())
}

/// Redis hangs at the first order, and is then restarted.
fn a_batch_is_sent_completely_after_an_outage(program: &str) -> Result<(), Failed> {
    let mut redis = RedisServer::builder(program).start()?;
    redis.command(&["CLIENT", "PAUSE", "600000", "WRITE"])?;
    let batch = Process::start(env!("CARGO_BIN_EXE_pace_calls"), &redis.url());
    batch.wait_for("waiting for the store");
    redis.kill()?;
    redis.restart()?;

    let lines = batch.finish();
    assert_eq!(lines.iter().filter(|line| line.contains("shipped")).count(), 30);
    Ok(())
}

fn a_worker_logs_an_outage(program: &str) -> Result<(), Failed> {
    let mut redis = RedisServer::builder(program).start()?;
    let worker = Process::start(env!("CARGO_BIN_EXE_job_queue"), &redis.url());
    worker.wait_for("indexed /tea");

    redis.kill()?;
    worker.wait_for_log("(unavailable)");
    Ok(())
}

/// Each recipe finds the data of the earlier ones, and those that do not end keep running.
fn the_recipes_work_on_one_store(program: &str) -> Result<(), Failed> {
    let redis = RedisServer::builder(program).start()?;
    let recipes = [
        (env!("CARGO_BIN_EXE_api_key_limit"), "127.0.0.1:0", "listening"),
        (env!("CARGO_BIN_EXE_job_queue"), "0", "reminded ann"),
    ];
    let [_server, worker] = recipes.map(|(recipe, arguments, result)| {
        let process = Process::start(recipe, &format!("{} {arguments}", redis.url()));
        process.wait_for(result);
        process
    });

    for (recipe, result) in [
        (env!("CARGO_BIN_EXE_payment_refund"), "refunded 500 cents"),
        (env!("CARGO_BIN_EXE_accept_order"), "shipped a book"),
        (env!("CARGO_BIN_EXE_dedupe_webhooks"), "credited evt_3"),
        (env!("CARGO_BIN_EXE_erasable_data"), "erased customer paid 500"),
        (env!("CARGO_BIN_EXE_pace_calls"), "shipped order 29"),
        (env!("CARGO_BIN_EXE_cache_loader"), "ann@example.org"),
        (env!("CARGO_BIN_EXE_tenant_cache"), "tenant 1, /home: new"),
        (env!("CARGO_BIN_EXE_list_page"), "[None, Some(100), Some(400)]"),
        (env!("CARGO_BIN_EXE_user_events"), "ann: show hello, ann"),
    ] {
        let output = run(recipe, &redis.url()).join("\n");
        assert!(output.contains(result), "{recipe}: {output}");
    }

    let endpoint = TcpListener::bind("127.0.0.1:0")?;
    endpoint.set_nonblocking(true)?;
    let arguments = format!("{} http://{}", redis.url(), endpoint.local_addr()?);
    let _sender = Process::start(env!("CARGO_BIN_EXE_send_webhooks"), &arguments);
    eventually(DEADLINE, "the webhook is sent", || endpoint.accept().is_ok());

    worker.wait_for_log("not an email address");
    assert!(worker.terminate().contains(&"dead reminders: 1".to_owned()));
    Ok(())
}

#[cfg(feature = "postgres")]
fn the_read_model_counts_a_repeated_event_once(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &[], "host all all 127.0.0.1/32 trust")?;
    let deposit = || run(env!("CARGO_BIN_EXE_read_model"), &server.url());
    assert_eq!(deposit(), ["ann has 500 cents"]);

    // As if the reactor had crashed before it saved its progress.
    server.sql("DELETE FROM patterns.event_registers1")?;
    assert_eq!(deposit(), ["ann has 1000 cents"]);
    Ok(())
}

/// The recipe sends 40 requests at once through a pool of 16. If they stalled, they would fail with `Overloaded`.
#[cfg(feature = "postgres")]
fn a_command_and_its_row_commit_together_and_once(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &[], "host all all 127.0.0.1/32 trust")?;
    let recipe = env!("CARGO_BIN_EXE_command_with_sql");
    let count =
        "SELECT count(*), (SELECT count(*) FROM payouts) FROM patterns.events1 WHERE kind = 'withdrawn'";

    server.sql("CREATE TABLE payouts (wallet text, request text, cents int8 CHECK (false))")?;
    Process::start(recipe, &server.url()).wait_for_log("violates check constraint");
    assert_eq!(
        server.sql(count)?.trim(),
        "0|0",
        "an event outlived its failed row"
    );
    server.sql("DROP TABLE payouts")?;

    // The second run repeats every request when the wallet is already empty.
    for _ in 0..2 {
        let lines = run(recipe, &server.url());
        assert_eq!(
            lines,
            ["accepted 40 requests", "one more failed: not enough money"]
        );
        assert_eq!(server.sql(count)?.trim(), "20|20");
    }
    Ok(())
}
