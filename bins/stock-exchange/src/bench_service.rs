//! The command `bench`: sends orders to a running service over WebSockets, and checks that each counts once.
//!
//! The service numbers the orders of a trader consecutively. So the range of the numbers in its responses
//! shows how many orders it has executed, and an order that was executed twice would widen that range.

use std::{
    fs,
    path::PathBuf,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::Context;
use bench::{
    __private::format::grouped, BoxError, Check, Class, ExitStatus, Label, Outcome, Report, Rng, RunArgs,
    RunFacts, Usage, Workload,
};
use binkit::{Runtime, TextArgs};
use parking_lot::Mutex;
use service::Role;
use url::Url;

use crate::client::{NewOrder, Response, SocketClient, symbols};

#[derive(Debug, clap::Args)]
#[command(mut_arg("concurrency", |arg| arg.help("Number of orders in flight [default: 1024]")))]
#[command(mut_args(bench::in_summary(&["url", "rate"])))]
pub(crate) struct Args {
    /// URL of a test service, since the orders really trade
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:8090", value_parser = parse_url)]
    url: Url,
    /// Hides the global flag of the load run.
    #[arg(long, hide = true)]
    backend: Option<String>,
    /// File with the names and tokens of the traders, as the service has it [default: 8 traders without
    /// tokens]
    #[arg(long, value_name = "FILE")]
    tokens: Option<PathBuf>,
    /// How to run.
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    text: TextArgs,
}

/// The number of traders without `--tokens`.
const TRADERS: usize = 8;
/// The default number of orders in flight.
const IN_FLIGHT: usize = 1_024;

fn parse_url(text: &str) -> Result<Url, String> {
    Url::parse(&bench::parse_backend(text)?).map_err(|error| error.to_string())
}

pub(crate) fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    if args.backend.is_some() {
        return Err(Usage(servicekit::BACKEND_OF_CLIENT.to_owned()).into());
    }
    args.run
        .require_real_time("orders are sent on a real clock")
        .map_err(Usage)?;
    args.run.check().map_err(Usage)?;

    let traders = args.traders()?;
    // The connections outlive the run.
    let runtime = Runtime::new()?;

    let (symbols, accounts) = runtime.block_on(connect(&args.url, &traders))?;

    #[expect(clippy::disallowed_methods, reason = "the time makes the ids unique")]
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();

    let workload = OrderWorkload {
        accounts,
        symbols,
        id_prefix: format!("{:x}", now.as_micros()),
    };

    let run = RunArgs {
        concurrency: args.run.concurrency.or(Some(IN_FLIGHT)),
        ..args.run.clone()
    };

    let complete_report = |report: &mut Report| {
        report.add_flag("traders", traders.len());
    };

    let measured = binkit::measure(
        "stock-exchange-service",
        &run,
        &run.config(None),
        workload,
        complete_report,
    )?;
    args.text.write(&run.output, measured, |_| Vec::new())
}

/// Requests the symbols of the service, and opens a connection for each trader.
async fn connect(url: &Url, traders: &[Login]) -> anyhow::Result<(Vec<Arc<str>>, Vec<Account>)> {
    let first = &traders[0];
    let symbols = symbols(url, &first.name, first.token.as_deref()).await?;

    let mut accounts = Vec::new();
    for Login { name, token } in traders {
        accounts.push(Account {
            client: SocketClient::connect(url, name, token.as_deref()).await?,
            numbers: Mutex::default(),
        });
    }

    Ok((symbols, accounts))
}

/// How a trader identifies itself to the service.
struct Login {
    name: String,
    token: Option<String>,
}

impl Login {
    /// Parses a line of the file of tokens: `NAME TOKEN [ROLE].. # comment`. `None` unless it has a token
    /// that may trade.
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split('#').next()?.split_whitespace();
        let name = words.next()?;
        let token = words.next()?;
        let roles: Vec<Role> = words.filter_map(|role| role.parse().ok()).collect();

        // A token without roles has all of them.
        let may_trade = roles.is_empty() || (roles.contains(&Role::Read) && roles.contains(&Role::Write));
        may_trade.then(|| Self {
            name: name.to_owned(),
            token: Some(token.to_owned()),
        })
    }
}

impl Args {
    /// The traders of the run; at least one.
    fn traders(&self) -> anyhow::Result<Vec<Login>> {
        let Some(path) = &self.tokens else {
            let without_token = |index| Login {
                name: format!("bench-{index}"),
                token: None,
            };
            return Ok((0..TRADERS).map(without_token).collect());
        };

        let text = fs::read_to_string(path).with_context(|| format!("--tokens: {}", path.display()))?;
        let traders: Vec<_> = text.lines().filter_map(Login::parse).collect();
        if traders.is_empty() {
            return Err(Usage(format!(
                "--tokens: {} has no trader who may read and write",
                path.display()
            ))
            .into());
        }

        Ok(traders)
    }
}

struct OrderWorkload {
    accounts: Vec<Account>,
    symbols: Vec<Arc<str>>,
    /// Makes the ids of the orders differ from those of other runs.
    id_prefix: String,
}

/// A trader's connection, and the numbers of its orders.
struct Account {
    client: SocketClient,
    numbers: Mutex<OrderNumbers>,
}

/// The numbers that the service has given the orders of a trader.
#[derive(Clone, Debug, Default)]
struct OrderNumbers {
    lowest: u64,
    highest: u64,
    /// The number of placed orders. `lowest` and `highest` mean nothing while it is 0.
    placed: u64,
    /// The orders that were refused. They may have used up numbers, too.
    refused: u64,
    /// The last order, with its number.
    last: Option<(NewOrder, u64)>,
}

