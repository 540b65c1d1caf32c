//! Matches while patterns change.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
};

use pubsub::{__private::Routes, Pattern, Topic};
use testkit::SplitMix64;

const CHANGES: u64 = 5_000;

fn topic(text: &str) -> Topic {
    Topic::parse(text).unwrap()
}

fn pattern(text: &str) -> Pattern {
    Pattern::parse(text).unwrap()
}

fn found<T: Copy + Ord>(routes: &Routes<T>, text: &str) -> Vec<T> {
    let mut found = Vec::new();
    routes.for_each(&topic(text), |value| found.push(*value));
    found.sort_unstable();
    found
}

#[test]
fn what_stays_is_found_once_while_others_come_and_go() {
    let routes = Routes::new();
    let texts = ["a.b", "a.*", "a.>", ">"];
    texts.iter().for_each(|text| routes.insert(&pattern(text), 0));

    let ended = AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let topic = topic("a.b");
                while !ended.load(Ordering::Relaxed) {
                    let mut staying = 0;
                    let mut others = 0;
                    routes.for_each(&topic, |value| {
                        *(if *value == 0 { &mut staying } else { &mut others }) += 1;
                    });
                    assert_eq!(staying, texts.len());
                    assert!(others <= 2, "{others} were found, where two are there at most");
                }
            });
        }

        let writers = [1, 2].map(|value| {
            let routes = &routes;
            scope.spawn(move || {
                let mut random = SplitMix64(value);
                for _ in 0..CHANGES {
                    let pattern = pattern(random.of(&texts));
                    routes.insert(&pattern, value);
                    assert!(
                        found(routes, "a.b").contains(&value),
                        "it does not see what it inserted"
                    );
                    assert!(routes.remove(&pattern, &value));
                    assert!(!found(routes, "a.b").contains(&value), "it sees what it removed");
                }
            })
        });

        let results = writers.map(thread::ScopedJoinHandle::join);
        ended.store(true, Ordering::Relaxed);
        assert!(results.iter().all(Result::is_ok));
    });

    assert_eq!(routes.len(), texts.len());
}

#[test]
fn other_threads_see_a_change_as_soon_as_it_is_made() {
    let routes = Routes::new();
    let (tell, told) = mpsc::sync_channel(1);
    let (agree, agreed) = mpsc::sync_channel(1);

    thread::scope(|scope| {
        scope.spawn(|| {
            for expected in told {
                agree.send(found(&routes, "a") == expected).unwrap();
            }
        });

        for number in 0..CHANGES {
            routes.insert(&pattern("*"), number);
            tell.send(vec![number]).unwrap();
            assert_eq!(agreed.recv(), Ok(true), "{number} was not found");
            routes.remove(&pattern("*"), &number);
            tell.send(vec![]).unwrap();
            assert_eq!(agreed.recv(), Ok(true), "{number} was found");
        }

        drop(tell);
    });
}

#[test]
fn a_match_that_takes_long_holds_no_change_up() {
    let routes = Routes::new();
    routes.insert(&pattern("a"), 0);

    routes.for_each(&topic("a"), |_| {
        // Each change happens while the match above, and later those below, still read the patterns.
        for value in 1..10 {
            routes.insert(&pattern("a"), value);
            assert_eq!(found(&routes, "a"), (0..=value).collect::<Vec<_>>());
        }
        assert!(routes.remove(&pattern("a"), &5) && !routes.remove(&pattern("a"), &5));
    });

    assert_eq!(found(&routes, "a"), [0, 1, 2, 3, 4, 6, 7, 8, 9]);
}

#[test]
fn a_value_that_was_removed_is_dropped() {
    let routes = Routes::new();
    let value = Arc::new(());
    routes.insert(&pattern("a.>"), Arc::clone(&value));
    assert!(routes.remove(&pattern("a.>"), &value));
    assert_eq!((Arc::strong_count(&value), routes.is_empty()), (1, true));
}

#[test]
fn a_value_may_use_the_routes_when_it_is_dropped() {
    /// All values are equal.
    struct Leaving(Option<Arc<Routes<Arc<Leaving>>>>);

    impl PartialEq for Leaving {
        fn eq(&self, _: &Self) -> bool {
            true
        }
    }

    impl Drop for Leaving {
        fn drop(&mut self) {
            if let Some(routes) = &self.0 {
                routes.insert(&pattern("left"), Arc::new(Self(None)));
            }
        }
    }

    let routes = Arc::new(Routes::new());
    routes.insert(&pattern("a"), Arc::new(Leaving(Some(Arc::clone(&routes)))));
    assert!(routes.remove(&pattern("a"), &Arc::new(Leaving(None))));
    assert_eq!(routes.len(), 1);

    let mut has_left = false;
    routes.for_each(&topic("left"), |_| has_left = true);
    assert!(has_left);
}
