//! A service that is killed again and again.

use std::{
    collections::{BTreeMap, VecDeque},
    env,
    io::{BufRead, BufReader},
    net::SocketAddr,
    path::Path,
    process::{Child, Stdio},
    thread,
    time::Duration,
};

use clock::{Clock, WallClock};
use serde_json::{Value, json};
use testkit::{Backend, RedisServer, Scratch, SplitMix64, Test, Trials, eventually, tests};

use crate::{
    BINARY,
    gateway::{Gateway, ask},
};

/// Longer than anything here takes.
const LONG: Duration = Duration::from_mins(1);
/// The notifications between two kills.
const BATCH: usize = 64;
/// The messages that the service sends to a gateway at once.
const WORKERS: usize = 20;

pub(crate) fn trials() -> Trials {
    let on_redis = tests![|test, program| test(program);
        a_service_that_stands_by_takes_over_with_all_that_was_accepted,
        a_service_is_not_ready_while_its_server_is_down,
    ];
    let on_postgres = tests![|test, url| test(url);
        a_service_that_stands_by_takes_over_what_is_in_postgres,
    ];

    tests![
        a_second_service_in_a_folder_stands_by_and_takes_over,
        after_kills_all_that_was_acknowledged_holds_and_only_what_was_in_flight_comes_again_and_says_so,
    ]
    .and(on_redis.on(
        Backend::Redis,
        Test::setup().at(RedisServer::find(Backend::Redis)),
    ))
    .and(on_postgres.on(
        Backend::Postgres,
        Test::setup_if(cfg!(feature = "postgres"), "postgres"),
    ))
    .extended()
    .into()
}

/// Killed when dropped.
pub(crate) struct Service(Child, pub(crate) SocketAddr);

impl Service {
    fn start(folder: &Path, gateway: &Gateway) -> Self {
        Waiting::start(&format!("--data '{}'", folder.display()), gateway).answers()
    }
}

/// A service that does not respond yet.
pub(crate) struct Waiting(Child);

impl Waiting {
    pub(crate) fn start(location: &str, gateway: &Gateway) -> Self {
        let flags = format!("serve {location} --listen 127.0.0.1:0 --sms {}", gateway.url);
        let command = &mut BINARY.command(&flags);

        Self(
            command
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()
                .unwrap(),
        )
    }

    /// Waits until it stands by, and checks that it says so to its clients.
    fn stands_by(mut self) -> Self {
        let mut line = String::new();
        let mut said = BufReader::new(self.0.stderr.take().unwrap());
        said.read_line(&mut line).unwrap();
        assert!(
            line.contains("standing by") && line.contains("with another process"),
            "{line}"
        );

        let address = line.trim().split_once("address=").unwrap().1.parse().unwrap();
        for (path, expected) in [("/notifications/7", 503), ("/readyz", 503), ("/healthz", 200)] {
            let (status, answer) = ask(address, "GET", path, &Value::Null).unwrap();
            assert_eq!(status, expected);
            assert_eq!(
                answer.to_string().contains("standing by"),
                path == "/readyz",
                "{answer}"
            );
        }

        // The rest of the output has to be read, too.
        thread::spawn(move || std::io::copy(&mut said, &mut std::io::sink()));
        self
    }

    /// Waits until the service responds.
    pub(crate) fn answers(mut self) -> Service {
        let mut line = String::new();
        BufReader::new(self.0.stdout.take().unwrap())
            .read_line(&mut line)
            .unwrap();
        let address = line.trim().strip_prefix("http://").map(str::parse);
        Service(self.0, address.unwrap_or_else(|| panic!("{line:?}")).unwrap())
    }
}

/// Two services with one server: the second takes over when the first is killed.
fn a_service_that_stands_by_takes_over_with_all_that_was_accepted(program: &str) {
    let server = RedisServer::builder(program).start().unwrap();
    takes_over(&format!("--backend {} --lease 6s", server.url()));
}

fn a_second_service_in_a_folder_stands_by_and_takes_over() {
    let folder = Scratch::new().unwrap();
    takes_over(&format!("--data '{}'", folder.path().display()));
}

fn a_service_is_not_ready_while_its_server_is_down(program: &str) {
    let mut server = RedisServer::builder(program).start().unwrap();
    // The service may send for this long without a sign of the server.
    let location = format!("--backend {} --lease 10min", server.url());
    let service = Waiting::start(&location, &Gateway::start()).answers();
    let status = || ask(service.1, "GET", "/readyz", &Value::Null).unwrap().0;
    assert_eq!(status(), 200);
    server.kill().unwrap();
    assert_eq!(status(), 503);
    server.restart().unwrap();
    eventually(LONG, "the service is ready again", || status() == 200);
}

fn a_service_that_stands_by_takes_over_what_is_in_postgres(url: &str) {
    takes_over(&format!(
        "--backend {url} --lease 6s --name {}",
        testkit::unique("notification")
    ));
}

