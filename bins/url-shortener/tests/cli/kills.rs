//! Kills the service while it creates, changes and removes links. All acknowledged changes must survive.

use std::{
    collections::HashMap,
    env, io,
    net::SocketAddr,
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
    thread,
    time::Duration,
};

use serde_json::{Value, json};
use testkit::{SplitMix64, Trials, eventually, tests};

use crate::{
    client::Client,
    serve::{start, totals},
};

const CLIENTS: usize = 8;

pub(crate) fn trials() -> Trials {
    tests![nothing_acknowledged_is_lost_and_no_link_leads_elsewhere]
        .extended()
        .into()
}

/// Set `URL_SHORTENER_KILLS=100` for the long test.
fn kills() -> usize {
    env::var("URL_SHORTENER_KILLS").map_or(20, |kills| kills.parse().unwrap())
}

/// A link, and where it may lead: to the target of the last acknowledged change, or to that of a later one.
/// `None` is nowhere.
struct Known {
    code: String,
    targets: Vec<Option<String>>,
}

impl Known {
    /// Notes the target after a request. Returns `false` if that was not acknowledged.
    fn leads(&mut self, target: Option<&str>, answer: &io::Result<Value>) -> bool {
        if answer.is_ok() {
            self.targets.clear();
        }
        self.targets.push(target.map(str::to_owned));
        answer.is_ok()
    }
}

/// Creates links, and changes or removes most of them, until the service is killed. Returns those whose code
/// is known.
fn work(address: SocketAddr, name: &str, acknowledged: &AtomicUsize) -> Vec<Known> {
    let mut links = Vec::new();
    let Ok(mut connection) = Client::new(address) else {
        return links;
    };

    for number in 0.. {
        let is_alive = work_on(&mut connection, name, number, &mut links);
        acknowledged.fetch_add(1, SeqCst);
        if !is_alive {
            break;
        }
    }

    links
}

fn work_on(connection: &mut Client, name: &str, number: usize, links: &mut Vec<Known>) -> bool {
    let url = format!("https://example.com/{name}/{number}");
    let other = format!("{url}/changed");
    let alias = (number % 4 == 3).then(|| format!("{name}-{number}"));

    let made = connection.command("POST /api/links", &json!({"url": url, "alias": alias}));
    let code = made
        .as_ref()
        .ok()
        .and_then(|made| made["code"].as_str())
        .map(str::to_owned);

    // The code of a link that was not acknowledged is unknown, unless it is a name.
    let Some(code) = code.or_else(|| alias.clone()) else {
        return false;
    };

    let mut link = Known {
        code,
        targets: vec![None],
    };
    let mut is_alive = link.leads(Some(&url), &made);
    let path = format!("/api/links/{}", link.code);

    is_alive = is_alive
        && match number % 4 {
            0 => true,
            1 => {
                let answer = connection.command(&format!("PATCH {path}"), &json!({"url": other}));
                link.leads(Some(&other), &answer)
            }
            2 => link.leads(None, &connection.command(&format!("DELETE {path}"), &Value::Null)),
            // The name is given to another link.
            _ => {
                let freed = connection.command(&format!("DELETE {path}?free=true"), &Value::Null);
                let again = json!({"url": other, "alias": alias});
                link.leads(None, &freed)
                    && link.leads(Some(&other), &connection.command("POST /api/links", &again))
            }
        };

    if is_alive && let Ok(found) = connection.target(&link.code) {
        assert_eq!([found], *link.targets, "{}", link.code);
    }

    links.push(link);
    is_alive
}

fn nothing_acknowledged_is_lost_and_no_link_leads_elsewhere() {
    let kills = kills();
    let mut random = SplitMix64(22);
    let mut server = start();
    let address = server.addr();

    let mut all: HashMap<String, Option<String>> = HashMap::new();
    for kill in 0..kills {
        let acknowledged = AtomicUsize::new(0);
        let links: Vec<_> = thread::scope(|scope| {
            let acknowledged = &acknowledged;
            let start =
                |client| scope.spawn(move || work(address, &format!("{kill}-{client}"), acknowledged));

            let clients: Vec<_> = (0..CLIENTS).map(start).collect();
            let enough = 1 + random.below(50) as usize;
            eventually(Duration::from_secs(60), "links are made", || {
                acknowledged.load(SeqCst) >= enough
            });
            server.kill().unwrap();
            clients
                .into_iter()
                .flat_map(|client| client.join().unwrap())
                .collect()
        });

        server.restart().unwrap();
        let mut client = Client::new(address).unwrap();
        for Known { code, targets } in links {
            let found = client.target(&code).unwrap();
            assert!(
                targets.contains(&found),
                "{code} after kill {kill}: {found:?}, not {targets:?}"
            );

            if let [Some(url)] = &targets[..]
                && !url.ends_with("changed")
            {
                assert_eq!(client.make(url).unwrap(), code, "the way back is there too");
            }

            let before = all.insert(code.clone(), found);
            assert_eq!(before, None, "{code} was given out twice");
        }
    }

    let mut client = Client::new(address).unwrap();
    for (code, target) in &all {
        assert_eq!(client.target(code).unwrap(), *target, "{code}");
    }

    let [offered, counted, dropped, waiting, open_writers] = totals(address);
    assert_eq!(offered, counted + dropped + waiting);
    assert!(
        open_writers >= 1 && open_writers <= kills as u64 + 1,
        "{open_writers}"
    );
}
