//! `--trace`: whom a limit would have denied among a user's own clients.
//!
//! The times of the file are the clock. The replay calls the pure rule of each algorithm, which every backend
//! mirrors, on one state for each client. A store would add nothing but a bound on the number of clients.

use std::{cmp::Reverse, collections::BTreeSet, net::IpAddr};

use anyhow::{bail, ensure};
use bench::{__private::format::grouped, ExitStatus, Usage};
use clap::CommandFactory;
use clock::Time;
use rate_limiter::{
    Decision, Limit, Quota,
    backend::{LimitState, Rule, State},
};
use serde::Serialize;
use tracekit::{KeyKind, Needs, Report, Table, Times, Trace, TraceArgs, percent};

use crate::{
    Args,
    all_algorithms::Algorithms,
    burst::shortest_period,
    quota_flag::{QuotaFlag, algorithms_of, limit_with, note_on_windows},
    window::Window,
};

const DEFAULT_PER_MINUTE: u64 = 60;
/// The number of clients that fit on one screen below the totals.
const SHORT_TOP: usize = 3;
/// The least number of requests between two searches for states that can be dropped.
const MIN_SWEEP_INTERVAL: u64 = 1 << 20;

/// The result of one algorithm with one quota.
#[derive(Serialize)]
struct Row {
    quota: String,
    algorithm: String,
    denied_requests: u64,
    denied_share: f64,
    /// Requests that a queue admitted for later.
    delayed_requests: u64,
    denied_clients: u64,
    /// The most tokens that one client got within the shortest period of the limit.
    worst_burst: u64,
    /// Denied requests that cost more than the limit ever grants at once.
    oversized_requests: u64,
    most_denied: Vec<Client>,
    /// The number of each denied client and its denials, in the order of the numbers.
    #[serde(skip)]
    denials: Vec<(u32, u64)>,
}

#[derive(Serialize)]
struct Client {
    #[serde(skip)]
    number: u32,
    key: String,
    requests: u64,
    denied: u64,
}

struct Replay {
    trace: Trace,
    /// The number of requests of each client.
    requests: Vec<u64>,
    /// The requests a second, which replace the times of the file.
    rate: Option<f64>,
    /// The number of clients to name.
    top: usize,
}

pub(crate) fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    args.trace
        .check(&args.run, !args.location.is_memory())
        .map_err(Usage)?;
    TraceArgs::note_ignored(
        &args.given,
        &Args::command(),
        &["algorithm", "quota", "top", "rate"],
    );

    let mut notes = Vec::new();
    let quotas = match &args.quota[..] {
        [] => vec![QuotaFlag::Plain(Quota::per_minute(DEFAULT_PER_MINUTE)?)],
        quotas => quotas.to_vec(),
    };
    let mut limits = Vec::new();
    for quota in &quotas {
        limits.push(limits_of(args, quota, &mut notes)?);
    }

    let mut replay = Replay::new(args)?;
    notes.extend(replay.note_on_times(&quotas));
    notes.extend(replay.note_on_proxies().or_else(|| {
        let field = replay
            .trace
            .forwarded_field()
            .filter(|_| !args.given.contains("trace_key"))?;
        Some(format!(
            "{field} also has addresses; if the requests came through a proxy, add --trace-key {field}"
        ))
    }));

    let short_top = if args.given.contains("top") {
        args.top
    } else {
        SHORT_TOP
    };
    let mut tables = Vec::new();
    let mut short_tables = Vec::new();
    let mut results = Vec::new();
    for (quota, limits) in &limits {
        let rows = limits.iter().map(|limit| replay.run(quota, limit));
        let rows = rows.collect::<anyhow::Result<Vec<_>>>()?;

        notes.extend(note_on_costs(quota, &rows));
        tables.push(replay.totals(quota, &rows));
        tables.extend(replay.most_denied(quota, &Vec::from_iter(&rows), args.top));
        short_tables.push(replay.totals(quota, &rows));
        short_tables.extend(replay.most_denied(quota, &extremes(&rows), short_top));
        results.extend(rows);
    }

    let report = Report {
        benchmark: "rate-limiter",
        notes,
        results,
        tables,
        short_tables: (!args.text.details).then_some(short_tables),
        plot: None,
    };
    report.write(&replay.trace, &args.run.output)?;
    Ok(ExitStatus::Ok)
}

