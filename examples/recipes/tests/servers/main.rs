//! The recipes whose fault needs a server.

use std::process::ExitCode;

use testkit::{Backend, Failed, HttpClient, PostgresServer, RedisServer, Test, tests};

use process::Process;

#[expect(dead_code, reason = "only `it` sends signals")]
#[path = "../it/process.rs"]
mod process;

fn main() -> ExitCode {
    let redis =
        tests![|test, program| test(program)?; a_process_grants_its_share_of_the_quota_while_redis_is_down]
            .on(
                Backend::Redis,
                Test::setup().at(RedisServer::find(Backend::Redis)),
            );

    let setup = Test::setup_if(cfg!(feature = "postgres"), "postgres").at(PostgresServer::find());
    let postgres = tests![#[cfg(feature = "postgres")] |test, program| test(program)?;
        the_read_model_counts_a_repeated_event_once
    ];
    redis.and(postgres.on(Backend::Postgres, setup)).main()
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

#[cfg(feature = "postgres")]
fn the_read_model_counts_a_repeated_event_once(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &[], "host all all 127.0.0.1/32 trust")?;
    let deposit = || process::run(env!("CARGO_BIN_EXE_read_model"), &server.url());
    assert_eq!(deposit(), ["ann has 500 cents"]);

    // As if the reactor had crashed before it saved its progress.
    server.sql("DELETE FROM patterns.event_registers1")?;
    assert_eq!(deposit(), ["ann has 1000 cents"]);
    Ok(())
}
