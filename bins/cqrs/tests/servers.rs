//! Tests the binary on servers.

use std::{process::ExitCode, time::Duration};

use testkit::{Backend, Binary, Failed, Suite};

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_cqrs"));

fn main() -> ExitCode {
    Suite::new(vec!["every_read_model_equals_the_oracle"], |case| case)
        .on_servers(Backend::Redis, true, run)
        .on_servers(Backend::Kafka, cfg!(feature = "kafka"), feed)
        .on_servers(Backend::Scylla, cfg!(feature = "scylla"), run)
        .on_servers(Backend::Postgres, cfg!(feature = "postgres"), run)
        // On a busy Cassandra cluster, creating the keyspace and the tables is slow.
        .deadline(Duration::from_secs(300))
        .main()
}

fn feed(_: &str, _: &&str, url: &str) -> Result<(), Failed> {
    pass(&format!("--feed {url} --accounts 100"))
}

fn run(backend: &str, _: &&str, url: &str) -> Result<(), Failed> {
    pass(&format!(
        "--backend {backend} --url {url} --accounts 1 --shards 1"
    ))?;
    pass(&format!(
        "--backend {backend} --url {url} --read-back 10 --rebuild-every 50ms"
    ))
}

/// Runs the binary, which exits with an error code if an invariant is violated.
fn pass(flags: &str) -> Result<(), Failed> {
    let (code, report, said) = BINARY.report(&format!("{flags} --requests 1k --concurrency 64"));
    assert_eq!(code, 0, "{flags}: {said}{report:#}");
    assert!(
        report.count("done") > report.count("refused") && report.count("failed") == 0,
        "{flags}"
    );
    Ok(())
}
