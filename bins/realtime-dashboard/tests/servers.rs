//! The binary on running servers, and on one that is killed during the run.

use std::{io, net::SocketAddr, path::Path, process::ExitCode, time::Duration};

use testkit::{Backend, Binary, Failed, HttpClient, RedisServer, Server, Setup, Suite, eventually};

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_realtime-dashboard"));

fn main() -> ExitCode {
    let own = || Setup::compiled(|_: &&str, program: &str| killed(program));
    Suite::new(vec!["boards_are_those_of_a_count"], |case| case)
        .on_servers(Backend::Redis, true, run)
        .on_servers(Backend::Kafka, cfg!(feature = "kafka"), run)
        .and(Suite::new(vec!["a_server_that_is_killed_loses_no_points"], |case| case).on_own_redis(own))
        .and(
            Suite::new(vec!["points_that_the_server_loses_break_an_invariant"], |case| {
                case
            })
            .on_own_redis(|| Setup::compiled(|_: &&str, program: &str| loses_points(program))),
        )
        .and(
            Suite::new(vec!["load_tests_leave_the_boards_of_a_service"], |case| case)
                .on_own_redis(|| Setup::compiled(|_: &&str, program: &str| leaves_boards(program))),
        )
        .deadline(Duration::from_secs(120))
        .main()
}

/// The exit code is 0 only if every invariant holds.
fn run(backend: &str, _: &&str, url: &str) -> Result<(), Failed> {
    let flags = format!("--backend {backend} --url {url} --participants 20k --requests 200k --pages 3");
    let (code, report, said) = BINARY.report(&flags);
    assert_eq!(code, 0, "{flags}: {said}{report:#}");
    assert_eq!(report.count("failed"), 0, "{flags}: {report:#}");

    // Only a bus acknowledges an update before the board has it.
    let completed = &report["completed"];
    assert_eq!(completed["count"], report["work"]["count"], "{flags}");
    assert_eq!(
        completed["latency"].is_object(),
        backend.starts_with("kafka"),
        "{flags}"
    );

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

fn loses_points(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let flags = format!(
        "--backend {} --participants 50k --duration 1h --rate 100",
        server.url()
    );
    let running = BINARY.start(&flags);

    let delete_board = "local board = redis.call('KEYS', 'leaderboard:*')[1]
        return board and redis.call('ZCARD', board) >= 10 and redis.call('DEL', board)";
    eventually(Duration::from_secs(60), "the board is deleted", || {
        server
            .command(&["EVAL", delete_board, "0"])
            .is_ok_and(|deleted| deleted.integer() == Some(1))
    });

    let ended = running.interrupt();
    assert_eq!(ended.code, Some(6), "{ended:?}");
    assert!(ended.stdout.contains("BROKEN  the final ranks"), "{ended:?}");
    Ok(())
}

/// The server is private so that the service can have its default name.
fn leaves_boards(program: &str) -> Result<(), Failed> {
    let redis = RedisServer::builder(program).start()?;
    let arguments = |port: u16, _: &Path| {
        let flags = format!("serve --listen 127.0.0.1:{port} --backend {}", redis.url());
        flags.split(' ').map(str::to_owned).collect()
    };
    let is_ready = |address| request(address, "GET /readyz", "").map(drop);
    let service = Server::start(env!("CARGO_BIN_EXE_realtime-dashboard"), arguments, is_ready)?;

    let address = service.addr();
    request(address, "PUT /boards/game", "{}")?;
    request(
        address,
        "POST /boards/game/points",
        r#"{"id": "ann", "points": 3}"#,
    )?;
    let boards = request(address, "GET /boards", "")?;
    let leaders = request(address, "GET /boards/game", "")?;

    for target in [
        format!("--backend {}", redis.url()),
        format!("bench --url http://{address}"),
    ] {
        let ended = BINARY.run(&format!("{target} --participants 100 --batch 10 --requests 100"));
        assert_eq!(ended.code, Some(0), "{ended:?}");
        assert_eq!(request(address, "GET /boards", "")?, boards, "{target}");
        assert_eq!(request(address, "GET /boards/game", "")?, leaders, "{target}");
    }
    Ok(())
}

/// Returns the body of a successful response.
fn request(address: SocketAddr, what: &str, body: &str) -> io::Result<String> {
    let response = HttpClient::connect(address)?.request(what, body)?;
    match response.status {
        200..300 => Ok(response.body),
        _ => Err(io::Error::other(response.body)),
    }
}
