//! The binary on running servers, and on one that is killed during the run.

use std::{process::ExitCode, time::Duration};

use testkit::{Backend, Binary, Failed, RedisServer, Setup, Suite};

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_realtime-dashboard"));

fn main() -> ExitCode {
    let own = || Setup::compiled(|_: &&str, program: &str| killed(program));
    Suite::new(vec!["boards_are_those_of_a_count"], |case| case)
        .on_servers(Backend::Redis, true, run)
        .on_servers(Backend::Kafka, cfg!(feature = "kafka"), run)
        .and(Suite::new(vec!["a_server_that_is_killed_loses_no_points"], |case| case).on_own_redis(own))
        .deadline(Duration::from_secs(120))
        .main()
}

/// The exit code is 0 only if every invariant holds.
fn run(backend: &str, _: &&str, url: &str) -> Result<(), Failed> {
    let flags = format!("--backend {backend} --url {url} --participants 20k --requests 200k --pages 3");
    let (code, report, said) = BINARY.report(&flags);
    assert_eq!(code, 0, "{flags}: {said}{report:#}");
    assert_eq!(report.count("failed"), 0, "{flags}: {report:#}");

    let ceiling = &report["ceilings"][0];
    assert_eq!(ceiling["id"], "server", "{flags}: {report:#}");
    assert!(
        ceiling["per_s"].as_f64().is_some_and(|per_s| per_s > 0.0),
        "{ceiling}"
    );
    Ok(())
}

/// Kills a server while reports go to it, and restarts it from its disk, which has all reports that it
/// acknowledged.
fn killed(program: &str) -> Result<(), Failed> {
    let mut server = RedisServer::builder(program).start()?;
    server.command(&["CONFIG", "SET", "appendfsync", "always"])?;
    let flags = format!(
        "--backend redis --url {} --participants 5k --duration 3s --fail-on error_rate<=1",
        server.url()
    );
    let running = BINARY.start(&flags).under_way();

    server.kill()?;
    server.restart()?;
    let ended = running.end();
    assert_eq!(ended.code, Some(0), "{flags}: {}{}", ended.stderr, ended.stdout);
    Ok(())
}
