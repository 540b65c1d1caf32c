//! A command with an id is stored only once, for ever.
//!
//! These are conformance cases. `fixture.store` and `fixture.other` are two handles on one store, as two
//! processes would have them. The number in a call of `append` is the expected version of the stream.
//! `expect_repeated` returns the repeated command with its first result, and `expect_conflict` the actual
//! version of the stream.

use std::sync::Arc;

use super::{Case, Fixture, Text, expect_conflict, expect_ok, expect_repeated, new_events, stream_id};
use crate::{Aggregate, Aggregates, CommandError, CommandId, ErrorKind};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        a_repeated_command_gets_its_first_answer,
        a_command_is_known_after_others,
        a_command_belongs_to_its_stream,
        commands_of_one_append_are_told_apart,
        one_repeated_command_keeps_the_whole_append_out,
        what_was_refused_was_not_done,
        both_handles_know_a_command,
        events_that_a_state_cannot_take_are_not_stored,
    ]
}

/// The text so far. An event that makes it too long cannot be applied.
#[derive(Clone, Default)]
struct BoundedText(String);

impl Aggregate for BoundedText {
    const CATEGORY: &'static str = "case";
    type Command = &'static str;
    type Event = Text;
    type Error = ();

    fn handle(&self, text: &&'static str) -> Result<Vec<Text>, ()> {
        Ok(vec![Text((*text).to_owned())])
    }

    fn apply(&mut self, Text(text): &Text) {
        self.0 += text;
        assert!(self.0.len() <= 3, "a rule that `handle` forgot");
    }
}

async fn a_repeated_command_gets_its_first_answer(fixture: Fixture) {
    let command = CommandId(7);
    let events = new_events(&["1", "2"], Some(command));
    let first = expect_ok(fixture.store.append(&stream_id("a"), 0, &events).await);

    // The expected version does not matter.
    for expected in [0, 2, 9] {
        assert_eq!(
            expect_repeated(fixture.store.append(&stream_id("a"), expected, &events).await),
            (command, first)
        );
    }

    assert_eq!(fixture.texts("a").await, ["1", "2"]);
    assert_eq!(
        expect_ok(fixture.store.find(&stream_id("a"), command).await),
        Some(first)
    );
}

/// The store remembers every command of a stream, not only the latest.
async fn a_command_is_known_after_others(fixture: Fixture) {
    let mut first_results = Vec::new();
    for n in 0..50 {
        let events = new_events(&["x"], Some(CommandId(u128::MAX - n)));
        first_results.push(expect_ok(
            fixture
                .store
                .append(&stream_id("a"), first_results.len() as u64, &events)
                .await,
        ));
    }

    for (n, first) in (0..).zip(first_results) {
        assert_eq!(
            expect_ok(
                fixture
                    .store
                    .find(&stream_id("a"), CommandId(u128::MAX - n))
                    .await
            ),
            Some(first)
        );
    }

    assert_eq!(
        expect_ok(fixture.store.find(&stream_id("a"), CommandId(0)).await),
        None
    );
}

/// Commands with equal ids in different streams are different commands.
async fn a_command_belongs_to_its_stream(fixture: Fixture) {
    let command = Some(CommandId(7));
    expect_ok(
        fixture
            .store
            .append(&stream_id("a"), 0, &new_events(&["1"], command))
            .await,
    );
    assert_eq!(
        expect_ok(fixture.store.find(&stream_id("b"), CommandId(7)).await),
        None
    );
    expect_ok(
        fixture
            .store
            .append(&stream_id("b"), 0, &new_events(&["1"], command))
            .await,
    );
}

