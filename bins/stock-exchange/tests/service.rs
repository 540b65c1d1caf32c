//! The service as a process: it is killed under load, and continues from its journal.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    fs::File,
    io::{self, Read},
    net::{SocketAddr, TcpStream},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    thread,
    time::Duration,
};

use exchange::{Market, Side, journal::Replay};
use serde_json::{Value, json};
use testkit::{Binary, HttpClient, Server, SplitMix64, eventually};
use tokio_tungstenite::tungstenite::{Message, WebSocket, client::client};
use xxhash_rust::xxh3::xxh3_128;

const PROGRAM: &str = env!("CARGO_BIN_EXE_stock-exchange");
const TRADERS: usize = 6;
/// The requests that a trader sends at once.
const BATCH: u64 = 8;
const TIMEOUT: Duration = Duration::from_mins(1);

/// Set `EXCHANGE_KILLS=100` for the long test.
fn kills() -> usize {
    env::var("EXCHANGE_KILLS").map_or(20, |kills| kills.parse().unwrap())
}

/// Starts the service in an empty directory.
fn start() -> (Server, PathBuf) {
    let mut journal = PathBuf::new();
    let arguments = |port: u16, directory: &Path| {
        journal = directory.join("new/exchange.journal");
        let flags = format!(
            "serve --listen 127.0.0.1:{port} --symbols OAK,ELM --snapshot-after 2k --data {}/new",
            directory.display()
        );
        flags.split(' ').map(str::to_owned).collect()
    };

    let server = Server::start(PROGRAM, arguments, |address| get(address, "/symbols").map(drop)).unwrap();
    (server, journal)
}

/// A connection over HTTP.
struct Http(HttpClient);

impl Http {
    fn connect(address: SocketAddr) -> io::Result<Self> {
        HttpClient::connect(address).map(Self)
    }

    /// Sends a request such as `GET /symbols`, and returns the body of a successful response.
    fn request(&mut self, what: &str, body: &str) -> io::Result<Value> {
        let response = self.0.request(what, body)?;
        match response.status {
            200..300 => Ok(serde_json::from_str(&response.body)?),
            status => Err(io::Error::other(format!("status {status}: {}", response.body))),
        }
    }
}

fn get(address: SocketAddr, path: &str) -> io::Result<Value> {
    Http::connect(address)?.request(&format!("GET {path}"), "")
}

/// The connection of a trader.
enum Trader {
    Socket(Box<WebSocket<TcpStream>>),
    Http(Http, usize),
}

impl Trader {
    /// Half of the traders use WebSockets, the others HTTP.
    fn connect(address: SocketAddr, number: usize) -> Option<Self> {
        match number % 2 {
            0 => Self::connect_socket(address, number),
            _ => Some(Self::Http(Http::connect(address).ok()?, number)),
        }
    }

    fn connect_socket(address: SocketAddr, number: usize) -> Option<Self> {
        let stream = TcpStream::connect(address).ok()?;
        stream.set_read_timeout(Some(TIMEOUT)).ok()?;
        stream.set_nodelay(true).ok()?;

        let url = format!("ws://{address}/ws?symbols=&trader=trader-{number}");
        Some(Self::Socket(Box::new(client(url, stream).ok()?.0)))
    }

    /// Sends requests about different orders, and passes each response to `take`; `None` if the connection
    /// ends before.
    fn send(&mut self, requests: &[Value], mut take: impl FnMut(Value)) -> Option<()> {
        let is_cancel = |request: &Value| request.get("action").is_some();
        match self {
            Self::Http(http, number) => {
                for request in requests {
                    let id = request["id"].as_str().unwrap();
                    let order = if is_cancel(request) {
                        http.request(&format!("DELETE /orders/{id}?trader=trader-{number}"), "")
                    } else {
                        http.request(
                            &format!("POST /orders?trader=trader-{number}"),
                            &request.to_string(),
                        )
                    };

                    take(order.ok()?);
                }
            }
            Self::Socket(socket) => {
                socket.send(Message::text(json!(requests).to_string())).ok()?;
                let mut waiting: Vec<_> = requests.iter().collect();
                while !waiting.is_empty() {
                    let Message::Text(text) = socket.read().ok()? else {
                        continue;
                    };

                    let mut update: Value = serde_json::from_str(&text).unwrap();
                    assert!(update.get("errors").is_none(), "{update}");

                    for order in update["orders"].as_array_mut().into_iter().flatten() {
                        // An order may trade before it is cancelled.
                        let is_open = order["status"] == "open";
                        waiting.retain(|request| {
                            request["id"] != order["id"] || (is_cancel(request) && is_open)
                        });
                        take(order.take());
                    }
                }
            }
        }

        Some(())
    }
}

