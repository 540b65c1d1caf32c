//! Stores on CQL: shared keyspaces for all tests, and races between several processes on one database.

use std::{assert_matches, sync::Arc, time::Duration};

use backends::{Config, Cql, ErrorKind};
use testkit::{Backend, Suite, Test, Trials, block_on, block_on_threads, tests, unique};
use tokio::{sync::Mutex, task::JoinSet};
use url_shortener::{
    Code, CqlStore, Created, Link, Referrer, Target,
    backend::{Batch, Click, ClickStore, Store},
};

use super::{store::new, stores::at};

mod gate;

use gate::Gate;

pub(crate) fn trials() -> Trials {
    let races = tests![|test, url| block_on_threads(2, in_keyspace(url, test));
        of_two_processes_that_race_for_a_url_one_makes_the_link,
    ];

    let steps = tests![|test, url| block_on(in_keyspace(url, test));
        links_of_several_processes_are_listed_by_their_time,
        a_crash_between_two_steps_does_not_block_a_link,
        an_answer_that_is_lost_makes_no_second_link,
        clicks_count_once_if_their_writer_crashes_between_any_two_steps,
        existing_tables_suffice_without_the_right_to_create_them_and_bad_names_are_refused,
    ];

    let on_servers = |suite: Suite<Test>| {
        suite
            .on(Backend::Scylla, Test::setup())
            .on(Backend::ScyllaCluster, Test::setup())
    };

    on_servers(races).and(on_servers(steps)).into()
}

async fn in_keyspace(server: &str, test: impl AsyncFnOnce(&Keyspace)) {
    let keyspace = Keyspace::enter(server).await;
    Box::pin(test(&keyspace)).await;
    keyspace.leave().await;
}

/// A keyspace that tests share while they run, since creating the tables takes long.
pub(crate) struct Keyspace {
    server: String,
    pub(crate) url: String,
}

/// The open keyspaces: their servers, their names, and the number of users of each.
static KEYSPACES: Mutex<Vec<(String, String, usize)>> = Mutex::const_new(Vec::new());

pub(crate) async fn connect(url: &str) -> Cql {
    // The first schema change on a cold node takes long.
    let config = Config::parse(url)
        .unwrap()
        .request_timeout(Duration::from_secs(30));
    Cql::connect(&config).await.unwrap()
}

pub(crate) async fn open(url: &str, name: &str) -> CqlStore {
    CqlStore::open(connect(url).await, name).await.unwrap()
}

impl Keyspace {
    /// The keyspace on the server with this URL.
    pub(crate) async fn enter(server: &str) -> Self {
        let mut keyspaces = KEYSPACES.lock().await;
        if let Some((_, name, users)) = keyspaces.iter_mut().find(|(other, ..)| other == server) {
            *users += 1;
            return Self {
                server: server.to_owned(),
                url: format!("{server}/{name}"),
            };
        }

        let name = unique("short");
        connect(server).await.create_keyspace(&name).await.unwrap();

        let url = format!("{server}/{name}");
        open(&url, "first").await;
        keyspaces.push((server.to_owned(), name, 1));
        Self {
            server: server.to_owned(),
            url,
        }
    }

    /// Drops the keyspace if this was its last user.
    pub(crate) async fn leave(self) {
        let mut keyspaces = KEYSPACES.lock().await;
        let index = keyspaces
            .iter()
            .position(|(server, ..)| *server == self.server)
            .unwrap();

        keyspaces[index].2 -= 1;

        if keyspaces[index].2 == 0 {
            let (_, name, _) = keyspaces.remove(index);
            let session = connect(&self.url).await.session().unwrap();
            session
                .query_unpaged(format!("DROP KEYSPACE {name}"), ())
                .await
                .unwrap();
        }
    }
}

async fn listed(store: &CqlStore) -> Vec<Arc<Link>> {
    store.list("ann", None, 1_000).await.unwrap()
}

async fn of_two_processes_that_race_for_a_url_one_makes_the_link(keyspace: &Keyspace) {
    let name = unique("links");
    let stores = [open(&keyspace.url, &name).await, open(&keyspace.url, &name).await];

    for round in 0..10 {
        let mut racers = JoinSet::new();
        for store in stores.clone() {
            racers.spawn(async move {
                let url = format!("https://example.com/{round}");
                store
                    .create(&new("ann", &Target::new(&url).unwrap()), at(1))
                    .await
                    .unwrap()
            });
        }

        let made = racers.join_all().await;
        assert_eq!(made[0].code(), made[1].code(), "round {round}");

        let is_new = |made: &&Created| matches!(made, Created::New(_));
        assert_eq!(made.iter().filter(is_new).count(), 1, "round {round}");
    }

    assert_eq!(listed(&stores[0]).await.len(), 10);
}

async fn links_of_several_processes_are_listed_by_their_time(keyspace: &Keyspace) {
    let name = unique("links");
    let stores = [open(&keyspace.url, &name).await, open(&keyspace.url, &name).await];

    let mut codes = Vec::new();
    for second in 1..=6 {
        let url = format!("https://example.com/{second}");
        let target = Target::new(&url).unwrap();
        let made = stores[second as usize % 2]
            .create(&new("ann", &target), at(second))
            .await;
        codes.insert(0, made.unwrap().code().unwrap());
    }

    assert!(listed(&stores[0]).await.iter().map(|link| link.code).eq(codes));
}

