//! The guarantees of every store.

use std::{assert_matches, collections::HashSet, future::poll_fn, pin::pin, sync::Arc, task::Poll};

use testkit::{Backend, Test, Trials, block_on, tests};
use url_shortener::{Code, Created, DynStore, IdempotencyKey, Memory, Numbering, Target, backend::NewLink};

use super::stores::{DAY, at, on_every_store};

const NOW: u64 = 1_800_000_000;

pub(crate) fn trials() -> Trials {
    let suite = on_every_store![
        an_owner_has_one_code_for_a_url_unless_another_is_requested,
        what_was_removed_or_has_expired_leads_nowhere_and_its_code_is_never_given_out_again,
        an_alias_is_claimed_once_and_never_meets_a_code,
        a_request_that_is_repeated_is_answered_as_before_for_a_day,
        a_request_that_was_cut_off_anywhere_is_answered_when_it_comes_again,
        links_are_listed_by_owner_the_newest_first_page_by_page,
        a_closed_store_says_so,
    ];

    let suite = suite.and(
        tests![|test, _| block_on(test());
            a_code_in_use_as_an_alias_is_skipped,
            many_codes_at_once_lead_where_each_does,
        ]
        .on(Backend::Memory, Test::setup()),
    );
    suite.into()
}

pub(crate) fn new<'a>(owner: &'a str, target: &'a Target<'a>) -> NewLink<'a> {
    NewLink {
        owner,
        target,
        alias: None,
        expires: None,
        unique: false,
        request: None,
    }
}

async fn make(store: &Arc<dyn DynStore>, new: &NewLink<'_>) -> Created {
    store.create(new, at(NOW)).await.unwrap()
}

async fn an_owner_has_one_code_for_a_url_unless_another_is_requested(store: Arc<dyn DynStore>) {
    let target = Target::new("https://example.com/a").unwrap();
    let other = Target::new("https://example.com/b").unwrap();

    let Created::New(code) = make(&store, &new("ann", &target)).await else {
        panic!("it is new")
    };

    assert_eq!(make(&store, &new("ann", &target)).await, Created::Same(code));
    let mut codes = HashSet::from([code]);
    for new in [
        new("ben", &target),
        new("", &target),
        new("ann", &other),
        NewLink {
            unique: true,
            ..new("ann", &target)
        },
        NewLink {
            unique: true,
            ..new("ann", &target)
        },
        NewLink {
            expires: Some(at(NOW + DAY)),
            ..new("ann", &target)
        },
    ] {
        let Created::New(code) = make(&store, &new).await else {
            panic!("{new:?}")
        };

        assert_eq!(code.as_str().len(), 7);
        assert!(codes.insert(code), "{code} was given out twice");

        let link = store.find(&code).await.unwrap().unwrap();
        assert_eq!((&*link.owner, &*link.url), (new.owner, new.target.as_str()));
        assert_eq!((link.created, link.expires), (at(NOW), new.expires));
    }

    assert_eq!(make(&store, &new("ann", &target)).await, Created::Same(code));
}

async fn what_was_removed_or_has_expired_leads_nowhere_and_its_code_is_never_given_out_again(
    store: Arc<dyn DynStore>,
) {
    let target = Target::new("https://example.com/").unwrap();
    let code = make(&store, &new("ann", &target)).await.code().unwrap();
    assert!(
        !store.remove(&code, "ben").await.unwrap(),
        "the link has another owner"
    );
    assert!(store.find(&code).await.unwrap().unwrap().is_live(at(NOW)));
    assert!(store.remove(&code, "ann").await.unwrap());
    assert!(!store.remove(&code, "ann").await.unwrap(), "it is gone");

    let link = store.find(&code).await.unwrap().unwrap();
    assert!(link.is_removed && link.url.is_empty() && !link.is_live(at(0)));

    let Created::New(next) = make(&store, &new("ann", &target)).await else {
        panic!("it is new")
    };

    assert_ne!(next, code);

    let expires = Some(at(NOW + 60));
    let short = make(
        &store,
        &NewLink {
            expires,
            ..new("ann", &target)
        },
    )
    .await
    .code()
    .unwrap();

    let link = store.find(&short).await.unwrap().unwrap();
    assert!(link.is_live(at(NOW + 59)) && !link.is_live(at(NOW + 60)) && !link.is_removed);
    assert_eq!(
        store.find(&Code::new("unknown-one").unwrap()).await.unwrap(),
        None
    );
    assert_eq!(store.find(&Code::new("zzzzzzz").unwrap()).await.unwrap(), None);
}

