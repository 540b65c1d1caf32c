//! Tests the binary on servers.

use std::{process::ExitCode, time::Duration};

use testkit::{Backend, Binary, Failed, RedisServer, Setup, Suite, eventually};

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_cqrs"));

fn main() -> ExitCode {
    Suite::new(vec!["every_read_model_equals_the_oracle"], |case| case)
        .on_servers(Backend::Redis, true, run)
        .on_servers(Backend::Kafka, cfg!(feature = "kafka"), feed)
        .on_servers(Backend::Scylla, cfg!(feature = "scylla"), run)
        .on_servers(Backend::Postgres, cfg!(feature = "postgres"), run)
        .and(
            Suite::new(vec!["events_that_the_server_loses_break_an_invariant"], |case| {
                case
            })
            .on_own_redis(|| Setup::compiled(|_: &&str, program: &str| loses_events(program))),
        )
        // On a busy Cassandra cluster, creating the keyspace and the tables is slow.
        .deadline(Duration::from_secs(300))
        .main()
}

fn feed(_: &str, _: &&str, url: &str) -> Result<(), Failed> {
    pass(&format!("--feed {url} --accounts 100 --shards 16"))
}

fn run(backend: &str, _: &&str, url: &str) -> Result<(), Failed> {
    pass(&format!("--backend {backend} --url {url} --accounts 1"))?;
    pass(&format!(
        "--backend {backend} --url {url} --read-back 10 --rebuild-every 50ms --shards 16"
    ))
}

fn loses_events(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let running = BINARY.start(&format!("--backend {} --duration 1h --rate 500", server.url()));

    let delete_oldest = "local log = redis.call('KEYS', '*:0}:events1')[1]
        if not log or redis.call('XLEN', log) < 100 then return 0 end
        return redis.call('XTRIM', log, 'MAXLEN', 90)";
    eventually(Duration::from_secs(60), "events are deleted", || {
        server
            .command(&["EVAL", delete_oldest, "0"])
            .is_ok_and(|deleted| deleted.integer() > Some(0))
    });

    let ended = running.interrupt();
    assert_eq!(ended.code, Some(6), "{ended:?}");
    Ok(())
}

/// Runs the binary, which exits with an error code if an invariant is violated.
fn pass(flags: &str) -> Result<(), Failed> {
    let (code, report, said) = BINARY.report(&format!("{flags} --requests 1k --concurrency 64"));
    assert_eq!(code, 0, "{flags}: {said}{report:#}");
    assert!(
        report.count("done") > report.count("refused") && report.count("failed") == 0,
        "{flags}"
    );
    assert_eq!(report["completed"]["count"], 1_000, "{flags}");
    Ok(())
}
