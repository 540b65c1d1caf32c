//! The binary on running servers, and on one that is killed during the run.

use std::{process::ExitCode, time::Duration};

use testkit::{Backend, Binary, Failed, RedisServer, Setup, Suite};

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_stock-exchange"));

fn main() -> ExitCode {
    let own = || Setup::compiled(|_: &&str, program: &str| killed(program));
    Suite::new(vec!["every_order_is_answered_once"], |case| case)
        .on_servers(Backend::Redis, true, run)
        .on_servers(Backend::Kafka, cfg!(feature = "kafka"), run)
        .and(Suite::new(vec!["a_killed_server_costs_no_order"], |case| case).on_own_redis(own))
        .deadline(Duration::from_secs(120))
        .main()
}

/// The exit code is 0 only if every invariant holds.
fn run(backend: &str, _: &&str, url: &str) -> Result<(), Failed> {
    let flags = format!("--backend {backend} --url {url} --traders 200 --requests 10k");
    let (code, report, said) = BINARY.report(&flags);
    assert_eq!(code, 0, "{flags}: {said}{report:#}");
    assert_eq!(report.count("failed"), 0, "{flags}: {report:#}");

    let ceilings = report["ceilings"]
        .as_array()
        .expect("a report lists its ceilings");
    let server = ceilings.iter().find(|ceiling| ceiling["id"] == "server");
    let ops_per_s = server.and_then(|server| server["ops_per_s"].as_f64());
    assert!(ops_per_s > Some(0.0), "{flags}: {report:#}");
    Ok(())
}

/// Kills a server while orders and responses go through it, and restarts it.
fn killed(program: &str) -> Result<(), Failed> {
    let mut server = RedisServer::builder(program).start()?;
    let flags = format!(
        "--backend redis --url {} --traders 100 --duration 3s --fail-on error_rate<=1 --details",
        server.url()
    );
    let running = BINARY.start(&flags).under_way();

    server.kill()?;
    server.restart()?;
    let ended = running.end();
    assert_eq!(ended.code, Some(0), "{flags}: {}{}", ended.stderr, ended.stdout);

    let again = ended
        .stdout
        .lines()
        .find_map(|line| line.trim().strip_prefix("repeated orders"));
    assert!(again.is_some(), "{flags}: {}", ended.stdout);
    Ok(())
}
