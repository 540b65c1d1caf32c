//! The binary as a user runs it: its exit codes, its messages, its reports, its page.

use std::{env, io, net::SocketAddr, path::Path, time::Duration};

use testkit::{Binary, HttpClient, HttpResponse, Server, SplitMix64, eventually};

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_realtime-dashboard"));

#[test]
fn what_makes_no_sense_is_refused_with_a_reason() {
    for (args, why) in [
        ("--participants 0", "use 1 to"),
        ("--k 0", "use 1 to"),
        ("--batch 0", "use 1 to"),
        ("--every 10ms", "at most 20 times a second"),
        ("--reads 2", "not a share"),
        ("--distribution x", "not a key distribution"),
        (
            "--backend memory --url redis://127.0.0.1",
            "does not go with --backend memory",
        ),
        ("--backend redis --url mysql://127.0.0.1", "--url"),
        ("--virtual-time", "leave it out"),
        ("--serve nowhere", "invalid"),
        ("--k 3 serve", "cannot come before"),
        ("serve --name a/b", "--name"),
        ("bench --batch 0", "use 1 to"),
        ("bench --url ftp://127.0.0.1", "begins neither with http"),
    ] {
        BINARY.refuses(args, 2, why);
    }
}

#[cfg(not(feature = "kafka"))]
#[test]
fn a_backend_that_is_not_built_in_is_named_with_the_command() {
    let command = "cargo run --release -p realtime-dashboard-bin --features kafka -- --backend kafka";
    BINARY.refuses("--backend kafka", 2, command);
}

#[test]
fn a_server_that_is_not_there_is_said_in_a_line() {
    // No server listens on port 1.
    BINARY.refuses(
        "--backend redis --url redis://127.0.0.1:1 --requests 10",
        1,
        "unavailable",
    );
}

#[test]
fn boards_ranks_and_open_pages_are_those_of_a_count() {
    for flags in [
        "--distribution zipf",
        "--batch 16 --reads 20% --pages 5 --stall-page",
    ] {
        let (code, report, output) = BINARY.report(&format!("--participants 20k --duration 500ms {flags}"));
        assert_eq!(code, 0, "{flags}: {output}{report:#}");

        let invariants = report["invariants"].as_array().unwrap();
        assert_eq!(
            invariants.len(),
            if flags.contains("pages") { 3 } else { 2 },
            "{report:#}"
        );

        assert!(
            report.count("updated") > 0 && report.count("ranked") > 0,
            "{report:#}"
        );

        let stages = report["stages"].as_array().unwrap();
        assert_eq!(stages.len(), usize::from(flags.contains("pages")), "{report:#}");
    }
}

#[test]
fn the_rate_counts_batches_and_reads() {
    let (code, report, said) =
        BINARY.report("--participants 1k --rate 200 --batch 10 --reads 50% --duration 200ms");
    assert_eq!(code, 0, "{said}{report:#}");

    assert_eq!(report["completed"]["offered_per_s"], 1_000.0);
    let operations = report["summary"]["planned"].as_u64().unwrap();
    assert!((39..=41).contains(&operations), "{report:#}");
}

#[test]
fn an_interrupted_run_gives_the_partial_report() {
    let ended = BINARY
        .start("--participants 10k --serve 127.0.0.1:0 --details")
        .under_way()
        .interrupt();
    assert_eq!(ended.code, Some(130), "{ended:?}");
    assert!(
        ended.stderr.contains("the page is at http://127.0.0.1:"),
        "{ended:?}"
    );
    assert!(
        ended.stdout.contains("held    each board that was shown"),
        "{ended:?}"
    );
}

