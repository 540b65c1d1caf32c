//! `--trace`: the hit rate of a user's own requests, for each policy and a range of sizes.

use std::time::Duration;

use bench::{
    __private::{
        format::{grouped, seconds},
        html::{Axis, Line, LinePlot},
    },
    ExitStatus, Usage,
};
use cache::Policy;
use cachekit::ReplayCache;
use clap::CommandFactory;
use serde::Serialize;
use tracekit::{KeyKind, Needs, Report, Table, Times, Trace, TraceArgs, percent};

use crate::Args;

const TITLE: &str = "Hit rate by size";
/// The most sizes below the one that holds all keys. Each takes a replay for each policy.
const MAX_SIZES: usize = 11;

/// The result for one policy and one size.
#[derive(Serialize)]
struct Point {
    policy: &'static str,
    entries: u64,
    hits: u64,
    hit_rate: f64,
}

pub(crate) fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    let uses_server =
        !args.location.is_memory() || !args.db.kind.is_memory() || args.location.url().is_some();
    args.trace.check(&args.run, uses_server).map_err(Usage)?;
    TraceArgs::note_ignored(&args.given, &Args::command(), &["capacity", "policy", "ttl"]);

    let flags = &args.cache.entries;
    let ttl = args.given.contains("ttl").then_some(flags.ttl);
    let times = match ttl {
        Some(_) => Times::Required("leave --ttl out"),
        None => Times::OnlyToSort,
    };
    let keys = KeyKind::Objects;
    let mut trace = Trace::read(&args.trace, &args.run, Needs { keys, times })?;

    let key_count = trace.key_count() as u64;
    let sizes = sizes(key_count, flags.capacity.map(|capacity| capacity.of(key_count)));
    let policies = flags
        .policy
        .map_or_else(|| Policy::ALL.to_vec(), |policy| vec![policy]);

    let mut results = Vec::new();
    for entries in sizes {
        for policy in &policies {
            results.push(replay(&mut trace, *policy, entries, ttl)?);
        }
    }

    let expiry = match ttl {
        Some(ttl) => format!("entries expire after {}", seconds(ttl)),
        None => "entries never expire (see --ttl)".to_owned(),
    };
    let report = Report {
        benchmark: "cache",
        notes: vec![format!(
            "each request is a read; the cache starts empty; {expiry}"
        )],
        tables: vec![table(&trace, &policies, &results)],
        short_tables: None,
        plot: Some(plot(&policies, &results)),
        results,
    };

    report.write(&trace, &args.run.output)?;
    Ok(ExitStatus::Ok)
}

/// The sizes 1, 2, 5, 10, 20 and so on that are just below `keys`, then `keys` itself, and the `chosen` one.
fn sizes(keys: u64, chosen: Option<u64>) -> Vec<u64> {
    let round = (0..10).flat_map(|exponent| [1, 2, 5].map(|digit| digit * 10_u64.pow(exponent)));
    let mut sizes: Vec<u64> = round.filter(|size| *size < keys).collect();
    sizes.drain(..sizes.len().saturating_sub(MAX_SIZES));

    sizes.push(keys);
    sizes.extend(chosen);
    sizes.sort_unstable();
    sizes.dedup();
    sizes
}

fn replay(trace: &mut Trace, policy: Policy, entries: u64, ttl: Option<Duration>) -> anyhow::Result<Point> {
    let cache = ReplayCache::new(policy, entries)?;
    let label = format!("{policy} with {} entries", grouped(entries));

    let mut hits = 0;
    trace.replay(&label, |request| hits += u64::from(cache.read(request, ttl)))?;

    Ok(Point {
        policy: policy.as_str(),
        entries,
        hits,
        hit_rate: hits as f64 / trace.requests() as f64,
    })
}

/// `results` has, for each size, a point for each policy.
fn table(trace: &Trace, policies: &[Policy], results: &[Point]) -> Table {
    let mut table = Table::new(TITLE, &["entries", "of keys"]);
    table.headings.extend(policies.iter().map(ToString::to_string));

    for points in results.chunks(policies.len()) {
        let entries = points[0].entries;
        let mut row = vec![grouped(entries), percent(entries, trace.key_count() as u64)];
        row.extend(points.iter().map(|point| percent(point.hits, trace.requests())));
        table.rows.push(row);
    }
    table
}

fn plot(policies: &[Policy], results: &[Point]) -> LinePlot {
    let mut plot = LinePlot::new(
        TITLE,
        Axis::count("entries").logarithmic(),
        Axis::share("hit rate"),
    )
    .about(
        "Where a line levels off, more entries gain little. The first request of each key is always a miss.",
    );

    for policy in policies {
        let own = results.iter().filter(|point| point.policy == policy.as_str());
        plot = plot.line(Line::new(
            policy.as_str(),
            own.map(|point| (point.entries as f64, point.hit_rate)),
        ));
    }
    plot
}