/// Returns a random order that depends only on `id`.
fn order(id: &str) -> Value {
    let mut random = SplitMix64(xxh3_128(id.as_bytes()) as u64);
    let symbol = random.of(&["OAK", "ELM"]);
    let side = random.of(&["buy", "sell"]);
    json!({"id": id, "symbol": symbol, "side": side, "price": 990 + random.below(20), "quantity": 1 + random.below(9)})
}

/// The orders of a trader by id, as the service described them last.
type Orders = BTreeMap<String, Value>;

/// Adds what a response says, which must not contradict earlier ones.
fn note(known: &mut Orders, order: Value) {
    if let Some(before) = known.get(order["id"].as_str().unwrap()) {
        assert_eq!(before["number"], order["number"], "the order was executed twice");
        assert!(
            before["filled"].as_u64() <= order["filled"].as_u64(),
            "a trade is lost: {before} {order}"
        );
        assert!(
            before["status"] == "open" || *before == order,
            "it was finished: {before} {order}"
        );
    }

    known.insert(order["id"].as_str().unwrap().to_owned(), order);
}

/// Ends the traders when it is dropped, also by a failed assertion.
struct End<'a>(&'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

/// Trades until the service dies. Returns the orders that it has acknowledged, and the requests that it did
/// not respond.
fn trade(
    address: SocketAddr,
    kill: usize,
    trader: usize,
    responses: &AtomicUsize,
    is_over: &AtomicBool,
) -> (Orders, Vec<Value>) {
    let mut known = Orders::new();
    let mut sent = Vec::new();
    let Some(mut connection) = Trader::connect(address, trader) else {
        return (known, sent);
    };

    for message in 0.. {
        let open = known.values().find(|order| order["status"] == "open");
        let cancel = open.map(|order| json!({"action": "cancel", "id": order["id"]}));
        sent = (1..BATCH)
            .map(|index| order(&format!("{kill}-{message}-{index}")))
            .chain(cancel)
            .collect();

        let answered = connection.send(&sent, |order| {
            responses.fetch_add(1, SeqCst);
            note(&mut known, order);
        });

        if answered.is_none() || is_over.load(SeqCst) {
            break;
        }
    }

    (known, sent)
}

/// Rebuilds the market from a journal, and returns the digest of its state, too.
fn replayed(journal: &[u8]) -> (Market, String) {
    let mut replay = Replay::default();
    assert!(replay.read(journal, |_| {}).unwrap().is_empty());
    let market = replay.into_market().unwrap();
    market.exchange().audit().unwrap();
    let digest = format!("{:032x}", xxh3_128(&market.state()));
    (market, digest)
}

/// Checks that the journal gives the state that the service has, byte by byte, and returns it.
fn check_journal(address: SocketAddr, journal: &Path) -> Market {
    loop {
        let mut file = File::open(journal).unwrap();
        let state = get(address, "/state").unwrap();

        // A snapshot may have replaced the file meanwhile.
        if file.metadata().unwrap().ino() == fs::metadata(journal).unwrap().ino() {
            let mut bytes = vec![0; state["journal"].as_u64().unwrap() as usize];
            file.read_exact(&mut bytes).unwrap();
            let (market, digest) = replayed(&bytes);
            assert_eq!(state["digest"], digest);
            return market;
        }
    }
}

mod extended {
    use super::{SplitMix64, kill_a_new_exchange, kills};

    #[test]
    fn what_was_acknowledged_is_there_once_after_kills() {
        // The checks need all orders, and an exchange keeps only the last 10,000 finished ones of a trader.
        const KILLS_PER_EXCHANGE: usize = 10;

        let mut random = SplitMix64(35);
        for _ in 0..kills().div_ceil(KILLS_PER_EXCHANGE) {
            kill_a_new_exchange(kills().min(KILLS_PER_EXCHANGE), &mut random);
        }
    }
}

