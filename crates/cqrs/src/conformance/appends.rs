//! Appended events are complete, and are at the returned positions.
//!
//! These are conformance cases. `fixture.store` and `fixture.other` are two handles on one store, as two
//! processes would have them.
//!
//! The number after the stream in an `append` is the version at which the stream must be. `expect_conflict`
//! returns the version that the store reports instead. `read` takes the version after which to read, and a
//! limit.

use super::{Case, Fixture, Text, expect_conflict, expect_ok, new_events, stream_id, texts};
use crate::NewEvents;

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        what_is_appended_is_read_as_it_was,
        versions_count_from_one,
        another_version_than_expected_changes_nothing,
        both_handles_know_the_version,
        nothing_appended_changes_nothing,
        an_event_stands_where_the_append_said,
        large_events_are_kept,
        names_of_streams_are_text,
        a_long_stream_is_read_in_parts,
        a_stream_that_is_not_there_is_empty,
    ]
}

async fn what_is_appended_is_read_as_it_was(fixture: Fixture) {
    let all = ["", "a", "-", "\0 and \u{1f980}", "it's \"quoted\""];
    fixture.append("a", 0, &all).await;
    let batch = expect_ok(fixture.store.read(&stream_id("a"), 0, 100).await);
    assert_eq!(texts(&batch), all);

    for event in batch.iter() {
        assert_eq!(
            (event.category(), event.key(), event.stream()),
            ("case", "a", "case-a")
        );
        assert_eq!((event.kind().name(), event.kind().version()), ("text", 1));
    }
}

async fn versions_count_from_one(fixture: Fixture) {
    assert_eq!(fixture.append("a", 0, &["1"]).await.version, 1);
    assert_eq!(fixture.append("a", 1, &["2", "3"]).await.version, 3);
    assert_eq!(fixture.append("b", 0, &["1"]).await.version, 1);

    let batch = expect_ok(fixture.store.read(&stream_id("a"), 0, 100).await);
    assert_eq!(
        batch.iter().map(|event| event.version()).collect::<Vec<_>>(),
        [1, 2, 3]
    );
}

async fn another_version_than_expected_changes_nothing(fixture: Fixture) {
    assert_eq!(
        expect_conflict(
            fixture
                .store
                .append(&stream_id("a"), 1, &new_events(&["x"], None))
                .await
        ),
        0
    );
    fixture.append("a", 0, &["1", "2"]).await;

    // The stream is at version 2. The last number is 2^53 - 1, the end of the range in which a double is
    // exact.
    for expected in [0, 1, 3, u64::MAX >> 11] {
        assert_eq!(
            expect_conflict(
                fixture
                    .store
                    .append(&stream_id("a"), expected, &new_events(&["x", "y"], None))
                    .await
            ),
            2
        );
    }

    assert_eq!(fixture.texts("a").await, ["1", "2"]);
    assert_eq!(fixture.append("a", 2, &["3"]).await.version, 3);
    // The logs of all shards have no event of the refused appends either.
    assert_eq!(fixture.logs().await.concat().len(), 3);
}

async fn both_handles_know_the_version(fixture: Fixture) {
    // The handles take turns, so each has to see the appends of the other.
    for version in 0..6 {
        let store = if version % 2 == 0 {
            &fixture.store
        } else {
            &fixture.other
        };
        expect_ok(
            store
                .append(&stream_id("a"), version, &new_events(&["x"], None))
                .await,
        );
    }

    for store in [&fixture.store, &fixture.other] {
        assert_eq!(
            expect_conflict(store.append(&stream_id("a"), 5, &new_events(&["x"], None)).await),
            6
        );
    }
}

async fn nothing_appended_changes_nothing(fixture: Fixture) {
    // An append without events still checks the version, and returns the end of the stream.
    let none = NewEvents::new();
    assert_eq!(
        expect_ok(fixture.store.append(&stream_id("a"), 0, &none).await).version,
        0
    );

    let last = fixture.append("a", 0, &["1", "2"]).await;
    assert_eq!(
        expect_ok(fixture.store.append(&stream_id("a"), 2, &none).await),
        last
    );
    assert_eq!(
        expect_conflict(fixture.store.append(&stream_id("a"), 1, &none).await),
        2
    );
    assert_eq!(fixture.append("a", 2, &["3"]).await.version, 3);
    assert_eq!(fixture.texts("a").await, ["1", "2", "3"]);
}

