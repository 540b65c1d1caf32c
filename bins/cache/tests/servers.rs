//! Tests the binary on available servers, and on private servers that it starts, kills and freezes.

use std::{process::ExitCode, time::Duration};

use testkit::{Backend, Binary, Failed, RedisServer, Report, Setup, Suite};

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_cache"));

/// The name, the flags, and a fault that the report must count.
type Case = (&'static str, &'static str, Option<&'static str>);

/// Cases on private servers that the binary starts.
const OWN: [Case; 7] = [
    (
        "a_killed_store_leaves_nothing_stale",
        "--backend redis --kill-store 500ms",
        Some("fault: servers killed"),
    ),
    (
        "a_killed_store_behind_copies_leaves_nothing_stale",
        "--backend tiered --kill-store 700ms",
        Some("fault: servers killed"),
    ),
    (
        "a_frozen_store_leaves_nothing_stale",
        "--backend redis --freeze-store 1200ms",
        Some("fault: servers frozen"),
    ),
    (
        "a_replica_acknowledges_invalidations",
        "--backend redis --spawn-replica --ack replicas:1",
        None,
    ),
    (
        "invalidations_are_on_disk",
        "--backend redis --spawn-store --ack fsync:local",
        None,
    ),
    (
        "invalidations_are_on_the_disks_of_server_and_replica",
        "--backend redis --spawn-replica --ack fsync:local+1",
        None,
    ),
    (
        "a_master_that_was_cut_off_and_comes_back_leaves_nothing_stale",
        "--backend redis-cluster --cut-off 1s --ack replicas:1",
        Some("fault: masters frozen and replaced"),
    ),
];

const FAILOVER: Case = (
    "a_failover_brings_back_nothing_whose_invalidation_a_replica_acknowledged",
    "--backend redis-cluster --fail-over 2s --fail-over-lag 500ms --ack replicas:1",
    Some("fault: masters killed and replaced"),
);

/// Cases on private servers with another result.
const OTHER_ENDS: [Case; 3] = [
    ("a_full_server_fails_the_run", "", None),
    ("a_damaged_entry_breaks_an_invariant", "", None),
    (
        "a_server_that_answers_before_its_disk_is_refused_before_the_run",
        "",
        None,
    ),
];

const UNSAFE_FAILOVER: Case = (
    "a_failover_without_acknowledgements_names_the_guarantee_that_is_off",
    "",
    None,
);

/// Cases with rows in a CQL database.
const CQL: [Case; 2] = [
    ("rows_in_cql", "--backend memory", None),
    (
        "rows_in_cql_under_waiting_readers",
        "--negative-ttl 1ms --ttl 100ms",
        None,
    ),
];

/// A case with rows in PostgreSQL.
const POSTGRES: Case = ("rows_in_postgres", "--writes 20% --absent 5%", None);

/// Cases on the available servers.
const SHARED: [Case; 4] = [
    ("entries_on_a_server", "--requests 5k", None),
    ("entries_in_batches", "--requests 20k --batch 32", None),
    ("rows_that_are_not_there", "--requests 5k --absent 20%", None),
    (
        "evicted_entries",
        "--requests 5k --evict 1000/s",
        Some("fault: keys evicted"),
    ),
];

fn main() -> ExitCode {
    let own = || {
        Setup::compiled(|(_, flags, fault): &Case, program: &str| {
            let more = format!("--duration 3s --rows 1k --concurrency 16 --redis-server {program}");
            held(&format!("{flags} {more}"), *fault);
            Ok(())
        })
    };
    let other_end = || Setup::compiled(|case: &Case, program: &str| end(case.0, program));

    let failovers = Suite::new(vec![FAILOVER], |case| case.0)
        .on_own_redis(own)
        .and(Suite::new(vec![UNSAFE_FAILOVER], |case| case.0).on_own_redis(other_end))
        .extended();
    let own = Suite::new(OWN.to_vec(), |case| case.0)
        .on_own_redis(own)
        .deadline(Duration::from_secs(120));
    let ends = Suite::new(OTHER_ENDS.to_vec(), |case| case.0)
        .on_own_redis(other_end)
        .deadline(Duration::from_secs(120));
    let cql = Suite::new(CQL.to_vec(), |case| case.0)
        .on(Backend::Scylla, cql())
        .deadline(Duration::from_secs(120));

    let shared = Suite::new(SHARED.to_vec(), |case| case.0)
        .on_servers(Backend::Redis, true, shared)
        .deadline(Duration::from_secs(120));

    let postgres = Suite::new(vec![POSTGRES], |case| case.0)
        .on_servers(
            Backend::Postgres,
            cfg!(feature = "postgres"),
            |_, (_, flags, fault), url| {
                held(
                    &format!("{flags} --db postgres --db-url {url} --requests 2k --rows 1k"),
                    *fault,
                );
                Ok(())
            },
        )
        .deadline(Duration::from_secs(120));

    own.and(failovers)
        .and(ends)
        .and(cql)
        .and(postgres)
        .and(shared)
        .main()
}

#[cfg(not(feature = "scylla"))]
fn cql() -> Setup<Case> {
    Setup::not_compiled("scylla")
}

#[cfg(feature = "scylla")]
fn cql() -> Setup<Case> {
    Setup::compiled(|case: &Case, url: &str| {
        let (name, flags, fault) = case;
        let size = "--requests 2k --rows 1k --writes 20%";

        // A separate keyspace, since the cases run concurrently.
        held(
            &format!("{flags} --db scylla --db-url {url}/test_{name} {size}"),
            *fault,
        );
        Ok(())
    })
}

fn shared(backend: &str, (_, flags, fault): &Case, url: &str) -> Result<(), Failed> {
    let size = "--rows 1k --concurrency 16";
    held(&format!("--backend {backend} --url {url} {size} {flags}"), *fault);
    if backend == "redis" {
        held(&format!("--backend tiered --url {url} {size} {flags}"), *fault);
    }
    Ok(())
}

fn end(case: &str, program: &str) -> Result<(), Failed> {
    match case {
        "a_full_server_fails_the_run" => {
            let server = RedisServer::builder(program)
                .arg("--maxmemory")
                .arg("4mb")
                .start()?;
            let flags = format!(
                "--backend {} --requests 300 --rows 1k --distribution uniform --payload 50000 --writes 0% --concurrency 4",
                server.url()
            );
            let (code, report, said) = BINARY.report(&flags);

            assert_eq!(code, 1, "{said}: {report:#}");
            assert!(report["completed"]["failed"].as_u64() > Some(100), "{report:#}");
            assert!(
                report
                    .fact("store errors")
                    .unwrap_or_default()
                    .contains("out of memory"),
                "{report:#}"
            );
        }
        "a_damaged_entry_breaks_an_invariant" => {
            let server = RedisServer::builder(program).start()?;
            let run = BINARY.start(&format!(
                "--backend {} --duration 1h --rows 5 --writes 0% --concurrency 1",
                server.url()
            ));
            let run = run.under_way();
            damage_entries(&server);

            let ended = run.interrupt();
            assert_eq!(ended.code, Some(6), "{ended:?}");
            assert!(ended.stdout.contains("every value is complete"), "{ended:?}");
        }
        "a_failover_without_acknowledgements_names_the_guarantee_that_is_off" => {
            let flags = "--backend redis-cluster --fail-over 2s --fail-over-lag 500ms --duration 3s --rows 1k \
                         --concurrency 16";
            let (code, report, said) = BINARY.report(&format!("{flags} --redis-server {program}"));
            let why = report.fact("no guarantee, since").unwrap_or_default();
            assert!(why.contains("no replica was waited for"), "{said}: {report:#}");
            assert_eq!((code, claim(&report)), (0, None), "{said}: {report:#}");
        }
        "a_server_that_answers_before_its_disk_is_refused_before_the_run" => {
            let server = RedisServer::builder(program)
                .arg("--appendonly")
                .arg("yes")
                .start()?;
            let version = server.command(&["INFO", "server"])?.text();
            let flags = format!("--backend redis --url {} --ack fsync:local", server.url());

            if !version.contains("valkey_version:9.") {
                held(&format!("{flags} --requests 20 --rows 1k"), None);
                return Ok(());
            }

            for why in ["Valkey 9.", "--trust-fsync", "--ack replicas:N"] {
                BINARY.refuses(&flags, 2, why);
            }
            held(&format!("{flags} --trust-fsync --requests 100 --rows 1k"), None);
        }
        unknown => return Err(format!("no case {unknown}").into()),
    }

    Ok(())
}

/// Whether the report claims that no entry is stale: after any write, or after acknowledged writes.
fn claim(report: &Report) -> Option<bool> {
    let claims = [
        "no stale key is left",
        "no stale key is left by a write that was acknowledged",
    ];
    claims.iter().find_map(|claim| report.held(claim))
}

/// Runs the binary, which must find nothing stale, claim so, and have injected the `fault`.
fn held(flags: &str, fault: Option<&str>) {
    let (code, report, said) = BINARY.report(flags);
    assert_eq!(
        (code, claim(&report)),
        (0, Some(true)),
        "{flags}: {said}{report:#}"
    );

    assert!(
        fault.is_none_or(|fault| report.fact(fault).is_some()),
        "{flags}: no {fault:?}"
    );
}

/// Appends to each entry, and waits until the only worker of the run has read some of them.
fn damage_entries(server: &RedisServer) {
    const DAMAGE: &str = "local keys = redis.call('KEYS', 'cache-bench:*') \
        for _, key in ipairs(keys) do redis.call('APPEND', key, 'xy') end \
        return #keys";

    wait_for_hits(server);
    let damaged = server.command(&["EVAL", DAMAGE, "0"]);
    assert!(damaged.is_ok_and(|reply| reply.integer() > Some(0)));
    wait_for_hits(server);
}

fn wait_for_hits(server: &RedisServer) {
    let hits = || {
        let stats = server.command(&["INFO", "stats"]).ok()?.text();
        stats
            .lines()
            .find_map(|line| line.strip_prefix("keyspace_hits:")?.parse::<u64>().ok())
    };

    let enough = hits().map(|hits| hits + 100);
    testkit::eventually(Duration::from_secs(60), "the run reads entries", || {
        hits() > enough
    });
}
