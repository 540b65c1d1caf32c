//! Kills shops while they sell, and counts seats, money and tickets.
//!
//! `TICKETS_KILLS` is the number of kills on each backend; the default is 2.
//!
//! For 100 kills per backend, run `TICKETS_KILLS=100 cargo test -p tickets --all-features --test kills`.
//! Append `-- '[redis]'` to test only Redis.

use std::{
    collections::{HashMap, HashSet},
    env,
    fs::{self, File},
    io, iter,
    net::TcpListener,
    process::{self, Child, ExitCode, ExitStatus},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use testkit::{Backend, Binary, Failed, Scratch, Setup, Suite, eventually, unique};
use tokio::{
    task::{JoinSet, block_in_place},
    time::{interval, timeout},
};

use bank::Bank;

#[path = "bank/faulty.rs"]
mod bank;

#[cfg(feature = "scylla")]
testkit::keyspace!();

const ORDERS_PER_KILL: usize = 60;
const CUSTOMERS: usize = 12;
const CONCERTS: [&str; 3] = ["abba", "blur", "cream"];
const SEATS: usize = 5_000;
/// For what a killed copy has left to be finished, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);

fn main() -> ExitCode {
    let kills = env::var("TICKETS_KILLS")
        .ok()
        .and_then(|kills| kills.parse().ok())
        .unwrap_or(2);

    let shop =
        |copies| Setup::asynchronous(async move |kills: &usize, at: &str| sell(at, copies, *kills).await);

    let cql_and_kafka = if cfg!(all(feature = "kafka", feature = "scylla")) {
        let kafka = Backend::Kafka.locate();
        shop(2).at(Backend::Scylla
            .locate()
            .and_then(|cql| Ok(format!("{cql} {}", kafka?))))
    } else {
        Setup::not_compiled("kafka,scylla")
    };

    let postgres = if cfg!(feature = "postgres") {
        shop(2)
    } else {
        Setup::not_compiled("postgres")
    };

    Suite::new(
        vec![kills],
        |_| "killed_shops_sell_each_seat_once_and_keep_no_money_without_a_ticket",
    )
    .on(Backend::Disk, shop(1))
    .on(Backend::Redis, shop(2))
    .on(Backend::Postgres, postgres)
    .on(Backend::Scylla, cql_and_kafka.also_needs(Backend::Kafka))
    .extended()
    .deadline(Duration::from_secs(20) * kills as u32 + 2 * TIMEOUT)
    .main()
}

/// A copy of the shop, which is killed when this is dropped.
struct Shop(Child);

impl Shop {
    /// Sends `SIGTERM`, and waits for the process to exit.
    fn terminate(mut self) -> io::Result<ExitStatus> {
        kill_process(Pid::from_child(&self.0), Signal::TERM)?;
        self.0.wait()
    }
}

impl Drop for Shop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

async fn sell(at: &str, copies: usize, kills: usize) -> Result<(), Failed> {
    let scratch = Scratch::new()?;
    let name = unique("tickets");

    #[cfg(feature = "scylla")]
    let (server, others) = at.split_once(' ').unwrap_or((at, ""));
    let storage = match at {
        "disk:" => scratch.path().join("data").display().to_string(),
        #[cfg(feature = "scylla")]
        at if at.starts_with("scylla:") => {
            format!("{}?timeout=30s {others}", keyspace::create(server, &name).await?)
        }
        at => at.to_owned(),
    };

    let (bank, url) = Bank::open().await?;
    let log = File::create(scratch.path().join("log"))?;
    let ports = free_ports(copies);

    let start = |copy: usize| {
        let flags = format!(
            "--storage '{storage}' --port {} --bank {url} --name {name}",
            ports[copy % copies]
        );
        let mut command = Binary::new(env!("CARGO_BIN_EXE_tickets")).command(&flags);
        Ok::<_, Failed>(Shop(command.stderr(log.try_clone()?).spawn()?))
    };

    let mut shops: Vec<_> = (0..copies).map(start).collect::<Result<_, _>>()?;

    let total = (kills + 1) * ORDERS_PER_KILL;
    let answered = Arc::new(AtomicUsize::new(0));

    let mut customers = JoinSet::new();
    for customer in 0..CUSTOMERS {
        let ports = Arc::clone(&ports);
        let answered = Arc::clone(&answered);

        customers.spawn(async move {
            let mut sold = HashMap::new();
            for order in (customer..total).step_by(CUSTOMERS) {
                let path = format!("{}/customer{customer}/{order}", CONCERTS[order % CONCERTS.len()]);
                sold.extend(
                    buy(&ports, &path)
                        .await
                        .map(|seat| (path.replace('/', "."), seat)),
                );

                answered.fetch_add(1, Relaxed);
            }

            sold
        });
    }

    for kill in 0..kills {
        let wanted = (kill + 1) * ORDERS_PER_KILL - ORDERS_PER_KILL / 2;
        block_in_place(|| {
            eventually(TIMEOUT, "orders are answered", || {
                answered.load(Relaxed) >= wanted
            });
        });

        // The oldest copy ends, and then its successor starts on the same port.
        drop(shops.remove(0));
        shops.push(start(kill)?);
    }

    let sold: HashMap<_, _> = timeout(TIMEOUT, customers.join_all())
        .await?
        .into_iter()
        .flatten()
        .collect();

    assert!(
        sold.len() > total / 2,
        "{} of {total} orders were sold",
        sold.len()
    );

    let settled = block_in_place(|| bank.settled(&sold, TIMEOUT));
    let checked = match settled {
        Ok(tickets) => seats_left(&ports, &tickets).await,
        Err(why) => Err(why),
    };

    checked.map_err(|why| {
        let log = fs::read_to_string(scratch.path().join("log")).unwrap_or_default();
        let end: Vec<_> = log.lines().rev().take(40).collect();
        format!("{why}\nthe log ends, latest line first:\n{}", end.join("\n"))
    })?;

    check_at_the_door(ports[0], &sold).await?;
    for path in ["healthz", "readyz", "progress"] {
        let response = reqwest::get(format!("http://127.0.0.1:{}/{path}", ports[0])).await?;
        assert_eq!(response.text().await?, "ok\n", "{path}");
    }

    for shop in shops {
        assert!(block_in_place(|| shop.terminate())?.success());
    }

    #[cfg(feature = "scylla")]
    if at.starts_with("scylla:") {
        keyspace::remove(server, &name).await?;
    }
    Ok(())
}

/// Ports below the range of outgoing connections, one of which could take the port of a copy while that is
/// down.
fn free_ports(count: usize) -> Arc<[u16]> {
    static NEXT: AtomicUsize = AtomicUsize::new(0);

    let from = process::id() as usize * 16;
    let ports = iter::repeat_with(|| 10_000 + ((from + NEXT.fetch_add(1, Relaxed)) % 10_000) as u16);
    ports
        .filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok())
        .take(count)
        .collect()
}

