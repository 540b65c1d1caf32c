//! Runs with their log on a server, and the commands of an operator there.

use std::{process::ExitCode, time::Duration};

use testkit::{Backend, Binary, Failed, RedisServer, Setup, Suite, eventually};

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_saga"));

fn main() -> ExitCode {
    let decided = vec!["an_operator_decides_about_what_is_parked"];
    Suite::new(vec!["money_and_stock_add_up_whichever_process_dies"], |case| case)
        .on_servers(Backend::Redis, true, sells)
        .on_servers(Backend::Kafka, cfg!(feature = "kafka"), sells)
        .on_servers(Backend::Scylla, cfg!(feature = "scylla"), sells)
        .on_servers(Backend::Postgres, cfg!(feature = "postgres"), sells)
        .extended()
        .and(Suite::new(decided.clone(), |case| case).on_own_redis(|| {
            Setup::compiled(|_: &&str, program: &str| {
                let server = RedisServer::builder(program).start()?;
                decides("redis", &server.url()).map(drop)
            })
        }))
        .and(
            Suite::new(decided, |case| case)
                .on(Backend::Kafka, decides_on_kafka())
                .on(Backend::Scylla, decides_in_cql())
                .on(Backend::Postgres, decides_in_postgres()),
        )
        .and(
            Suite::new(vec!["sagas_that_the_server_loses_break_an_invariant"], |case| {
                case
            })
            .on_own_redis(|| Setup::compiled(|_: &&str, program: &str| loses_sagas(program))),
        )
        .main()
}

fn sells(backend: &str, _: &&str, url: &str) -> Result<(), Failed> {
    let requests = if matches!(backend, "scylla" | "scylla-cluster" | "postgres") {
        200
    } else {
        1_000
    };

    let flags = format!(
        "--backend {backend} --url {url} --requests {requests} --crash-every {}",
        requests / 2
    );
    let (code, report, said) = BINARY.report(&flags);
    assert_eq!(code, 0, "{flags}: {said}{report:#}");

    assert!(
        report
            .fact("coordinators that died")
            .is_some_and(|died| died != "0"),
        "{report:#}"
    );

    Ok(())
}

#[cfg(not(feature = "kafka"))]
fn decides_on_kafka() -> Setup<&'static str> {
    Setup::not_compiled("kafka")
}

#[cfg(feature = "kafka")]
fn decides_on_kafka() -> Setup<&'static str> {
    Setup::asynchronous(async |_: &&str, url: &str| {
        let (_, name) = decides("kafka", url)?;
        let kafka = backends::Kafka::connect(&backends::Config::parse(url)?).await?;
        let topics = async || kafka.topic_names("test").await;
        assert!(
            !topics().await?.contains(&"saga.nobody".to_owned()),
            "an operator made a log"
        );
        Ok(saga::KafkaLog::open(kafka.clone(), &name).await?.remove().await?)
    })
}

#[cfg(not(feature = "postgres"))]
fn decides_in_postgres() -> Setup<&'static str> {
    Setup::not_compiled("postgres")
}

#[cfg(feature = "postgres")]
fn decides_in_postgres() -> Setup<&'static str> {
    Setup::asynchronous(async |_: &&str, url: &str| {
        let (_, name) = decides("postgres", url)?;
        let postgres = backends::Postgres::connect(&backends::Config::parse(url)?).await?;
        Ok(saga::PostgresLog::open(postgres, &name)?.remove().await?)
    })
}

#[cfg(not(feature = "scylla"))]
fn decides_in_cql() -> Setup<&'static str> {
    Setup::not_compiled("scylla")
}

#[cfg(feature = "scylla")]
fn decides_in_cql() -> Setup<&'static str> {
    Setup::asynchronous(async |_: &&str, url: &str| {
        let (keyspace, _) = decides("scylla", url)?;
        // On a busy server, a schema change takes longer than the default timeout.
        let config = backends::Config::parse(url)?.request_timeout(Duration::from_secs(60));
        let cql = backends::Cql::connect(&config).await?;
        cql.session()?
            .query_unpaged(format!("DROP KEYSPACE {keyspace}"), ())
            .await?;

        BINARY.refuses(
            &format!("list --backend scylla --url {url}"),
            2,
            "names no keyspace",
        );

        BINARY.refuses(
            &format!("list --backend scylla --url {url}/system"),
            2,
            "other logs here: none",
        );

        Ok(())
    })
}

/// Returns the keyspace that is left, if there is one, and the name of the log.
fn decides(backend: &str, url: &str) -> Result<(String, String), Failed> {
    let flags = format!("--backend {backend} --url {url} --requests 200 --stuck 20%");
    let (code, report, said) = BINARY.report(&flags);
    assert_eq!(code, 0, "{said}{report:#}");

    // The hint has all flags to type, except for the address, which may have a password.
    let hint = report
        .fact("parked sagas wait for an operator")
        .ok_or("no hint")?;
    let flags = hint
        .strip_prefix("saga list ")
        .and_then(|hint| hint.strip_suffix(" --parked"));
    let log = flags.ok_or("no flags")?.replace("URL", url);
    let list = || BINARY.run(&format!("list {log} --parked")).stdout;
    let parked = list();
    let ids: Vec<&str> = parked.lines().filter(|line| line.contains(" parked ")).collect();
    let [one, two] = [0, 1].map(|index| ids[index].split(' ').next().unwrap_or_default());
    let shown = BINARY.run(&format!("show {one} {log}")).stdout;

    assert!(
        shown.contains("charge parked: the bank does not answer"),
        "{shown}"
    );

    for decision in [
        format!("retry {one}"),
        format!("resolve {two} --step charge --why 'sent a cheque'"),
    ] {
        let decided = BINARY.run(&format!("{decision} {log}"));
        assert_eq!(decided.code, Some(0), "{decided:?}");
    }

    assert_eq!(list().lines().count(), parked.lines().count() - 2);
    let (there, name) = log.split_once(" --log ").ok_or("no name")?;
    for reason in ["has no saga", name] {
        BINARY.refuses(&format!("list {there} --log nobody"), 2, reason);
    }
    Ok((
        there.rsplit('/').next().unwrap_or_default().to_owned(),
        name.to_owned(),
    ))
}

fn loses_sagas(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let running = BINARY.start(&format!(
        "--backend {} --duration 1h --rate 100 --concurrency 1",
        server.url()
    ));

    // Order 0 is the first to end, and so is in the sample.
    let keys = |pattern| server.command(&["KEYS", pattern]);
    eventually(Duration::from_secs(60), "sagas have ended", || {
        keys("*:h:order-20").is_ok_and(|keys| !keys.items().is_empty())
    });
    for key in keys("*:order-?")?.items() {
        server.command(&["DEL", &key.text()])?;
    }

    let ended = running.interrupt();
    assert_eq!(ended.code, Some(6), "{ended:?}");
    assert!(
        ended.stdout.contains("BROKEN  the log has the sagas"),
        "{ended:?}"
    );
    Ok(())
}