fn kill_a_new_exchange(kills: usize, random: &mut SplitMix64) {
    let (mut server, journal) = start();
    let address = server.addr();

    let mut known: [Orders; TRADERS] = Default::default();
    for kill in 0..kills {
        let responses = AtomicUsize::new(0);
        let is_over = AtomicBool::new(false);

        let (trades, results) = thread::scope(|scope| {
            let responses = &responses;
            let is_over = &is_over;
            let _end = End(is_over);
            let traders: Vec<_> = (0..TRADERS)
                .map(|trader| scope.spawn(move || trade(address, kill, trader, responses, is_over)))
                .collect();
            let enough = 1 + random.below(100) as usize;

            eventually(TIMEOUT, "orders are placed", || responses.load(SeqCst) >= enough);
            check_journal(address, &journal);
            let trades = get(address, "/trades/OAK?limit=1000").unwrap();
            server.kill().unwrap();

            (
                trades,
                traders
                    .into_iter()
                    .map(|trader| trader.join().unwrap())
                    .collect::<Vec<_>>(),
            )
        });

        server.restart().unwrap();

        let now = get(address, "/trades/OAK?limit=1000").unwrap();
        let (trades, now) = (
            trades["trades"].as_array().unwrap(),
            now["trades"].as_array().unwrap(),
        );

        let last = |trades: &[Value]| {
            trades
                .first()
                .map_or(0, |trade| trade["number"].as_u64().unwrap() as usize)
        };

        let new = last(now) - last(trades);
        assert_eq!(now[new..], trades[..now.len() - new], "kill {kill}");

        for (trader, (acknowledged, sent)) in results.into_iter().enumerate() {
            let mut connection = Trader::connect_socket(address, trader).unwrap();
            let known = &mut known[trader];
            let again: Vec<_> = acknowledged.keys().map(|id| order(id)).collect();
            acknowledged.into_values().for_each(|order| note(known, order));

            // What was not acknowledged may be there or not; now it is.
            for requests in [&again, &sent] {
                connection.send(requests, |order| note(known, order)).unwrap();
            }
        }

        let market = check_journal(address, &journal);
        let mut bought = 0;
        for (trader, known) in known.iter().enumerate() {
            // A trader who has sent nothing yet has no account.
            let Some(trader) = market.trader(&format!("trader-{trader}")) else {
                assert!(known.is_empty(), "kill {kill}: an account is lost");
                continue;
            };
            let numbers = known.values().map(|order| order["number"].as_u64().unwrap());
            let orders = market.orders(trader).map(|order| order.number);
            assert!(
                orders.eq(numbers.collect::<BTreeSet<_>>()),
                "kill {kill}: other orders"
            );

            let buys = market
                .orders(trader)
                .filter(|order| order.order.side == Side::Buy);
            bought += buys.map(|order| u64::from(order.filled)).sum::<u64>();
        }

        let traded: u64 = [0, 1]
            .iter()
            .map(|symbol| market.quote(*symbol).unwrap().volume)
            .sum();
        assert_eq!(bought, traded, "kill {kill}");
    }

    assert!(
        known
            .iter()
            .any(|orders| orders.values().any(|order| order["status"] == "cancelled"))
    );

    let begins = fs::read(&journal).unwrap();
    assert!(
        begins.windows(8).take(100).any(|bytes| bytes == b"snapshot"),
        "none has replaced the journal"
    );
}

#[test]
fn the_load_over_websockets_checks_a_service() {
    let (mut server, _) = start();
    let flags = format!(
        "bench --url http://{} --requests 2k --concurrency 64",
        server.addr()
    );
    let (code, report, said) = Binary::new(PROGRAM).report(&flags);
    assert_eq!(code, 0, "{said}{report:#}");
    assert_eq!(report.count("placed"), 2_000, "{report:#}");

    assert_eq!(
        report.held("a repeated order counts once"),
        Some(true),
        "{report:#}"
    );

    server.terminate().unwrap();
}

#[test]
fn a_new_directory_is_private_and_an_existing_one_keeps_its_mode() {
    let (mut server, journal) = start();
    let directory = journal.parent().unwrap();
    let mode = || fs::metadata(directory).unwrap().mode() & 0o777;
    assert_eq!(mode(), 0o700);

    fs::set_permissions(directory, fs::Permissions::from_mode(0o750)).unwrap();
    server.restart().unwrap();
    assert_eq!(mode(), 0o750);
}

