//! The syntax of topics and patterns, and which patterns match which topics.

use pubsub::{ErrorKind, Pattern, Retry, Topic};

/// Pairs of patterns and topics. Every backend gives the same result.
const TABLE: [(&str, &[&str], &[&str]); 12] = [
    ("foo", &["foo"], &["fo", "fooo", "Foo", "foo.bar"]),
    (
        "foo.bar",
        &["foo.bar"],
        &["foo", "foo.bar.baz", "foo.baz", "foobar"],
    ),
    ("*", &["foo", "fo*"], &["foo.bar"]),
    ("foo.*", &["foo.bar"], &["foo", "foo.bar.baz", "fool.bar"]),
    ("*.bar", &["foo.bar"], &["bar", "foo.foo.bar", "foo.bar.bar"]),
    (
        "foo.*.baz",
        &["foo.bar.baz"],
        &["foo.baz", "foo.bar.bar.baz", "foo.bar.bar"],
    ),
    ("*.*", &["foo.bar"], &["foo", "foo.bar.baz"]),
    (">", &["foo", "foo.bar", "foo.bar.baz"], &[]),
    (
        "foo.>",
        &["foo.bar", "foo.bar.baz"],
        &["foo", "fool.bar", "bar.foo"],
    ),
    ("*.>", &["foo.bar", "foo.bar.baz"], &["foo"]),
    (
        "foo.*.>",
        &["foo.bar.baz", "foo.bar.baz.foo"],
        &["foo", "foo.bar"],
    ),
    ("fo*.ba>", &["fo*.ba>"], &["foo.bar", "fo.ba"]),
];

fn topic(text: &str) -> Topic {
    Topic::parse(text).unwrap()
}

fn pattern(text: &str) -> Pattern {
    Pattern::parse(text).unwrap()
}

#[test]
fn wildcards_stand_for_whole_tokens() {
    for (text, matching, others) in TABLE {
        for name in matching {
            assert!(
                pattern(text).matches(&topic(name)),
                "{text} does not match {name}"
            );
        }

        for name in others {
            assert!(!pattern(text).matches(&topic(name)), "{text} matches {name}");
        }
    }
}

#[test]
fn what_is_no_name_is_refused() {
    let long = "a".repeat(256);
    let deep = ["a"; 33].join(".");

    let neither = [
        ("", "is empty"),
        (".", "has an empty token"),
        ("a..b", "has an empty token"),
        (".a", "has an empty token"),
        ("a.", "has an empty token"),
        ("a b", "has white space"),
        ("a.\u{a0}", "has white space"),
        ("a\n", "has white space or a control character"),
        ("a\0", "control character"),
        (long.as_str(), "is longer than 255 bytes"),
        (deep.as_str(), "has more than 32 tokens"),
    ];

    for (text, reason) in neither {
        refused(Topic::parse(text), reason);
        refused(Pattern::parse(text), reason);
    }

    for text in ["*", ">", "a.*", "*.a", "a.*.b", "a.>"] {
        refused(Topic::parse(text), "wildcard");
        assert_eq!(pattern(text).as_str(), text);
    }

    for text in [">.a", "a.>.b", ">.>"] {
        refused(Pattern::parse(text), "before its end");
    }
}

#[track_caller]
fn refused<T: std::fmt::Debug>(result: pubsub::Result<T>, reason: &str) {
    let error = result.unwrap_err();
    assert_eq!((error.kind(), error.retry()), (ErrorKind::Invalid, Retry::Never));

    let text = error.to_string();
    assert!(
        text.contains(reason) && !text.contains('\n') && text.len() < 180,
        "{text}"
    );
}

#[test]
fn the_longest_names_are_names() {
    let long = "é".repeat(127);
    assert_eq!(topic(&long).as_str(), long);
    let deep = ["a"; 32].join(".");
    assert_eq!(topic(&deep).tokens().count(), 32);
    assert!(pattern(&format!("{}.>", ["*"; 31].join("."))).matches(&topic(&deep)));
}

#[test]
fn names_have_parts_and_an_order() {
    let name = topic("orders.eu.created");
    assert_eq!(name.tokens().collect::<Vec<_>>(), ["orders", "eu", "created"]);
    assert_eq!(
        (name.first_token(), topic("orders").first_token()),
        ("orders", "orders")
    );
    assert_eq!(pattern("*.eu").first_token(), "*");

    assert_eq!(
        (name.to_string(), format!("{name:?}")),
        (
            name.as_str().to_owned(),
            r#"Topic("orders.eu.created")"#.to_owned()
        )
    );

    assert!(topic("a") < topic("b") && pattern("a") < pattern("b"));
    assert_eq!("a.b".parse::<Topic>().unwrap(), Topic::try_from("a.b").unwrap());
    assert_eq!(
        "a.*".parse::<Pattern>().unwrap(),
        Pattern::try_from("a.*").unwrap()
    );
}

#[test]
fn a_topic_is_the_pattern_of_itself() {
    let name = topic("a.b");
    let own = Pattern::from(name.clone());
    assert!(own.is_literal() && own.matches(&name) && own == pattern("a.b"));
    assert!(!pattern("a.*").is_literal() && !pattern("a.>").is_literal() && pattern("a*.>b").is_literal());
}

#[test]
fn an_error_quotes_only_the_beginning_of_huge_input() {
    for huge in ["x".repeat(4 << 20), "x.".repeat(1 << 20) + "x"] {
        for error in [
            huge.parse::<Topic>().unwrap_err(),
            huge.parse::<Pattern>().unwrap_err(),
            huge.parse::<pubsub::Overflow>().unwrap_err(),
        ] {
            let text = error.to_string();
            assert!(text.len() < 300, "{} bytes", text.len());
            assert!(
                text.contains(&huge[..100]) && !text.contains(&huge[..101]),
                "{text}"
            );
        }
    }
}