/// The text of a quota, and its limit for each algorithm that the flags choose. Of all algorithms, those that
/// cannot have this quota are left out with a note.
fn limits_of(args: &Args, flag: &QuotaFlag, notes: &mut Vec<String>) -> anyhow::Result<(String, Vec<Limit>)> {
    let quota = match flag {
        QuotaFlag::Plain(quota) => *quota,
        QuotaFlag::Limit(text, limit) => return Ok((text.clone(), vec![limit.clone()])),
    };
    let chosen = if args.given.contains("algorithm") {
        &args.algorithm
    } else {
        &Algorithms::All
    };
    let mut limits = Vec::new();
    let mut refused = Vec::new();
    let mut reason = String::new();

    for algorithm in chosen.as_slice() {
        match limit_with(*algorithm, quota) {
            Ok(limit) => limits.push(limit),
            Err(error) if matches!(chosen, Algorithms::All) => {
                refused.push(algorithm.as_str());
                reason = error.to_string();
            }
            Err(error) => bail!(Usage(format!("--quota: {error}"))),
        }
    }

    ensure!(!limits.is_empty(), Usage(format!("--quota: {reason}")));
    notes.extend(note_on_windows(quota, chosen.as_slice()));
    if !refused.is_empty() {
        notes.push(format!("{quota} is not for {}: {reason}", refused.join(", ")));
    }
    Ok((quota.to_string(), limits))
}

impl Replay {
    fn new(args: &Args) -> anyhow::Result<Self> {
        let times = match args.run.rate {
            Some(_) => Times::Unused,
            None => Times::Required("add --rate N to replay N requests a second"),
        };
        let keys = KeyKind::Clients;
        let mut trace = Trace::read(&args.trace, &args.run, Needs { keys, times })?;

        let mut requests = vec![0; trace.key_count()];
        trace.replay("counting", |request| requests[request.key as usize] += 1)?;

        Ok(Self {
            trace,
            requests,
            rate: args.run.rate,
            top: args.top,
        })
    }

    fn note_on_times(&self, flags: &[QuotaFlag]) -> Option<String> {
        if let Some(rate) = self.rate {
            return Some(format!("the requests arrive evenly, {rate} a second (--rate)"));
        }

        // Requests that share a time arrive at once. That matters only if the period has few steps.
        let step = self.trace.coarse_step()?;
        let mut quotas = flags.iter().flat_map(QuotaFlag::quotas);
        let is_too_coarse = quotas.any(|quota| quota.period() < 10 * step);
        is_too_coarse
            .then(|| format!("the times are in steps of {step:?}, so bursts look sharper than they were"))
    }

    /// Warns if nine tenths of the requests come from a few private addresses.
    fn note_on_proxies(&self) -> Option<String> {
        const MAX_PROXIES: usize = 16;

        let private = (0..)
            .zip(&self.requests)
            .filter(|(key, _)| is_private(self.trace.key(*key)));
        let mut requests: Vec<u64> = private.map(|(_, requests)| *requests).collect();
        requests.sort_unstable();
        let from_proxies: u64 = requests.iter().rev().take(MAX_PROXIES).sum();

        let remedy = match self.trace.forwarded_field() {
            Some(field) => format!("add --trace-key {field}"),
            None => "log X-Forwarded-For, and name its field with --trace-key".to_owned(),
        };
        (10 * from_proxies >= 9 * self.trace.requests()).then(|| {
            let share = percent(from_proxies, self.trace.requests());
            format!("{share} of the requests come from a few private addresses, which looks like a load balancer; {remedy}")
        })
    }

    fn run(&mut self, quota: &str, limit: &Limit) -> anyhow::Result<Row> {
        let algorithm = algorithms_of(limit);
        let clients = self.requests.len();
        let mut states = vec![LimitState::default(); clients];
        let mut denied = vec![0; clients];
        let mut windows = vec![Window::new(shortest_period(limit)); clients];
        let mut delayed_requests = 0;
        let mut oversized_requests = 0;

        let sweep_interval = MIN_SWEEP_INTERVAL.max(clients as u64);
        let mut index: u64 = 0;
        self.trace.replay(&format!("{algorithm}, {quota}"), |request| {
            let now = self
                .rate
                .map_or(request.micros, |rate| (index as f64 * 1e6 / rate) as u64);
            let time = Time::from_nanos(now.saturating_mul(1_000));
            let client = request.key as usize;

            // A free request does not ask the limiter.
            let decision = (request.cost > 0).then(|| limit.take(&mut states[client], now, request.cost));
            match decision {
                None => {}
                Some(Decision::Allowed { delay, .. }) => {
                    delayed_requests += u64::from(!delay.is_zero());
                    windows[client].add(time + delay, request.cost.into());
                }
                Some(denial) => {
                    denied[client] += 1;
                    oversized_requests += u64::from(matches!(denial, Decision::NeverFits { .. }));
                }
            }

            index += 1;
            if index.is_multiple_of(sweep_interval) {
                drop_expired(&mut states, now);
                for window in &mut windows {
                    window.shrink(time);
                }
            }
        })?;

        let denials: Vec<(u32, u64)> = (0..).zip(denied).filter(|(_, denied)| *denied > 0).collect();
        let denied_requests = denials.iter().map(|(_, denied)| denied).sum();
        Ok(Row {
            quota: quota.to_owned(),
            algorithm,
            denied_requests,
            denied_share: denied_requests as f64 / self.trace.requests() as f64,
            delayed_requests,
            denied_clients: denials.len() as u64,
            worst_burst: windows.iter().map(Window::max_count).max().unwrap_or(0),
            oversized_requests,
            most_denied: self.top_clients(denials.clone()),
            denials,
        })
    }