#[test]
fn a_load_test_leaves_the_journal_of_a_service() {
    let (mut server, journal) = start();
    let order = r#"{"id": "a1", "symbol": "OAK", "side": "sell", "price": 1005, "quantity": 10}"#;
    Http::connect(server.addr())
        .unwrap()
        .request("POST /orders?trader=ann", order)
        .unwrap();
    server.terminate().unwrap();
    let before = fs::read(&journal).unwrap();

    let flags = format!(
        "--journal {} --traders 1 --symbols OAK,ELM --requests 20",
        journal.display()
    );
    let ended = Binary::new(PROGRAM).run(&flags);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert_eq!(fs::read(&journal).unwrap(), before);
    assert_eq!(fs::read_dir(journal.parent().unwrap()).unwrap().count(), 1);
}

/// The books of this exchange would take 256 GB if they had a level for every price.
#[cfg(target_os = "linux")]
#[test]
fn the_limits_fit_under_a_cap_on_memory() {
    let arguments = |port: u16, _: &Path| {
        // The cap is on address space, of which every thread and every arena of the allocator reserves some.
        let script = format!(
            "ulimit -v 1000000; MALLOC_ARENA_MAX=2 TOKIO_WORKER_THREADS=2 exec '{PROGRAM}' serve --backend memory: \
             --listen 127.0.0.1:{port} --symbols 1000 --highest-price 16777216 --max-open-orders 3"
        );
        vec!["-c".to_owned(), script]
    };
    let server = Server::start("/bin/sh", arguments, |address| get(address, "/symbols").map(drop)).unwrap();
    let mut http = Http::connect(server.addr()).unwrap();

    let sell =
        |symbol| json!({"symbol": symbol, "side": "sell", "price": 1 << 24, "quantity": 1}).to_string();
    for symbol in ["OAK", "ELM", "ASH"] {
        assert_eq!(
            http.request("POST /orders", &sell(symbol)).unwrap()["status"],
            "open"
        );
    }

    let refused = http.request("POST /orders", &sell("FIR")).unwrap_err();
    assert!(
        refused.to_string().contains("may have 3 open orders"),
        "{refused}"
    );
}

#[test]
fn a_second_service_stands_by_and_takes_over() {
    let (mut first, journal) = start();
    let directory = journal.parent().unwrap().display();

    let arguments = |port: u16, _: &Path| {
        format!("serve --listen 127.0.0.1:{port} --data {directory}")
            .split(' ')
            .map(str::to_owned)
            .collect()
    };

    let stands_by = |address| match get(address, "/readyz") {
        Err(error) if error.to_string().contains("another process has the journal") => Ok(()),
        other => Err(io::Error::other(format!("{other:?}"))),
    };

    let second = Server::start(PROGRAM, arguments, stands_by).unwrap();
    // A standby ends when it is asked to.
    Server::start(PROGRAM, arguments, stands_by)
        .unwrap()
        .terminate()
        .unwrap();

    let refusal = get(second.addr(), "/symbols").unwrap_err().to_string();
    assert!(refusal.contains("status 503"), "{refusal}");
    assert!(
        !refusal.contains("journal"),
        "only /readyz has the reason: {refusal}"
    );

    let symbols = get(first.addr(), "/symbols").unwrap();
    first.kill().unwrap();
    let has_taken_over = || get(second.addr(), "/symbols").is_ok_and(|own| own == symbols);
    eventually(TIMEOUT, "the second service has the exchange", has_taken_over);
}

#[test]
fn other_settings_are_refused_with_a_reason() {
    let (mut server, journal) = start();
    let directory = journal.parent().unwrap().display();

    let serve = |flags: &str| {
        Binary::new(PROGRAM).run(&format!("serve --listen 127.0.0.1:0 --data {directory} {flags}"))
    };

    server.kill().unwrap();

    for (flags, why) in [
        ("--cash 5", "--cash: this exchange was created with 10000000000"),
        ("--symbols A.B", "letters"),
        ("--name ../other", "--name"),
    ] {
        let refused = serve(flags);
        assert_eq!(refused.code, Some(2), "{refused:?}");
        assert!(refused.stderr.contains(why), "{refused:?}");
    }

    Binary::new(PROGRAM).refuses("serve --backend redis://127.0.0.1", 2, "--data");
    let refused = Binary::new(PROGRAM).run("serve --backend redis://app:s3cret@127.0.0.1");
    assert!(!refused.stderr.contains("s3cret"), "{refused:?}");
}