impl OrderNumbers {
    /// Counts a placed order with this number.
    fn record(&mut self, number: u64) {
        if self.placed == 0 || number < self.lowest {
            self.lowest = number;
        }
        self.highest = self.highest.max(number);
        self.placed += 1;
    }
}

/// An order without its id. `symbol` is an index.
#[derive(Clone, Copy, Hash)]
struct OrderInput {
    symbol: usize,
    is_buy: bool,
    price: u32,
    quantity: u32,
}

/// Sends one order at a time. Several workers share an account.
struct Worker {
    id: usize,
    /// The number of orders so far, which makes their ids unique.
    orders: u64,
    /// The order in flight, which `op` leaves here for `settle`.
    last: Option<NewOrder>,
}

// Indexes into `classes`.
const PLACED: u8 = 0;
const REFUSED: u8 = 1;
const FAILED: u8 = 2;

impl OrderWorkload {
    fn account(&self, worker: usize) -> &Account {
        &self.accounts[worker % self.accounts.len()]
    }

    /// Sends the last order of each trader again, and returns how many got the number that they had.
    async fn repeat_last_orders(&self) -> anyhow::Result<usize> {
        let mut unchanged = 0;
        for account in &self.accounts {
            let last = account.numbers.lock().last.clone();
            let Some((order, number)) = last else { continue };

            let response = account.client.place(order).await?;
            if matches!(response, Response::Placed(new_number) if new_number == number) {
                unchanged += 1;
            }
        }

        Ok(unchanged)
    }
}

impl Workload for OrderWorkload {
    type Worker = Worker;
    type Input = OrderInput;
    type Output = anyhow::Result<Response>;

    fn classes(&self) -> &'static [Class] {
        const {
            &[
                Class::success("placed"),
                Class::rejected("refused"),
                Class::error("failed"),
            ]
        }
    }

    fn unit(&self) -> bench::Unit {
        bench::Unit::new("orders")
    }

    async fn worker(&self, id: usize) -> Result<Worker, BoxError> {
        Ok(Worker {
            id,
            orders: 0,
            last: None,
        })
    }

    /// Every bid is at least as high as every ask, so orders match and the books remain small.
    fn input(&self, _index: u64, rng: &mut Rng) -> OrderInput {
        let is_buy = rng.below(2) == 0;
        let distance = rng.below(3) as u32;
        let price = if is_buy {
            10_000 + distance
        } else {
            10_000 - distance
        };

        OrderInput {
            symbol: rng.below(self.symbols.len() as u64) as usize,
            is_buy,
            price,
            quantity: 1 + rng.below(100) as u32,
        }
    }

    async fn op(&self, worker: &mut Worker, input: &OrderInput) -> Self::Output {
        let OrderInput {
            symbol,
            is_buy,
            price,
            quantity,
        } = *input;
        worker.orders += 1;

        let order = NewOrder {
            id: format!("{}-{}-{}", self.id_prefix, worker.id, worker.orders).into(),
            symbol: Arc::clone(&self.symbols[symbol]),
            side: if is_buy { "buy" } else { "sell" },
            price,
            quantity,
        };

        worker.last = Some(order.clone());
        self.account(worker.id).client.place(order).await
    }

    fn settle(&self, worker: &mut Worker, _: Self::Input, response: Self::Output) -> Outcome {
        match response {
            Ok(Response::Placed(number)) => {
                let mut numbers = self.account(worker.id).numbers.lock();
                numbers.record(number);
                // `checks` sends the newest order of each trader again, to check that it counts
                // once.
                if numbers.highest == number {
                    numbers.last = worker.last.take().map(|order| (order, number));
                }
                Outcome::Class(PLACED)
            }
            Ok(Response::Refused(reason)) => {
                self.account(worker.id).numbers.lock().refused += 1;
                // `Outcome::Error` only attaches the reason for the report. The class still counts as
                // rejected.
                Outcome::Error(REFUSED, reason)
            }
            Err(error) => Outcome::Error(FAILED, error.to_string().into()),
        }
    }

    fn checks(&self, run: &RunFacts) -> Vec<Check> {
        let all_numbers: Vec<_> = self
            .accounts
            .iter()
            .map(|account| account.numbers.lock().clone())
            .collect();

        let answered: u64 = all_numbers.iter().map(|numbers| numbers.placed).sum();
        let executed: u64 = all_numbers
            .iter()
            .filter(|numbers| numbers.placed > 0)
            .map(|numbers| numbers.highest - numbers.lowest + 1)
            .sum();

        let refused: u64 = all_numbers.iter().map(|numbers| numbers.refused).sum();
        let repeated = binkit::wait(self.repeat_last_orders());
        // The traders whose last order was repeated. Each must have got its old number again.
        let traders = all_numbers
            .iter()
            .filter(|numbers| numbers.last.is_some())
            .count();

        // Each placed order has a number of its own, so the ranges cannot be smaller than their count. They
        // may be larger only by the refused orders.
        let none_lost = executed >= answered;
        // After an interruption, some executed orders lack their response.
        let none_doubled = run.interrupted || executed <= answered + refused;

        vec![
            Check::new(
                Label::new("executed_once", "each order was carried out once"),
                none_lost && none_doubled,
                format!(
                    "{} orders answered, {} executed",
                    grouped(answered),
                    grouped(executed)
                ),
            ),
            Check::new(
                Label::new("duplicates_ignored", "a repeated order counts once"),
                repeated.as_ref().is_ok_and(|unchanged| *unchanged == traders),
                repeated.map_or_else(
                    |error| error.to_string(),
                    |unchanged| format!("{unchanged} of {traders}"),
                ),
            ),
        ]
    }
}