async fn an_alias_is_claimed_once_and_never_meets_a_code(store: Arc<dyn DynStore>) {
    let target = Target::new("https://example.com/1").unwrap();
    let other = Target::new("https://example.com/2").unwrap();

    let named = |owner, target, alias: &str| NewLink {
        alias: Code::new(alias),
        ..new(owner, target)
    };

    for alias in ["summer-sale", "careers"] {
        let code = Code::new(alias).unwrap();
        assert_eq!(
            make(&store, &named("ann", &target, alias)).await,
            Created::New(code)
        );

        assert_eq!(
            make(&store, &named("ann", &target, alias)).await,
            Created::Same(code),
            "asked again"
        );

        assert_eq!(
            make(&store, &named("ann", &other, alias)).await,
            Created::AliasTaken
        );
        assert_eq!(
            make(&store, &named("ben", &target, alias)).await,
            Created::AliasTaken
        );
        assert_eq!(store.find(&code).await.unwrap().unwrap().code, code);
        assert!(store.remove(&code, "ann").await.unwrap());

        assert_eq!(
            make(&store, &named("ann", &target, alias)).await,
            Created::AliasTaken,
            "it was his"
        );
    }

    // A link with an alias is not the shared link of its URL.
    assert_matches!(make(&store, &new("ann", &target)).await, Created::New(_));

    let code = make(&store, &new("ann", &other)).await.code().unwrap();
    assert_eq!(
        make(&store, &named("ben", &target, code.as_str())).await,
        Created::AliasTaken
    );
}

/// Codes are sequential, so that the test knows the next ones.
async fn a_code_in_use_as_an_alias_is_skipped() {
    let store: Arc<dyn DynStore> = Arc::new(Memory::new(Numbering::Sequential));
    let target = Target::new("https://example.com/").unwrap();

    // Far enough ahead to be outside the blocks that were already taken.
    let chosen = Numbering::Sequential.code(100).unwrap();
    let named = NewLink {
        alias: Some(chosen),
        ..new("ann", &target)
    };

    assert_eq!(make(&store, &named).await, Created::New(chosen));
    let unique = NewLink {
        unique: true,
        ..new("ann", &target)
    };

    let mut codes = HashSet::new();
    for _ in 0..200 {
        assert!(codes.insert(make(&store, &unique).await.code().unwrap()));
    }

    assert!(!codes.contains(&chosen) && codes.contains(&Numbering::Sequential.code(101).unwrap()));
    // The first number belongs to the link with the alias, which is not reachable by the code of its number.
    assert_eq!(store.find(&Code::new("0000000").unwrap()).await.unwrap(), None);
    assert_eq!(store.find(&chosen).await.unwrap().unwrap().code, chosen);
}

async fn many_codes_at_once_lead_where_each_does() {
    let store = Memory::new(Numbering::Sequential);
    let urls: Vec<String> = (0..150)
        .map(|number| format!("https://example.com/{number}"))
        .collect();

    let mut codes: Vec<Code> = (urls.iter().enumerate())
        .map(|(index, url)| {
            let target = Target::new(url).unwrap();
            let (alias, expires) = match index {
                7 => (Code::new("an-alias"), None),
                90 => (None, Some(at(NOW + 1))),
                _ => (None, None),
            };

            store
                .create_now(
                    &NewLink {
                        alias,
                        expires,
                        ..new("ann", &target)
                    },
                    at(NOW),
                )
                .unwrap()
                .code()
                .unwrap()
        })
        .collect();

    assert!(
        url_shortener::backend::Store::remove(&store, &codes[20], "ann")
            .await
            .unwrap()
    );

    // Codes of numbers without a link, or whose link has an alias.
    codes.extend(["zzzzzzz", "0000007", "nobody"].map(|code| Code::new(code).unwrap()));
    let mut told = Vec::new();
    store.resolve_each(&codes, at(NOW + 2), |index, url| told.push((index, url)));

    let expected = (0..153).map(|index| {
        (
            index,
            urls.get(index)
                .filter(|_| ![20, 90].contains(&index))
                .map(String::as_str),
        )
    });

    assert!(told.iter().copied().eq(expected), "{told:?}");
}

