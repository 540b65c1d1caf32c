//! Runs the `curl` commands in the README of each service, and reads back what they write.

use std::{fs, path::Path, time::Duration};

use launcher::Server;
use testkit::{Backend, HttpClient, Scratch, Test, Trials, eventually, manual, tests};

/// Where the READMEs expect the service.
const ADDRESS: &str = "127.0.0.1:8090";

pub(crate) fn trials() -> Trials {
    tests![|test, _program| test();
        the_orders_trade,
        the_board_has_its_points_and_its_title,
        one_notification_is_sent_and_one_is_scheduled,
        the_link_has_its_new_target,
    ]
    .on(Backend::Memory, Test::setup().at(manual::find("curl")))
    // `--json` needs curl 7.82.
    .extended()
    .into()
}

fn the_orders_trade() {
    let readme = include_str!("../../../../crates/case_studies/exchange/README.md");
    let service = serve("stock-exchange serve --symbols OAK,ELM");
    let book = run_examples(&service, readme).pop().unwrap();
    assert!(readme.contains(&format!("# {}\n", book.trim())), "{book}");
}

fn the_board_has_its_points_and_its_title() {
    let readme = include_str!("../../../../crates/case_studies/leaderboard/README.md");
    let service = serve("leaderboard serve");
    run_examples(&service, readme);
    assert_shows(&service, "boards/game", &["Summer cup", "Ann", ":300"]);
}

/// The service has no provider, so it sends no mail.
fn one_notification_is_sent_and_one_is_scheduled() {
    let readme = include_str!("../../../../crates/case_studies/notification/README.md");
    let service = serve("notification serve");

    // This id is only a placeholder.
    let readme = readme.replace("curl http://127.0.0.1:8090/notifications/1798003512000000", "");
    let responses = run_examples(&service, &readme);
    for (response, state) in [(&responses[0], "sent"), (&responses[2], "scheduled")] {
        let response: serde_json::Value = serde_json::from_str(response).unwrap();
        let url = format!("http://{ADDRESS}/notifications/{}", response["id"]);
        eventually(Duration::from_secs(60), state, || {
            curl(&service, &url).contains(state)
        });
    }
    assert_shows(&service, "people/ada", &["ada@example.com"]);
}

fn the_link_has_its_new_target() {
    let readme = include_str!("../../../../crates/case_studies/url_shortener/README.md");
    let service = serve("url-shortener serve");
    run_examples(&service, readme);
    assert_shows(&service, "api/links/sale", &["https://example.com/new"]);
}

pub(crate) fn serve(command: &str) -> Server {
    let arguments = |port, _: &Path| {
        let line = format!("{command} --backend memory: --listen 127.0.0.1:{port}");
        line.split(' ').map(str::to_owned).collect()
    };
    Server::start(env!("CARGO_BIN_EXE_patterns"), arguments, HttpClient::check_ready).unwrap()
}

/// Returns the response to each command.
fn run_examples(service: &Server, readme: &str) -> Vec<String> {
    let readme = readme.replace("\\\n", "");
    let examples = readme.lines().filter_map(|line| line.strip_prefix("curl "));
    examples.map(|arguments| curl(service, arguments)).collect()
}

fn assert_shows(service: &Server, path: &str, texts: &[&str]) {
    let response = curl(service, &format!("http://{ADDRESS}/{path}"));
    assert!(
        texts.iter().all(|text| response.contains(text)),
        "{path}: {response}"
    );
}

fn curl(service: &Server, arguments: &str) -> String {
    assert!(arguments.contains(ADDRESS), "not for the service: {arguments}");
    let arguments = arguments.replace(ADDRESS, &service.addr().to_string());

    let scratch = Scratch::new().unwrap();
    manual::run(scratch.path(), &format!("curl -fsS >response {arguments}"));
    fs::read_to_string(scratch.path().join("response")).unwrap()
}