fn takes_over(location: &str) {
    let gateway = Gateway::start();
    let first = Waiting::start(location, &gateway).answers();
    let second = Waiting::start(location, &gateway).stands_by();
    let reach = json!({ "phone": "+491234" });
    assert_eq!(ask(first.1, "PUT", "/people/ada", &reach).unwrap().0, 200);

    let mut client = Client::default();
    client
        .waiting
        .extend((0..BATCH).map(|location| (location.to_string(), Fate::Sent)));
    client.post(first.1);
    assert!(client.waiting.is_empty());
    drop(first);

    let second = second.answers();
    client.waiting.push_back(("last".to_owned(), Fate::Sent));
    client.post(second.1);
    eventually(LONG, "everything arrives", || by_key(&gateway).len() == BATCH + 1);

    for (key, messages) in by_key(&gateway) {
        assert!(
            messages[1..].iter().all(|message| message["repeat"] == true),
            "{key}: {messages:?}"
        );
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        // SIGKILL.
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

/// What becomes of an acknowledged notification.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Sent,
    /// It is sent a moment later.
    Reminder,
    /// It is cancelled before it is due, which is soon.
    Cancelled,
    /// It is due after the test.
    Scheduled,
}

impl Fate {
    fn at(self) -> Value {
        match self {
            Self::Sent => Value::Null,
            Self::Reminder | Self::Cancelled => {
                let soon = WallClock.now().as_nanos() / 1_000_000_000 + 2;
                jiff::Timestamp::from_second(soon as i64)
                    .unwrap()
                    .to_string()
                    .into()
            }
            Self::Scheduled => "2199-01-01T00:00:00Z".into(),
        }
    }

    /// The state in the end.
    fn state(self) -> &'static str {
        match self {
            Self::Sent | Self::Reminder => "sent",
            Self::Cancelled => "cancelled",
            Self::Scheduled => "scheduled",
        }
    }
}

/// A user of the service, which may die at any time.
#[derive(Default)]
struct Client {
    waiting: VecDeque<(String, Fate)>,
    acknowledged: Vec<(u64, String, Fate)>,
}

impl Client {
    /// Posts what is waiting until the service is gone. If a response is lost, the request is sent again with
    /// the same key.
    fn post(&mut self, address: SocketAddr) {
        while let Some((text, fate)) = self.waiting.front().cloned() {
            let order =
                json!({ "to": "ada", "text": text, "key": text, "channels": ["sms"], "at": fate.at() });
            let Ok((status, receipt)) = ask(address, "POST", "/notifications", &order) else {
                return;
            };

            assert_eq!(status, 202, "{receipt}");
            let id = receipt["id"].as_u64().unwrap();

            if fate == Fate::Cancelled {
                let path = format!("/notifications/{id}");
                let Ok((status, _)) = ask(address, "DELETE", &path, &Value::Null) else {
                    return;
                };

                // After a lost response, it may have been cancelled or sent before.
                if status == 200 {
                    self.acknowledged.push((id, text, fate));
                }
            } else {
                self.acknowledged.push((id, text, fate));
            }

            self.waiting.pop_front();
        }
    }
}

/// `NOTIFICATION_KILLS` sets the number of kills.
fn after_kills_all_that_was_acknowledged_holds_and_only_what_was_in_flight_comes_again_and_says_so() {
    let kills: usize = env::var("NOTIFICATION_KILLS").map_or(20, |kills| kills.parse().unwrap());
    let scratch = Scratch::new().unwrap();
    let gateway = Gateway::start();
    let mut random = SplitMix64(1);

    let mut clients: [Client; 4] = Default::default();
    for life in 0..kills {
        let service = Service::start(scratch.path(), &gateway);
        if life == 0 {
            let reach = json!({ "phone": "+491234" });
            assert_eq!(ask(service.1, "PUT", "/people/ada", &reach).unwrap().0, 200);
        }

        for location in 0..BATCH {
            let fate = match location / clients.len() % 8 {
                5 => Fate::Reminder,
                6 => Fate::Cancelled,
                7 => Fate::Scheduled,
                _ => Fate::Sent,
            };

            clients[location % clients.len()]
                .waiting
                .push_back((format!("{life}.{location}"), fate));
        }

        let end = gateway.count() + 1 + random.below(BATCH as u64 / 2) as usize;
        let address = service.1;

        thread::scope(|scope| {
            for client in &mut clients {
                scope.spawn(move || client.post(address));
            }
            eventually(LONG, "messages arrive", || gateway.count() >= end);
            drop(service);
        });
    }

    let service = Service::start(scratch.path(), &gateway);
    // Once it has arrived, all others were due.
    clients[0].waiting.push_back(("last".to_owned(), Fate::Reminder));
    clients.iter_mut().for_each(|client| client.post(service.1));
    assert!(clients.iter().all(|client| client.waiting.is_empty()));

    let (sent, others): (Vec<_>, Vec<_>) = clients
        .into_iter()
        .flat_map(|client| client.acknowledged)
        .partition(|(_, _, fate)| fate.state() == "sent");
    assert!(others.len() > kills * BATCH / 8, "few were cancelled");

    for (id, text, fate) in sent.iter().chain(&others) {
        eventually(LONG, &format!("{text} ends as {fate:?}"), || {
            let path = format!("/notifications/{id}");
            let (status, answer) = ask(service.1, "GET", &path, &Value::Null).unwrap();
            status == 200 && answer["channels"]["sms"]["state"] == fate.state()
        });
    }

    let arrived = by_key(&gateway);
    for (_, text, fate) in sent.iter().chain(&others) {
        assert_eq!(
            arrived.contains_key(text),
            fate.state() == "sent",
            "{text}: {fate:?}"
        );
    }

    let mut repeated = 0;
    for (key, messages) in arrived {
        repeated += messages.len() - 1;
        let names = messages.iter().all(|message| message["id"] == messages[0]["id"]);
        let marked = messages[1..].iter().all(|message| message["repeat"] == true);
        assert!(names && marked, "{key}: {messages:?}");
    }

    assert!(
        repeated <= kills * WORKERS,
        "{repeated} came again after {kills} kills"
    );
}

fn by_key(gateway: &Gateway) -> BTreeMap<String, Vec<Value>> {
    let mut keys = BTreeMap::<String, Vec<Value>>::new();
    for message in gateway.messages() {
        keys.entry(message["text"].as_str().unwrap().to_owned())
            .or_default()
            .push(message);
    }

    keys
}