async fn commands_of_one_append_are_told_apart(fixture: Fixture) {
    let mut events = new_events(&["1", "2"], Some(CommandId(1)));
    expect_ok(events.add(&[Text("3".to_owned())], None));
    expect_ok(events.add(&[Text("4".to_owned())], Some(CommandId(2))));
    // One append cannot have the same command twice.
    assert!(events.add(&[Text("5".to_owned())], Some(CommandId(1))).is_err());

    let last = expect_ok(fixture.store.append(&stream_id("a"), 0, &events).await);
    let one = expect_ok(fixture.store.find(&stream_id("a"), CommandId(1)).await)
        .expect("the first command is known");
    let two = expect_ok(fixture.store.find(&stream_id("a"), CommandId(2)).await)
        .expect("the second command is known");
    // `find` returns the last event of a command: the second event of the append, and the fourth.
    assert_eq!((one.version, two), (2, last));
    assert_eq!(one.position.number + 2, two.position.number);
}

async fn one_repeated_command_keeps_the_whole_append_out(fixture: Fixture) {
    expect_ok(
        fixture
            .store
            .append(&stream_id("a"), 0, &new_events(&["1"], Some(CommandId(1))))
            .await,
    );

    // Command 2 is new, but shares an append with the repeated command 1. Neither is stored.
    let mut events = new_events(&["2"], Some(CommandId(2)));
    expect_ok(events.add(&[Text("3".to_owned())], Some(CommandId(1))));
    assert_eq!(
        expect_repeated(fixture.store.append(&stream_id("a"), 1, &events).await).0,
        CommandId(1)
    );
    assert_eq!(fixture.texts("a").await, ["1"]);
    assert_eq!(
        expect_ok(fixture.store.find(&stream_id("a"), CommandId(2)).await),
        None
    );
}

/// An append that fails with a conflict does not record its command, which can therefore be sent again.
async fn what_was_refused_was_not_done(fixture: Fixture) {
    let events = new_events(&["1"], Some(CommandId(1)));
    assert_eq!(
        expect_conflict(fixture.store.append(&stream_id("a"), 5, &events).await),
        0
    );
    assert_eq!(
        expect_ok(fixture.store.find(&stream_id("a"), CommandId(1)).await),
        None
    );
    expect_ok(fixture.store.append(&stream_id("a"), 0, &events).await);
}

async fn both_handles_know_a_command(fixture: Fixture) {
    let events = new_events(&["1"], Some(CommandId(1)));
    let first = expect_ok(fixture.store.append(&stream_id("a"), 0, &events).await);
    assert_eq!(
        expect_ok(fixture.other.find(&stream_id("a"), CommandId(1)).await),
        Some(first)
    );
    assert_eq!(
        expect_repeated(fixture.other.append(&stream_id("a"), 1, &events).await).1,
        first
    );
}

/// An event on which `Aggregate::apply` panics is not stored, and does no harm to other commands.
async fn events_that_a_state_cannot_take_are_not_stored(fixture: Fixture) {
    let aggregates = Aggregates::<BoundedText, _>::new(&fixture.store);
    let send = |text| {
        let aggregates = aggregates.clone();
        tokio::spawn(async move { aggregates.execute("a", text).await.map(|result| result.version) })
    };

    // `apply` panics on the second command. The valid ones, which are sent at the same time, still succeed.
    let sent = [send("1"), send("too long"), send("2")];
    // The task of the command that panics has no result, and gets version 0 here.
    let mut versions = Vec::new();
    for sent in sent {
        versions.push(
            sent.await
                .map_or(0, |version| version.unwrap_or_else(|_| panic!("it was refused"))),
        );
    }

    versions.sort_unstable();
    // The valid commands have the versions 1 and 2, in either order.
    assert_eq!(versions, [0, 1, 2]);
    // The stream still works, and the state has only the three valid characters.
    assert!(send("3").await.is_ok_and(|version| matches!(version, Ok(3))));
    assert_eq!(expect_ok(aggregates.current("a").await).state.0.len(), 3);

    // Bypass the aggregate, and store such an event in stream `b`. Each load of that stream must then fail
    // with an error that names it, and must not panic.
    fixture.append("b", 0, &["1", "too long"]).await;
    let other = Aggregates::<BoundedText, Arc<_>>::new(&fixture.other);

    for _ in 0..2 {
        let Err(CommandError::Failed(error)) = other.execute("b", "2").await else {
            panic!("it was done")
        };
        assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
        assert!(error.to_string().contains("case-b"), "{error}");
    }
}
