//! What the errors of this crate mean to a handler that returns them, and how much of their input they quote.

use std::{error, io, sync::Arc};

use anyhow::anyhow;
use cqrs::{
    AppendError, Appended, CommandError, CommandId, Error, ErrorKind, EventError, HandlerError, RetryClass,
    StreamId,
};

use crate::link::MINUTE;

/// Checks that the error has this class and text, by itself and inside wrappers that skip it in the source chain.
#[track_caller]
fn assert_means<E>(error: impl Fn() -> E, class: RetryClass, text: &str)
where
    E: error::Error + Send + Sync + 'static,
{
    let wrapped: [HandlerError; 5] = [
        error().into(),
        anyhow!(error()).into(),
        Box::new(error()).into(),
        Arc::new(error()).into(),
        io::Error::other(error()).into(),
    ];

    for error in wrapped {
        assert_eq!((error.class(), error.to_string().as_str()), (class, text));
    }
}

#[test]
fn a_rejected_command_is_a_refusal() {
    let refused = || CommandError::Refused("sold out");

    assert_means(refused, RetryClass::Refused, "sold out");
    assert_means(|| Error::from(refused()), RetryClass::Refused, "sold out");
    assert_eq!(Error::from(refused()).kind(), ErrorKind::Invalid);
}

#[test]
fn a_failed_command_or_append_has_the_class_of_its_error() {
    let no = || Error::transient("no");

    for (error, class, text) in [
        (no(), RetryClass::Transient, "no"),
        (no().with_retry_after(MINUTE), RetryClass::Postponed(MINUTE), "no"),
        (Error::permanent("no"), RetryClass::Refused, "no"),
        (
            no().with_source(Error::permanent("never")),
            RetryClass::Transient,
            "no: never",
        ),
    ] {
        let failed = || CommandError::<&str>::Failed(error.clone());
        assert_means(failed, class, text);
        assert_means(|| AppendError::Failed(error.clone()), class, text);
        assert_eq!(Error::from(failed()).kind(), error.kind());
    }
}

#[test]
fn a_conflict_is_transient_and_a_duplicate_is_permanent_but_no_refusal() {
    let conflict = || AppendError::Conflict { version: 3 };
    assert_means(conflict, RetryClass::Transient, &conflict().to_string());

    let repeated = || AppendError::Repeated {
        command: CommandId(1),
        first: Appended::default(),
    };
    assert_means(repeated, RetryClass::Permanent, &repeated().to_string());
}

#[test]
fn an_unreadable_event_is_permanent() {
    let unreadable = || EventError::new("cut short");

    assert_means(unreadable, RetryClass::Permanent, "cut short");
    assert_means(
        || Error::from(unreadable()),
        RetryClass::Permanent,
        "event read: cut short (corrupt)",
    );
}

#[test]
fn an_error_does_not_repeat_an_input_of_megabytes() {
    let huge = "x".repeat(4 << 20);

    for text in [
        StreamId::new("order", &huge).unwrap_err().to_string(),
        StreamId::new(&format!("a-{huge}"), "ann")
            .unwrap_err()
            .to_string(),
        EventError::unknown(&huge, 1).to_string(),
        #[cfg(feature = "json")]
        cqrs::json::decode::<u64>(format!("{huge:?}").as_bytes())
            .unwrap_err()
            .to_string(),
    ] {
        assert!(text.len() < 300, "{} bytes", text.len());
    }
}