/// Orders a ticket until a shop gives a final response, and returns the seat if there is one.
async fn buy(ports: &[u16], path: &str) -> Option<String> {
    let http = reqwest::Client::new();
    let mut pace = interval(Duration::from_millis(100));
    for port in ports.iter().cycle() {
        pace.tick().await;
        let Ok(answer) = http.put(format!("http://127.0.0.1:{port}/{path}")).send().await else {
            continue;
        };

        match (answer.status().as_u16(), answer.text().await) {
            (200, Ok(text)) => return Some(text.trim().to_owned()),
            (409, Ok(_)) => return None,
            (202 | 429 | 503 | 504, _) | (_, Err(_)) => {}
            unexpected => panic!("{path}: {unexpected:?}"),
        }
    }

    None
}

/// Checks that a ticket that was sold is valid, and that a forged one and one that was not paid are not.
async fn check_at_the_door(port: u16, sold: &HashMap<String, String>) -> Result<(), Failed> {
    let (order, seat) = sold.iter().next().ok_or("nothing was sold")?;
    let mut pace = interval(Duration::from_millis(100));
    let is_valid = async {
        while !show_ticket(port, order)
            .await
            .is_ok_and(|text| text.trim() == seat)
        {
            pace.tick().await;
        }
    };

    timeout(TIMEOUT, is_valid)
        .await
        .map_err(|_| format!("the ticket of {order} is not valid"))?;

    // The bank declines orders that end with 7.
    for order in ["abba.nobody.1", "blur.customer7.7"] {
        assert_eq!(show_ticket(port, order).await?, "no such ticket\n", "{order}");
    }
    Ok(())
}

async fn show_ticket(port: u16, order: &str) -> reqwest::Result<String> {
    let url = format!("http://127.0.0.1:{port}/{}", order.replace('.', "/"));
    reqwest::get(url).await?.text().await
}

/// Checks that every copy shows how many seats are left.
async fn seats_left(ports: &[u16], tickets: &HashSet<(String, String)>) -> Result<(), String> {
    for (port, concert) in ports
        .iter()
        .flat_map(|port| CONCERTS.map(|concert| (port, concert)))
    {
        let sold = tickets.iter().filter(|(of, _)| of == concert).count();
        let expected = format!("{} seats left\n", SEATS - sold);

        let mut pace = interval(Duration::from_millis(100));
        let shown = async {
            loop {
                pace.tick().await;
                let answer = reqwest::get(format!("http://127.0.0.1:{port}/{concert}")).await;
                if let Ok(answer) = answer
                    && answer.text().await.is_ok_and(|text| text == expected)
                {
                    break;
                }
            }
        };

        timeout(TIMEOUT, shown)
            .await
            .map_err(|_| format!("port {port} does not show {concert}: {expected}"))?;
    }

    Ok(())
}
