//! Messages that wait in the queue of a service: their order, and that a load test leaves them alone.

use std::{
    io::{self, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    path::Path,
    time::Duration,
};

use notification::WorkerConfig;
use serde_json::{Value, json};
use testkit::{Backend, RedisServer, Scratch, Server, Test, Trials, eventually, tests, unique};

use crate::{
    BINARY,
    gateway::{Gateway, ask, read_request},
};

const LONG: Duration = Duration::from_mins(1);

pub(crate) fn trials() -> Trials {
    let on_servers = tests![|test, url| test(url); without_aging_the_oldest_message_goes_first]
        .on(Backend::Redis, Test::setup())
        .on(Backend::Kafka, Test::setup_if(cfg!(feature = "kafka"), "kafka"))
        .on(
            Backend::Postgres,
            Test::setup_if(cfg!(feature = "postgres"), "postgres"),
        );
    // The server is private so that the service can have its default name.
    let on_own_redis = tests![|test, program| test(&RedisServer::builder(program).start()?.url());
        a_load_test_leaves_the_messages_of_a_service,
    ]
    .on_own_redis(Test::setup);

    tests![
        by_default_a_priority_has_a_head_start_of_an_hour,
        aging_applies_in_memory_and_on_disk,
        a_load_test_leaves_the_messages_in_a_directory,
    ]
    .and(on_servers)
    .and(on_own_redis)
    .into()
}

fn by_default_a_priority_has_a_head_start_of_an_hour() {
    assert_eq!(first_of_low_and_high("--backend memory:"), "high");

    let help = BINARY.run("serve --help").stdout;
    let (_, aging) = help.split_once("--aging").unwrap();
    let (_, default) = aging.split_once("[default:").unwrap();
    assert!(default.trim_start().starts_with("1h]"), "{help}");
}

fn aging_applies_in_memory_and_on_disk() {
    let directory = Scratch::new().unwrap();
    without_aging_the_oldest_message_goes_first("memory:");

    let flags = format!("--data '{}' --aging 0s", directory.path().display());
    assert_eq!(first_of_low_and_high(&flags), "low");
}

fn without_aging_the_oldest_message_goes_first(backend: &str) {
    let flags = format!("--backend {backend} --name {} --aging 0s", unique("aging"));
    assert_eq!(first_of_low_and_high(&flags), "low");
}

fn a_load_test_leaves_the_messages_in_a_directory() {
    let directory = Scratch::new().unwrap();
    a_load_test_leaves_the_messages_of_a_service(directory.path().to_str().unwrap());
}

fn a_load_test_leaves_the_messages_of_a_service(backend: &str) {
    // The second message waits for a start without the limit.
    let gateway = Gateway::start();
    let flags = format!("--backend {backend} --sms {}", gateway.url);
    let mut service = serve(&format!("{flags} --limit 'sms 1/day'"));
    post(&service, "high", 1);
    post(&service, "low", 1);
    eventually(LONG, "the first message arrives", || gateway.count() == 1);
    service.terminate().unwrap();

    let ended = BINARY.run(&format!("bench --backend {backend} --people 100 --requests 64"));
    assert_eq!(ended.code, Some(0), "{ended:?}");

    let _service = serve(&flags);
    eventually(LONG, "the second message arrives", || gateway.count() == 2);
    assert_eq!(gateway.messages()[1]["text"], "low");
}

/// Queues a low message and then a high one while all workers are busy. Returns the priority that is sent first.
fn first_of_low_and_high(flags: &str) -> Value {
    let gateway = TcpListener::bind("127.0.0.1:0").unwrap();
    let service = serve(&format!("{flags} --sms http://{}", gateway.local_addr().unwrap()));

    let workers = WorkerConfig::default().general;
    post(&service, "normal", workers);
    let mut unanswered: Vec<_> = (0..workers).map(|_| receive(&gateway).0).collect();
    post(&service, "low", 1);
    post(&service, "high", 1);

    let response = b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
    unanswered[0].write_all(response).unwrap();
    receive(&gateway).1["text"].take()
}

fn receive(gateway: &TcpListener) -> (TcpStream, Value) {
    let (stream, _) = gateway.accept().unwrap();
    let (_, body) = read_request(&mut BufReader::new(&stream)).unwrap();
    (stream, serde_json::from_slice(&body).unwrap())
}

/// Sends `count` messages whose text is their priority.
pub(crate) fn post(service: &Server, priority: &str, count: usize) {
    let phones: Vec<_> = (0..count).map(|index| format!("+120255501{index:02}")).collect();
    let body = json!({ "to": phones, "text": priority, "priority": priority, "channels": ["sms"] });
    let (status, response) = ask(service.addr(), "POST", "/notifications", &body).unwrap();
    assert_eq!(status, 202, "{response}");
}

pub(crate) fn serve(flags: &str) -> Server {
    start_until(flags, is_ready)
}

/// Starts the service, and waits until `probe` succeeds.
pub(crate) fn start_until(flags: &str, probe: fn(SocketAddr) -> io::Result<()>) -> Server {
    let arguments = |port: u16, _: &Path| {
        let command = BINARY.command(&format!("serve --listen 127.0.0.1:{port} {flags}"));
        command
            .get_args()
            .map(|word| word.to_string_lossy().into_owned())
            .collect()
    };
    Server::start(env!("CARGO_BIN_EXE_notification"), arguments, probe).unwrap()
}

pub(crate) fn is_ready(address: SocketAddr) -> io::Result<()> {
    match ask(address, "GET", "/readyz", &Value::Null)? {
        (200, _) => Ok(()),
        (_, reason) => Err(io::Error::other(reason.to_string())),
    }
}