async fn a_request_that_is_repeated_is_answered_as_before_for_a_day(store: Arc<dyn DynStore>) {
    let target = Target::new("https://example.com/").unwrap();
    let ask = |owner, key, digest| {
        let request = Some(IdempotencyKey { key, digest });
        NewLink {
            unique: true,
            request,
            ..new(owner, &target)
        }
    };

    let first = make(&store, &ask("ann", "k1", 1)).await;
    assert_matches!(first, Created::New(_));
    assert_eq!(make(&store, &ask("ann", "k1", 1)).await, first);
    assert_eq!(
        make(&store, &ask("ann", "k1", u64::MAX)).await,
        Created::RequestDiffers
    );
    assert_ne!(make(&store, &ask("ann", "k2", 1)).await, first);
    assert_ne!(make(&store, &ask("ben", "k1", 1)).await, first);

    let late = store.create(&ask("ann", "k1", 1), at(NOW + DAY)).await.unwrap();
    assert!(matches!(late, Created::New(_)) && late != first);
}

/// The output of a future, or `None` if it has to wait more than `waits` times. It is then dropped, as in a
/// process that dies.
pub(crate) async fn cut_off<T>(future: impl Future<Output = T>, waits: usize) -> Option<T> {
    let mut future = pin!(future);
    let mut left = waits;
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(done) => Poll::Ready(Some(done)),
        Poll::Pending if left == 0 => Poll::Ready(None),
        Poll::Pending => {
            left -= 1;
            Poll::Pending
        }
    })
    .await
}

async fn a_request_that_was_cut_off_anywhere_is_answered_when_it_comes_again(store: Arc<dyn DynStore>) {
    let target = Target::new("https://example.com/").unwrap();
    for waits in 0.. {
        let mut are_done = true;
        for kind in ["unique", "named", "named-and-ending"] {
            let name = format!("{kind}-{waits}");
            let ask = |second| NewLink {
                alias: Code::new(&name).filter(|_| kind != "unique"),
                expires: (kind == "named-and-ending").then(|| at(second + 60)),
                unique: true,
                request: Some(IdempotencyKey { key: "k", digest: 1 }),
                ..new(&name, &target)
            };

            let first = cut_off(store.create(&ask(NOW), at(NOW)), waits).await;
            let made = store.create(&ask(NOW + 5), at(NOW + 5)).await.unwrap();
            let code = made.code().unwrap_or_else(|| panic!("{name}: {made:?}"));
            let listed = store.list(&name, None, 10).await.unwrap();

            assert_eq!(
                listed.iter().map(|link| link.code).collect::<Vec<_>>(),
                [code],
                "{name}"
            );

            are_done &= first.is_some();
        }

        if are_done {
            break;
        }
    }
}

async fn links_are_listed_by_owner_the_newest_first_page_by_page(store: Arc<dyn DynStore>) {
    let mut codes = Vec::new();
    for number in 0..7 {
        let text = format!("https://example.com/{number}");
        let target = Target::new(&text).unwrap();
        let alias = (number == 3).then(|| Code::new("the-third").unwrap());
        let new = NewLink {
            alias,
            ..new("ann", &target)
        };

        codes.insert(0, make(&store, &new).await.code().unwrap());
        let _ = make(&store, &self::new("ben", &target)).await;
    }

    store.remove(&codes.remove(2), "ann").await.unwrap();
    let mut listed = Vec::new();
    loop {
        let page = store.list("ann", listed.last(), 4).await.unwrap();
        if page.is_empty() {
            break;
        }
        listed.extend(page.iter().map(|link| link.code));
    }

    assert_eq!(listed, codes);
    let his = store.list("ben", None, 1).await.unwrap()[0].code;

    assert!(
        store
            .list("ann", Some(&his), 10)
            .await
            .unwrap()
            .iter()
            .all(|link| &*link.owner == "ann")
    );

    assert!(store.list("nobody", None, 10).await.unwrap().is_empty());
}

async fn a_closed_store_says_so(store: Arc<dyn DynStore>) {
    store.health().await.unwrap();
    store.close().await.unwrap();
    let error = store.find(&Code::new("0000000").unwrap()).await.unwrap_err();
    assert_eq!(error.kind(), backends::ErrorKind::Closed, "{error}");
}