    fn top_clients(&self, mut denials: Vec<(u32, u64)>) -> Vec<Client> {
        denials.sort_by_key(|(_, denied)| Reverse(*denied));

        let client = |(number, denied)| Client {
            number,
            key: self.trace.key(number).to_owned(),
            requests: self.requests[number as usize],
            denied,
        };
        denials.into_iter().take(self.top).map(client).collect()
    }

    fn totals(&self, quota: &str, rows: &[Row]) -> Table {
        let headings = [
            "algorithm",
            "denied requests",
            "share",
            "denied clients",
            "share",
            "delayed requests",
            "worst burst",
        ];
        let title = format!("What {quota} would have denied, and the most that one client got in a period");
        let mut table = Table::new(title, &headings);

        for row in rows {
            table.rows.push(vec![
                row.algorithm.clone(),
                grouped(row.denied_requests),
                percent(row.denied_requests, self.trace.requests()),
                grouped(row.denied_clients),
                percent(row.denied_clients, self.requests.len() as u64),
                grouped(row.delayed_requests),
                grouped(row.worst_burst),
            ]);
        }
        table
    }

    /// The `top` clients with the most denials in any of `rows`; `None` if there are none.
    fn most_denied(&self, quota: &str, rows: &[&Row], top: usize) -> Option<Table> {
        let candidates = rows.iter().flat_map(|row| &row.most_denied);
        let mut clients = Vec::from_iter(candidates.map(|client| client.number).collect::<BTreeSet<_>>());
        clients.sort_by_key(|client| Reverse(rows.iter().map(|row| row.denials_of(*client)).max()));
        clients.truncate(top);

        let mut table = Table::new(
            format!("Whom {quota} would have denied most"),
            &["client", "requests"],
        );
        table
            .headings
            .extend(rows.iter().map(|row| row.algorithm.clone()));

        for client in clients {
            let mut cells = vec![
                self.trace.printable_key(client),
                grouped(self.requests[client as usize]),
            ];
            cells.extend(rows.iter().map(|row| grouped(row.denials_of(client))));
            table.rows.push(cells);
        }
        (!table.rows.is_empty()).then_some(table)
    }
}

impl Row {
    fn denials_of(&self, client: u32) -> u64 {
        let found = self.denials.binary_search_by_key(&client, |(number, _)| *number);
        found.map_or(0, |index| self.denials[index].1)
    }
}

/// Warns of requests that no waiting would have got through.
fn note_on_costs(quota: &str, rows: &[Row]) -> Option<String> {
    let worst = rows.iter().min_by_key(|row| Reverse(row.oversized_requests))?;
    (worst.oversized_requests > 0).then(|| {
        let count = grouped(worst.oversized_requests);
        format!(
            "{count} of the requests cost more than {quota} grants at once, so {} never admits them",
            worst.algorithm
        )
    })
}

/// The algorithms that denied the fewest and the most requests.
fn extremes(rows: &[Row]) -> Vec<&Row> {
    let mut sorted = Vec::from_iter(rows);
    sorted.sort_by_key(|row| row.denied_requests);
    if sorted.len() > 2 {
        sorted.drain(1..sorted.len() - 1);
    }
    sorted
}

fn is_private(key: &str) -> bool {
    match key.parse() {
        Ok(IpAddr::V4(address)) => {
            // Clouds also put their load balancers in the shared address space of RFC 6598.
            let is_shared = matches!(address.octets(), [100, 64..128, ..]);
            address.is_private() || address.is_loopback() || address.is_link_local() || is_shared
        }
        // The /64 of the loopback address is `::`.
        Ok(IpAddr::V6(address)) => address.is_unique_local() || address.is_unspecified(),
        Err(_) => false,
    }
}

/// Resets the clients whose quota is full again. A sliding window log would otherwise keep the last requests
/// of every client that ever came.
fn drop_expired(states: &mut [LimitState], now: u64) {
    for state in states.iter_mut().filter(|state| state.expires_at() <= now) {
        *state = LimitState::default();
    }
}
