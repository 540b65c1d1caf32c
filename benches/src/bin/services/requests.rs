//! Requests to running services.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use bench::BoxError;
use serde_json::{Value, json};

use crate::{
    Args,
    command::{Client, Patterns, Service, rate_of},
    compare,
};

/// How long a load lasts.
const SLOT: Duration = Duration::from_secs(2);

/// Sends requests over this many connections for one slot, and returns their rate. Each gets a number of its own.
fn load(
    service: &Service,
    connections: usize,
    request: impl Fn(&mut Client, u64) -> Result<(), BoxError> + Sync,
) -> Result<f64, BoxError> {
    static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);

    let start = Instant::now();
    let send_for_a_slot = || {
        let mut client = service.connect()?;
        let mut count = 0_u32;
        while start.elapsed() < SLOT {
            request(&mut client, NEXT_NUMBER.fetch_add(1, Ordering::Relaxed))?;
            count += 1;
        }
        Ok::<_, BoxError>(f64::from(count))
    };

    thread::scope(|scope| {
        let threads: Vec<_> = (0..connections).map(|_| scope.spawn(send_for_a_slot)).collect();
        let mut total = 0.0;
        for thread in threads {
            total += thread.join().map_err(|_| "a client has panicked")??;
        }
        Ok(total / start.elapsed().as_secs_f64())
    })
}

pub(crate) fn redirects_beside_searches(
    args: &Args,
    patterns: &Patterns,
    directory: &str,
) -> Result<bool, BoxError> {
    let service = patterns.serve("url-shortener", &["--data", directory])?;
    let redirect =
        |client: &mut Client, number| client.send(&format!("GET /s{}", number * 7_919 % args.links), "");
    let search = |client: &mut Client, _| client.send("GET /api/links?q=nowhere", "");

    // The first search reads the texts of the links, and the first redirects fill the cache.
    search(&mut service.connect()?, 0)?;
    let alone = || load(&service, 32, redirect);
    alone()?;

    let beside = || {
        thread::scope(|scope| {
            let searches = scope.spawn(|| load(&service, 8, search));
            let rate = alone()?;
            searches.join().map_err(|_| "a client has panicked")??;
            Ok(rate)
        })
    };
    compare(args, "redirects beside 8 searches, to none", 0.25, beside, alone)
}

pub(crate) fn search_of_a_board(args: &Args, patterns: &Patterns) -> Result<bool, BoxError> {
    const PARTICIPANTS: u64 = 100_000;
    const BATCH: u64 = 10_000;

    let service = patterns.serve("leaderboard", &["--data", &patterns.new_name()])?;
    let mut client = service.connect()?;
    client.send("PUT /boards/game", "{}")?;

    let entry = |id| json!({"id": format!("p{id}"), "points": id * 7_919 % 1_000_003, "name": format!("Player {id}")});
    for first in (0..PARTICIPANTS).step_by(BATCH as usize) {
        let entries: Value = (first..first + BATCH).map(entry).collect();
        client.send("POST /boards/game/points", &entries.to_string())?;
    }
    let lines: String = (0..PARTICIPANTS)
        .map(|id| format!("p{id},Player {id}\n"))
        .collect();
    // grep fails if it finds nothing.
    let file = patterns.write(lines + "nowhere\n")?;

    let ours = || {
        let searches = load(&service, 1, |client, _| {
            client.send("GET /boards/game?q=nowhere", "")
        })?;
        Ok(searches * PARTICIPANTS as f64)
    };
    let baseline = || {
        rate_of(
            PARTICIPANTS,
            patterns.other_command("grep", &["-ci", "nowhere", &file]),
        )
    };
    compare(args, "search of a board, to grep -i", 0.5, ours, baseline)
}

/// `storage` is the URL of a server, or the name of a directory.
pub(crate) fn new_recipients(
    args: &Args,
    patterns: &Patterns,
    label: &str,
    storage: &str,
) -> Result<bool, BoxError> {
    let service = if storage.contains("://") {
        patterns.serve(
            "notification",
            &["--backend", storage, "--name", &patterns.new_name()],
        )?
    } else {
        patterns.serve("notification", &["--data", storage])?
    };
    let send = |client: &mut Client, number| {
        let mail =
            json!({"to": format!("u{number}@example.com"), "subject": "Hello", "text": "It is on its way."});
        client.send("POST /notifications", &mail.to_string())
    };

    let new = || load(&service, 128, send);
    let known = || load(&service, 128, |client, _| send(client, 0));
    compare(
        args,
        &format!("new addresses on {label}, to a known one"),
        0.4,
        new,
        known,
    )
}
