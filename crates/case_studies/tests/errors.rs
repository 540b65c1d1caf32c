//! What the errors of the four services repeat of their input, and what they mean to a handler that returns them.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::time::Duration;

use backends::{Backend, Error, HandlerError, RetryClass};
use exchange::{Exchange, Gateway, Setup, Venue};
use leaderboard::{Batch, Calendar, Entry, Options, Period, Seasons, Settings};
use notification::{Category, Channel, Faults, Quiet, Recipients, Recurrence, Schedule, Zone};
use rate_limiter::{Clock, WallClock};
use url_shortener::{CreateError, CreateRequest, Memory, Numbering, Shortener, Target};

#[tokio::test]
async fn huge_names_of_an_exchange_are_refused_in_short_errors() {
    let huge = "x".repeat(4 << 20);
    let bus = pubsub::Memory::new();
    let setup = Setup {
        traders: 1,
        symbols: vec!["ACME".into()],
        max_price: 100,
        cash: 0,
        shares: 0,
    };
    let mut exchange = Exchange::new(setup).unwrap();

    assert_short_refusal(exchange.add_symbol(&format!("{huge} ")));
    assert_short_refusal(Venue::open(bus.clone(), &huge, exchange).await);
    assert_short_refusal(Gateway::open(bus, "main", &huge, Duration::from_secs(1)).await);
}

#[tokio::test]
async fn huge_names_and_ids_of_a_leaderboard_are_refused_in_short_errors() {
    let huge = "x".repeat(4 << 20);
    let backend = Backend::open("memory:").await.unwrap();
    let boards = leaderboard::open(&backend, "boards").await.unwrap();
    let (settings, options) = (Settings::default(), Options::default());

    assert_short_refusal(
        boards
            .save_with_options(&huge, &settings, &options, WallClock.now())
            .await,
    );
    assert_short_refusal(
        boards
            .remove_participant("game", Seasons::At(WallClock.now()), &huge)
            .await,
    );
    assert_short_refusal(Calendar::new(Period::Day, &huge));

    for (id, name) in [(&*huge, None), ("ann", Some(&*huge))] {
        assert_short_refusal(Batch::default().push(Entry { id, points: 1, name }));
    }
}

#[tokio::test]
async fn huge_names_and_times_of_notifications_are_refused_in_short_errors() {
    let huge = "x".repeat(4 << 20);
    let recipients = Recipients::new([Category::new(&huge)]).unwrap();

    assert_short_refusal(recipients.find_or_add(&huge).await);
    assert_short_refusal(recipients.category(&format!("{huge}y")));
    assert_short_refusal(huge.parse::<Channel>());
    assert_short_refusal(huge.parse::<Faults>());
    assert_short_refusal(huge.parse::<Recurrence>());
    assert_short_refusal(Zone::named(&huge));
    assert_short_refusal(Quiet::new(&huge, "07:00", Zone::UTC));
    assert_short_refusal(Schedule::parse(&huge, Zone::UTC));
}

#[cfg(feature = "http")]
#[test]
fn templates_with_huge_names_of_an_exchange_are_refused_in_short_errors() {
    use notification::{Content, Template, Templates};

    let huge = "x".repeat(4 << 20);
    let template = |text: &str| Template {
        name: huge.as_str().into(),
        subject: "".into(),
        text: text.into(),
        html: None,
    };

    assert_short_refusal(Templates::new([template(""), template("")]));
    assert_short_refusal(Templates::new([template("{{")]));

    let templates = Templates::new([template(&["{{", &huge, "}}"].concat())]).unwrap();
    let mut content = Content::message("", "");
    content.template = huge.as_str().into();
    assert_short_refusal(templates.render(&content));
}

#[cfg(feature = "channels")]
#[test]
fn a_huge_sender_is_refused_in_a_short_error() {
    use notification::{Email, Links, Templates};

    let recipients = Recipients::new([Category::new("news")]).unwrap().into();
    let templates = Templates::new([]).unwrap().into();
    let links = Links::new("https://shop.example", [1; 32]);
    let (url, from) = ("smtp://mail.example", "x".repeat(4 << 20));

    assert_short_refusal(Email::new(url, &from, recipients, templates, links));
}

#[tokio::test]
async fn a_link_that_cannot_be_created_is_refused_in_a_short_error() {
    let huge = "x".repeat(4 << 20);
    let long = &huge[..4_000];
    let shortener = Shortener::builder(Memory::new(Numbering::Sequential))
        .refuse("short.example")
        .build();
    let create = async |url: &str, alias: Option<&str>| {
        shortener
            .create(CreateRequest {
                url,
                alias,
                ..CreateRequest::default()
            })
            .await
    };

    for url in [format!("https://example.com/{huge}"), format!("{long}:page")] {
        assert_short_error(RetryClass::Permanent, Target::new(&url));
        assert_short_error(RetryClass::Permanent, create(&url, None).await);
    }
    assert_short_error(
        RetryClass::Permanent,
        create(&format!("https://{long}.short.example/"), None).await,
    );
    assert_short_error(
        RetryClass::Permanent,
        create("https://example.com/", Some(&huge)).await,
    );

    let _ = create("https://example.com/a", Some("summer")).await.unwrap();
    assert_short_error(
        RetryClass::Permanent,
        create("https://example.com/b", Some("summer")).await,
    );
}

#[test]
fn a_failure_of_the_store_of_links_keeps_its_class() {
    for error in [Error::transient("down"), Error::permanent("too large")] {
        let class = error.class();
        assert_eq!(HandlerError::from(CreateError::Store(error)).class(), class);
    }
}

/// Checks that an error about huge input is short, and that a handler which returns it is not called again.
#[track_caller]
fn assert_short_refusal<T, E: Into<HandlerError>>(result: Result<T, E>) {
    assert_short_error(RetryClass::Refused, result);
}

#[track_caller]
fn assert_short_error<T, E: Into<HandlerError>>(class: RetryClass, result: Result<T, E>) {
    let error: HandlerError = result.err().unwrap().into();
    let text = error.to_string();

    assert!(!text.contains(&"x".repeat(101)), "{} bytes", text.len());
    assert!(!text.contains("a retry"), "{text}");
    assert_eq!(error.class(), class, "{text}");
}
