//! Concurrent requests get one code for each owner and URL, and no code is assigned twice.

use std::{
    collections::HashSet,
    env,
    sync::{Arc, Barrier},
    thread,
};

use testkit::{Trials, tests};
use url_shortener::{Code, Created, DynStore, Key, Memory, Numbering, Target, backend::NewLink};

use super::{
    store::new,
    stores::{at, on_every_store},
};

pub(crate) fn trials() -> Trials {
    let suite = on_every_store![concurrent_requests_for_a_url_get_one_code_from_every_store,];

    let suite = suite.and(tests![
        concurrent_requests_for_a_url_get_one_code,
        a_code_and_an_alias_are_never_the_same,
    ]);
    suite.into()
}

/// Set `URL_SHORTENER_ROUNDS=10000` for the long test.
fn rounds() -> usize {
    env::var("URL_SHORTENER_ROUNDS").map_or(200, |rounds| rounds.parse().unwrap())
}

fn concurrent_requests_for_a_url_get_one_code() {
    const RACERS: usize = 64;

    let store = Memory::new(Numbering::Scattered(Key::random()));
    let rounds = rounds();
    let start = Barrier::new(RACERS);

    let race = || {
        let mut answers = Vec::with_capacity(rounds);
        for round in 0..rounds {
            let url = format!("https://example.com/{round}");
            let target = Target::new(&url).unwrap();
            start.wait();
            answers.push(store.create_now(&new("ann", &target), at(1)).unwrap());
        }

        answers
    };

    let answers: Vec<Vec<Created>> = thread::scope(|scope| {
        let racers: Vec<_> = (0..RACERS).map(|_| scope.spawn(race)).collect();
        racers.into_iter().map(|racer| racer.join().unwrap()).collect()
    });

    let mut codes = HashSet::new();
    for round in 0..rounds {
        let codes_of_round: HashSet<Code> =
            answers.iter().map(|racer| racer[round].code().unwrap()).collect();
        assert_eq!(codes_of_round.len(), 1, "round {round}");

        let winners = answers
            .iter()
            .filter(|racer| matches!(racer[round], Created::New(_)))
            .count();
        assert_eq!(winners, 1, "round {round}");
        codes.extend(codes_of_round);
    }

    assert_eq!(codes.len(), rounds);
}

async fn concurrent_requests_for_a_url_get_one_code_from_every_store(store: Arc<dyn DynStore>) {
    for round in 0..10 {
        let ask = |store: Arc<dyn DynStore>| async move {
            let url = format!("https://example.com/{round}");
            let target = Target::new(&url).unwrap();

            store
                .create(&new("ann", &target), at(1))
                .await
                .unwrap()
                .code()
                .unwrap()
        };

        let racers: Vec<_> = (0..64).map(|_| tokio::spawn(ask(Arc::clone(&store)))).collect();
        let mut codes = HashSet::new();
        for racer in racers {
            codes.insert(racer.await.unwrap());
        }

        assert_eq!(codes.len(), 1);
    }
}

/// One thread claims aliases that are about to become codes. Each text goes to the first of the two.
fn a_code_and_an_alias_are_never_the_same() {
    const LINKS: u64 = 20_000;

    let store = Memory::new(Numbering::Sequential);
    let target = Target::new("https://example.com/").unwrap();
    let start = Barrier::new(2);

    let (codes, aliases) = thread::scope(|scope| {
        let codes = scope.spawn(|| {
            start.wait();
            let unique = NewLink {
                unique: true,
                ..new("ann", &target)
            };
            let make = || store.create_now(&unique, at(1)).unwrap().code().unwrap();
            (0..LINKS).map(|_| make()).collect::<HashSet<Code>>()
        });

        let aliases = scope.spawn(|| {
            start.wait();
            let mut aliases = HashSet::new();
            while store.numbers() < LINKS {
                let alias = Numbering::Sequential.code(store.numbers() + 2);
                let made = store
                    .create_now(
                        &NewLink {
                            alias,
                            ..new("ben", &target)
                        },
                        at(1),
                    )
                    .unwrap();

                aliases.extend(made.code());
            }

            aliases
        });

        (codes.join().unwrap(), aliases.join().unwrap())
    });

    assert_eq!(codes.len() as u64, LINKS);
    assert_eq!(codes.intersection(&aliases).count(), 0);

    for code in codes.iter().chain(&aliases) {
        assert_eq!(store.resolve(code, at(2)), Some("https://example.com/"), "{code}");
    }
}
