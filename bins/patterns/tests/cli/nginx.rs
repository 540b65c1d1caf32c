//! The services behind the nginx block of `docs/services.md`, which is taken from that page.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    path::Path,
    time::Duration,
};

use launcher::Server;
use testkit::{Backend, HttpClient, HttpResponse, Test, Trials, manual, tests};

use crate::readmes;

pub(crate) fn trials() -> Trials {
    tests![|test, _program| test();
        a_link_to_a_long_url_redirects,
        a_large_body_arrives_and_a_live_page_gets_its_first_state,
        the_exchange_accepts_a_websocket,
    ]
    .on(Backend::Memory, Test::setup().at(manual::find("nginx")))
    .extended()
    .into()
}

fn a_link_to_a_long_url_redirects() {
    let proxy = Proxy::start("url-shortener serve");
    let url = format!("https://example.org/{}", "a".repeat(8_000));

    let link = format!(r#"{{"url": "{url}", "alias": "sale"}}"#);
    assert_eq!(proxy.request("POST /go/api/links", &link).status, 201);
    assert_eq!(proxy.request("GET /go/sale", "").header("location"), Some(&*url));
}

fn a_large_body_arrives_and_a_live_page_gets_its_first_state() {
    let proxy = Proxy::start("leaderboard serve");
    assert_eq!(proxy.request("PUT /go/boards/game", "{}").status, 201);

    // By default, nginx refuses a body of more than 1 MB.
    let points = format!(r#"{{"id": "ann", "points": 1}}{}"#, " ".repeat(2 << 20));
    assert_eq!(proxy.request("POST /go/boards/game/points", &points).status, 200);

    // If nginx buffered the stream, the first state would not arrive before the timeout.
    let mut lines = proxy.open("/go/boards/game/events", "");
    assert!(lines.any(|line| line.starts_with("data:")));
}

fn the_exchange_accepts_a_websocket() {
    let proxy = Proxy::start("stock-exchange serve --symbols OAK");
    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                   Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";

    let status = proxy.open("/go/ws?trader=ann", upgrade).next().unwrap();
    assert!(status.contains(" 101 "), "{status}");
}

/// nginx in front of a service.
struct Proxy {
    nginx: Server,
    _service: Server,
}

impl Proxy {
    fn start(command: &str) -> Self {
        let service = readmes::serve(&format!(
            "{command} --public-url https://example.com/go --trust-proxy 127.0.0.1 --tokens none"
        ));

        let page = include_str!("../../../../docs/services.md");
        let block = page
            .split("```nginx")
            .nth(1)
            .unwrap()
            .split("```")
            .next()
            .unwrap();
        let block = block.replace("127.0.0.1:8090", &service.addr().to_string());

        let arguments = |port, directory: &Path| {
            fs::write(directory.join("nginx.conf"), config(port, &block)).unwrap();
            let prefix = directory.to_str().unwrap();
            ["-p", prefix, "-e", "stderr", "-c", "nginx.conf"]
                .map(str::to_owned)
                .into()
        };
        let nginx = Server::start("nginx", arguments, |address| {
            TcpStream::connect(address).map(drop)
        });

        Self {
            nginx: nginx.unwrap(),
            _service: service,
        }
    }

    fn request(&self, what: &str, body: &str) -> HttpResponse {
        let mut client = HttpClient::connect(self.nginx.addr()).unwrap();
        client.request(what, body).unwrap()
    }

    /// Sends a `GET`, and returns the lines of the response as they arrive.
    fn open(&self, path: &str, headers: &str) -> impl Iterator<Item = String> {
        let mut stream = TcpStream::connect(self.nginx.addr()).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        write!(
            stream,
            "GET {path} HTTP/1.1\r\nHost: example.com\r\n{headers}\r\n"
        )
        .unwrap();
        BufReader::new(stream).lines().map(Result::unwrap)
    }
}

/// A configuration for one process that writes only to its own directory.
fn config(port: u16, location: &str) -> String {
    format!(
        "daemon off; master_process off; pid nginx.pid; user root;
        events {{}}
        http {{
            access_log off;
            client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi;
            uwsgi_temp_path uwsgi; scgi_temp_path scgi;
            server {{
                listen 127.0.0.1:{port};
                {location}
            }}
        }}"
    )
}
