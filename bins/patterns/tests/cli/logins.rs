//! The logins and logouts of each service outlast its process.

use std::{fs, io, net::SocketAddr, path::Path, time::Duration};

use launcher::Server;
use testkit::{HttpClient, HttpResponse, Scratch, Trials, eventually, tests};

const TOKEN: &str = "0123456789abcdef";

pub(crate) fn trials() -> Trials {
    tests![of_short_urls, of_notifications, of_leaderboards, of_the_exchange].into()
}

fn of_short_urls() {
    outlast_a_takeover_and_a_restart("url-shortener");
}

fn of_notifications() {
    outlast_a_takeover_and_a_restart("notification");
}

fn of_leaderboards() {
    outlast_a_takeover_and_a_restart("leaderboard");
}

fn of_the_exchange() {
    outlast_a_takeover_and_a_restart("stock-exchange");
}

fn outlast_a_takeover_and_a_restart(service: &str) {
    const TIMEOUT: Duration = Duration::from_secs(60);

    let scratch = Scratch::new().unwrap();
    fs::write(scratch.path().join("tokens"), format!("ann {TOKEN}")).unwrap();
    let mut first = start(service, scratch.path(), HttpClient::check_ready);
    let mut second = start(service, scratch.path(), |address| {
        HttpClient::connect(address)?
            .request("GET /healthz", "")
            .map(drop)
    });

    let [kept, ended] = [(); 2].map(|()| {
        let login = ask(&first, "POST /login", &[], &format!("token={TOKEN}"));
        format!(
            "Cookie: {}",
            login.header("set-cookie").unwrap().split(';').next().unwrap()
        )
    });
    assert_eq!(ask(&first, "POST /logout", &[&ended], "").status, 303);
    let statuses =
        |server: &Server| [&kept, &ended].map(|cookie| ask(server, "GET /login/check", &[cookie], "").status);

    // A second URL shortener does not stand by, and reads the logout while it serves.
    first.kill().unwrap();
    eventually(TIMEOUT, "the second process knows both", || {
        statuses(&second) == [204, 401]
    });

    second.kill().unwrap();
    first.restart().unwrap();
    assert_eq!(statuses(&first), [204, 401]);
}

fn start(service: &str, directory: &Path, is_up: fn(SocketAddr) -> io::Result<()>) -> Server {
    let arguments = |port, _: &Path| {
        vec![
            service.to_owned(),
            "serve".to_owned(),
            format!("--listen=127.0.0.1:{port}"),
            format!("--data={}", directory.join("data").display()),
            format!("--tokens={}", directory.join("tokens").display()),
        ]
    };
    Server::start(env!("CARGO_BIN_EXE_patterns"), arguments, is_up).unwrap()
}

fn ask(server: &Server, what: &str, headers: &[&str], body: &str) -> HttpResponse {
    let mut client = HttpClient::connect(server.addr()).unwrap();
    client.request_with(what, headers, body).unwrap()
}
