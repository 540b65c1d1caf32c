//! What errors repeat of their input, and how their retry class is treated.

use std::io;

use backends::Error;
use service::{Problem, PublicUrl, Role, ownership::is_locked, request};

#[test]
fn errors_repeat_at_most_100_characters_of_huge_input() {
    let huge = "x".repeat(4 << 20);
    let json = request::json::<u64>(format!("\"{huge}\"").as_bytes()).unwrap_err();
    assert!(json.detail().contains("expected u64 at line 1"), "{json}");

    for text in [
        json.to_string(),
        request::form(huge.as_bytes(), &["id"]).unwrap_err().to_string(),
        huge.parse::<Role>().unwrap_err().to_string(),
        PublicUrl::parse(&huge).unwrap_err().to_string(),
    ] {
        assert!(!text.contains(&huge[..101]), "{} bytes", text.len());
    }
}

#[test]
fn a_problem_does_not_show_the_class() {
    let problem = Problem::from(Error::permanent("there is no such seat"));
    assert_eq!(problem.detail(), "there is no such seat");
}

#[test]
fn a_lock_is_found_behind_a_class() {
    for (kind, expected) in [
        (io::ErrorKind::WouldBlock, true),
        (io::ErrorKind::NotFound, false),
    ] {
        let error = Error::permanent("cannot open").with_source(io::Error::from(kind));
        assert_eq!(is_locked(&error), expected);
    }
}