/// Starts the service with its own port, and with its own directory unless one is given.
fn serve(directory: Option<&Path>, ready: fn(SocketAddr) -> io::Result<()>) -> io::Result<Server> {
    let flags = |port: u16, own: &Path| {
        let listen = format!("127.0.0.1:{port}");
        let data = directory.unwrap_or(own);
        ["serve", "--listen", &listen, "--data", &data.to_string_lossy()]
            .map(str::to_owned)
            .to_vec()
    };

    Server::start(env!("CARGO_BIN_EXE_realtime-dashboard"), flags, ready)
}

/// Whether the service has its boards.
fn is_ready(address: SocketAddr) -> io::Result<()> {
    let response = get(address, "/readyz")?;
    if response.status == 200 {
        Ok(())
    } else {
        Err(io::Error::other(response.body))
    }
}

fn get(address: SocketAddr, path: &str) -> io::Result<HttpResponse> {
    HttpClient::connect(address)?.request(&format!("GET {path}"), "")
}

/// The number of successful responses since the start of the service.
fn answered(address: SocketAddr) -> u64 {
    let metrics = get(address, "/metrics")
        .map(|response| response.body)
        .unwrap_or_default();
    let line = metrics
        .lines()
        .find_map(|line| line.strip_prefix("patterns_http_requests{status=\"2xx\"} "));
    line.and_then(|count| count.parse().ok()).unwrap_or(0)
}

mod extended {
    use super::{BINARY, Duration, SplitMix64, answered, env, eventually, is_ready, serve};

    /// Set `LEADERBOARD_KILLS=100` for the long test.
    #[test]
    fn acknowledged_points_survive_kills_and_count_once() {
        let kills = env::var("LEADERBOARD_KILLS").map_or(20, |kills| kills.parse().unwrap());
        let mut server = serve(None, is_ready).unwrap();
        let mut random = SplitMix64(35);
        let address = server.addr();
        let flags = format!(
            "bench --url http://{address} --batch 50 --participants 500 --concurrency 8 --duration 1h --details"
        );
        let running = BINARY.start(&flags).under_way();

        for _ in 0..kills {
            let enough = 1 + random.below(200);
            eventually(Duration::from_secs(60), "points are counted", || {
                answered(address) >= enough
            });
            server.kill().unwrap();
            server.restart().unwrap();
        }

        eventually(Duration::from_secs(60), "points are counted", || {
            answered(address) >= 10
        });

        let ended = running.interrupt();
        assert_eq!(ended.code, Some(130), "{ended:?}");

        assert!(
            ended
                .stdout
                .contains("held    each acknowledged point is on the board once"),
            "{}",
            ended.stdout
        );
    }
}

#[test]
fn a_second_service_stands_by_and_takes_over() {
    let mut first = serve(None, is_ready).unwrap();
    let directory = first.log().with_file_name("data");
    let second = serve(Some(&directory), |address| get(address, "/healthz").map(drop)).unwrap();

    let text = "standing by: another process has the boards";
    let is_standing_by = || get(second.addr(), "/readyz").is_ok_and(|response| response.body.contains(text));
    eventually(Duration::from_secs(60), text, is_standing_by);

    first.kill().unwrap();
    eventually(Duration::from_secs(60), "the second has the boards", || {
        is_ready(second.addr()).is_ok()
    });
}

#[test]
fn a_load_test_leaves_the_boards_in_a_directory() {
    let mut service = serve(None, is_ready).unwrap();
    let address = service.addr();
    let mut client = HttpClient::connect(address).unwrap();
    client.request("PUT /boards/game", "{}").unwrap();
    client
        .request("POST /boards/game/points", r#"{"id": "ann", "points": 3}"#)
        .unwrap();

    let read = || ["/boards", "/boards/game"].map(|path| get(address, path).unwrap().body);
    let before = read();
    assert!(before[1].contains("ann"), "{before:?}");

    let ended = BINARY.run(&format!(
        "bench --url http://{address} --participants 100 --batch 10 --requests 100"
    ));
    assert_eq!(ended.code, Some(0), "{ended:?}");
    service.restart().unwrap();
    assert_eq!(read(), before);
}
