//! Conformance cases for a `CheckpointStore`, whose *registers* are named values that are compared and
//! set by their revision.

use std::sync::Arc;

use tokio::task::JoinSet;

use super::{Case, Fixture, error_kind, expect_ok, with_timeout};
use crate::{
    ErrorKind, Retry,
    backend::{DynCheckpointStore, Register},
};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        a_register_keeps_what_was_written_last,
        a_write_over_another_revision_changes_nothing,
        of_writers_of_one_revision_one_wins,
    ]
}

async fn a_register_keeps_what_was_written_last(fixture: Fixture) {
    assert_eq!(expect_ok(fixture.registers.load("a").await), None);

    for (revision, value) in (0..).zip([&b"one"[..], b"", b"\0\xff"]) {
        assert_eq!(
            expect_ok(fixture.registers.save("a", revision, value.to_vec()).await),
            revision + 1
        );

        let register = Register {
            revision: revision + 1,
            value: value.into(),
        };
        assert_eq!(expect_ok(fixture.registers.load("a").await), Some(register));
    }

    // Names are case-sensitive.
    assert_eq!(expect_ok(fixture.registers.load("A").await), None);
}

async fn a_write_over_another_revision_changes_nothing(fixture: Fixture) {
    assert_eq!(
        error_kind(fixture.registers.save("a", 1, vec![1]).await),
        ErrorKind::Conflict
    );
    expect_ok(fixture.registers.save("a", 0, vec![2]).await);

    // The register is at revision 1, so an older and a newer one both fail.
    for revision in [0, 2] {
        assert_eq!(
            error_kind(fixture.registers.save("a", revision, vec![3]).await),
            ErrorKind::Conflict
        );
    }

    assert_eq!(
        expect_ok(fixture.registers.load("a").await).map(|register| register.value.to_vec()),
        Some(vec![2])
    );
}

async fn of_writers_of_one_revision_one_wins(fixture: Fixture) {
    for revision in 0..10 {
        let mut writers = JoinSet::new();
        for writer in 0..8 {
            writers.spawn(write_until_decided(
                Arc::clone(&fixture.registers),
                revision,
                writer,
            ));
        }
        let results = with_timeout("eight writers", writers.join_all()).await;

        let Some(stored) = expect_ok(fixture.registers.load("a").await) else {
            panic!("no writer has won")
        };
        assert_eq!(stored.revision, revision + 1);

        for (writer, has_won) in results {
            let is_stored = *stored.value == [writer];
            assert!(
                has_won.is_none_or(|has_won| has_won == is_stored),
                "{writer}: {has_won:?}, {stored:?}"
            );
        }
    }
}

/// Returns the writer, and whether it has won; `None` if it may have lost to an earlier attempt of its own.
///
/// Transactions that compete may end without a decision, as they do on Cassandra. The contract allows that.
async fn write_until_decided(
    registers: Arc<dyn DynCheckpointStore>,
    revision: u64,
    writer: u8,
) -> (u8, Option<bool>) {
    let mut is_in_doubt = false;
    loop {
        match registers.save("a", revision, vec![writer]).await {
            Ok(_) => return (writer, Some(true)),
            Err(error) if error.kind() == ErrorKind::Conflict => {
                return (writer, (!is_in_doubt).then_some(false));
            }
            Err(error) => {
                assert_ne!(error.retry(), Retry::Never, "{error}");
                is_in_doubt |= error.retry() == Retry::Ambiguous;
            }
        }
    }
}