async fn an_event_stands_where_the_append_said(fixture: Fixture) {
    for (stream, texts) in [("a", ["1", "2"]), ("b", ["3", "4"]), ("c", ["5", "6"])] {
        let at = fixture.append(stream, 0, &texts).await;
        let batch = expect_ok(
            fixture
                .store
                // The position is that of the last appended event. `read_shard` starts after the given
                // number.
                .read_shard(at.position.shard, at.position.number - 1, 1)
                .await,
        );

        let event = batch.last().expect("there is an event at the position");
        assert_eq!(
            (event.position(), event.version(), event.key()),
            (at.position, at.version, stream)
        );
        assert_eq!(expect_ok(event.decode::<Text>()).0, texts[1]);
    }
}

async fn large_events_are_kept(fixture: Fixture) {
    let max = "x".repeat(NewEvents::MAX_BYTES);
    fixture.append("a", 0, &[&max, "small", &max]).await;
    let first = expect_ok(fixture.store.read(&stream_id("a"), 0, 100).await);
    assert_eq!(texts(&first)[0].len(), NewEvents::MAX_BYTES);
    assert_eq!(fixture.texts("a").await[1], "small");

    let too_large = [Text(format!("{max}x"))];
    assert!(NewEvents::new().add(&too_large, None).is_err());
}

async fn names_of_streams_are_text(fixture: Fixture) {
    let long = "n".repeat(400);
    // Names that a backend might confuse: by case, padding, quoting, Unicode normalization, wildcards or
    // truncation.
    let names = [
        "a",
        "A",
        "a ",
        "a-b",
        "a'; --",
        "\u{e4}",
        "a\u{308}",
        "%",
        "a*",
        &long,
        &long[1..],
    ];

    for name in names {
        fixture.append(name, 0, &[name]).await;
    }

    for name in names {
        assert_eq!(fixture.texts(name).await, [name]);
    }
}

async fn a_long_stream_is_read_in_parts(fixture: Fixture) {
    const EVENTS: u64 = 2_500;

    let all: Vec<String> = (1..=EVENTS).map(|n| n.to_string()).collect();
    for (at, part) in (0..).step_by(500).zip(all.chunks(500)) {
        let part: Vec<&str> = part.iter().map(String::as_str).collect();
        fixture.append("a", at, &part).await;
        // Events of another stream lie between the parts.
        fixture.append("b", at / 500, &["between"]).await;
    }

    for limit in [1, 7, 1_000, 5_000] {
        // Versions around multiples of 1,024, where a backend may have an entry in its index of a stream.
        for after in [0, 1, 1_023, 1_024, 1_025, 2_047, 2_048, EVENTS - 1] {
            let batch = expect_ok(fixture.store.read(&stream_id("a"), after, limit).await);
            // A store may return fewer events than the limit, but at least one.
            let count = EVENTS.min(after + limit as u64) - after;

            assert!(
                (1..=count).contains(&(batch.len() as u64)),
                "{limit} after {after}: {}",
                batch.len()
            );

            let expected = &all[after as usize..after as usize + batch.len()];
            assert_eq!(texts(&batch), expected, "{limit} after {after}");

            assert_eq!(
                batch.is_end(),
                after + batch.len() as u64 == EVENTS,
                "{limit} after {after}"
            );
        }
    }

    let beyond = expect_ok(fixture.store.read(&stream_id("a"), EVENTS, 10).await);
    assert!(beyond.is_empty() && beyond.is_end());
}

async fn a_stream_that_is_not_there_is_empty(fixture: Fixture) {
    fixture.append("a", 0, &["1"]).await;
    let batch = expect_ok(fixture.store.read(&stream_id("b"), 0, 10).await);
    assert!(batch.is_empty() && batch.is_end());
}