/// Stops a process between any two statements that create or remove a link.
async fn a_crash_between_two_steps_does_not_block_a_link(keyspace: &Keyspace) {
    let name = unique("links");
    let gate = Gate::new(&keyspace.url).await;
    let dying = open(gate.url(), &name).await;
    let other = open(&keyspace.url, &name).await;

    for steps in 0.. {
        let url = format!("https://example.com/{steps}");
        let target = Target::new(&url).unwrap();
        let link = new("ann", &target);
        let making = Box::pin(dying.create(&link, at(1 + steps)));
        let made = gate.die_after(steps, making).await;

        let code = other
            .create(&new("ann", &target), at(1 + steps))
            .await
            .unwrap()
            .code()
            .unwrap();

        assert_eq!(&*other.find(&code).await.unwrap().unwrap().url, url);
        let of_url = listed(&other).await.into_iter().filter(|link| *link.url == url);

        assert_eq!(
            of_url.map(|link| link.code).collect::<Vec<_>>(),
            [code],
            "after {steps} steps"
        );

        if let Some(made) = made {
            assert_eq!(made.unwrap(), Created::New(code));
            assert!(steps > 3, "{steps} steps");
            break;
        }
    }

    for steps in 0.. {
        let target = Target::new("https://example.com/removed").unwrap();
        let Created::New(code) = other.create(&new("ann", &target), at(100)).await.unwrap() else {
            panic!("it was removed before")
        };

        let removed = Box::pin(gate.die_after(steps, dying.remove(&code, "ann"))).await;
        let again = other.remove(&code, "ann").await.unwrap();
        assert!(
            other.find(&code).await.unwrap().unwrap().is_removed,
            "after {steps} steps"
        );
        assert!(
            listed(&other).await.iter().all(|link| link.code != code),
            "after {steps} steps"
        );

        if let Some(removed) = removed {
            assert!(removed.unwrap() && !again);
            assert!(steps > 3, "{steps} steps");
            break;
        }
    }
}

/// The server executes the statement, and the connection breaks before the response.
async fn an_answer_that_is_lost_makes_no_second_link(keyspace: &Keyspace) {
    let name = unique("links");
    let gate = Gate::new(&keyspace.url).await;
    let store = open(gate.url(), &name).await;

    for steps in 0..6 {
        let url = format!("https://example.com/{steps}");
        let target = Target::new(&url).unwrap();
        gate.lose_answer_after(steps);

        let code = loop {
            // Repeat until the driver has a new connection.
            match store.create(&new("ann", &target), at(1 + steps)).await {
                Ok(made) => break made.code().unwrap(),
                Err(error) => assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}"),
            }
            tokio::task::yield_now().await;
        };

        assert_eq!(&*store.find(&code).await.unwrap().unwrap().url, url);
        let of_url = listed(&store).await.into_iter().filter(|link| *link.url == url);

        assert_eq!(
            of_url.map(|link| link.code).collect::<Vec<_>>(),
            [code],
            "after {steps} steps"
        );
    }
}

async fn clicks_count_once_if_their_writer_crashes_between_any_two_steps(keyspace: &Keyspace) {
    let name = unique("links");
    let gate = Gate::new(&keyspace.url).await;
    let dying = open(gate.url(), &name).await;
    let other = open(&keyspace.url, &name).await;
    let codes = ["0000000", "0000001"].map(|code| Code::new(code).unwrap());

    let click = |code, hour| {
        (
            Click {
                code,
                hour,
                referrer: Referrer::direct(),
            },
            3,
        )
    };

    let clicks = vec![click(codes[0], 7), click(codes[0], 8), click(codes[1], 7)];
    for steps in 0.. {
        let first = Batch {
            writer: steps,
            number: 0,
            is_last: false,
            offered: 10,
            dropped: 1,
            clicks: clicks.clone(),
        };

        let last = Batch {
            number: 1,
            is_last: true,
            ..first.clone()
        };

        other.add(&first).await.unwrap();
        let added = gate.die_after(steps, Box::pin(dying.add(&last))).await;
        other.add(&last).await.unwrap();

        let batches = 2 * (steps + 1);
        let totals = other.totals().await.unwrap();
        assert_eq!(
            (totals.offered, totals.counted, totals.dropped),
            (10 * batches, 9 * batches, batches)
        );
        assert_eq!(totals.open_writers, 0);

        for (code, hours) in [(codes[0], 2), (codes[1], 1)] {
            let rows = other.clicks(&code, 0).await.unwrap();
            assert_eq!(rows.len(), hours);
            assert!(
                rows.iter().all(|row| row.clicks == 3 * batches),
                "after {steps} steps: {rows:?}"
            );
        }

        if added.is_some() {
            assert!(steps > 5, "{steps} steps");
            break;
        }
    }
}

async fn existing_tables_suffice_without_the_right_to_create_them_and_bad_names_are_refused(
    keyspace: &Keyspace,
) {
    let gate = Gate::new(&keyspace.url).await;
    let target = Target::new("https://example.com/").unwrap();
    let made = open(gate.url(), &unique("links"))
        .await
        .create(&new("ann", &target), at(1))
        .await;

    assert_matches!(made.unwrap(), Created::New(_));
    assert!(!gate.has_created(), "the tables were there");

    for name in ["", "a b", "a'; DROP TABLE short1_links", "{a}"] {
        let refused = CqlStore::open(connect(&keyspace.url).await, name)
            .await
            .unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Invalid, "{refused}");
    }
}
