//! Metadata comes back with its event, and changes nothing else.
//!
//! These are conformance cases. `fixture.store` and `fixture.other` are two handles on one store, as two
//! processes would have them.

use futures_util::future::join_all;

use super::{Case, Fixture, Text, expect_ok, stream_id};
use crate::{Aggregate, Aggregates, CommandId, Metadata, NewEvents, backend::Batch};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        metadata_comes_back_with_its_event,
        the_largest_metadata_fits_beside_the_largest_event,
        concurrent_commands_keep_their_own_metadata,
    ]
}

/// Stores the text of each command twice.
#[derive(Clone, Default)]
struct Echo;

impl Aggregate for Echo {
    const CATEGORY: &'static str = "case";
    type Command = String;
    type Event = Text;
    type Error = &'static str;

    fn handle(&self, text: &String) -> Result<Vec<Text>, &'static str> {
        Ok(vec![Text(text.clone()); 2])
    }

    fn apply(&mut self, _: &Text) {}
}

async fn metadata_comes_back_with_its_event(fixture: Fixture) {
    let ann = Metadata::new()
        .with("user", "ann")
        .with("why", "\u{ff}\0\n")
        .with("", "");
    let bob = Metadata::new().with("user", "bob");
    let none = Metadata::new();

    let texts = ["1", "", "3", "4", "5", "6"].map(|text| Text(text.to_owned()));
    let events: Vec<_> = texts
        .into_iter()
        .zip([&none, &ann, &none, &bob, &none, &none].map(Clone::clone))
        .collect();

    // The first append mixes events with and without metadata. The second has no metadata at all.
    append(&fixture, 0, &events[..5]).await;
    let shard = append(&fixture, 5, &events[5..]).await;

    // A read may begin and end within an append.
    for after in 0..events.len() {
        assert_eq!(read_stream(&fixture, after as u64).await, events[after..]);
        assert_eq!(
            read_log(&fixture, shard, after as u64, events.len() - after).await,
            events[after..]
        );
        assert_eq!(
            read_log(&fixture, shard, after as u64, 1).await,
            events[after..=after]
        );
    }
}

async fn the_largest_metadata_fits_beside_the_largest_event(fixture: Fixture) {
    // The other 4 bytes are the format, the name, and two terminators.
    let largest = Metadata::new().with("a", "x".repeat(Metadata::MAX_BYTES - 4));
    let mut events = vec![(Text(String::new()), largest.clone()); 80];
    events.push((Text("x".repeat(NewEvents::MAX_BYTES)), largest));

    let shard = append(&fixture, 0, &events).await;

    // Not `assert_eq`, which would print megabytes.
    assert!(
        read_stream(&fixture, 0).await == events,
        "the stream has other events"
    );
    assert!(
        read_log(&fixture, shard, 0, events.len()).await == events,
        "the log has other events"
    );
}

async fn concurrent_commands_keep_their_own_metadata(fixture: Fixture) {
    let echoes = Aggregates::<Echo, _>::new(&fixture.store);
    // The text of each command is the name of its user, so an event shows which metadata it must have. User 0
    // has none.
    let metadata_for = |user: &str| {
        if user == "0" {
            Metadata::new()
        } else {
            Metadata::new().with("user", user)
        }
    };

    let commands = (0..8).map(|number| {
        let user = number.to_string();
        let echoes = echoes.with_metadata(&metadata_for(&user));
        async move { expect_ok(echoes.execute_once(CommandId(number), "a", user).await) }
    });

    join_all(commands).await;

    // Repeating a command with other metadata must store nothing.
    let repeated = echoes
        .with_metadata(&metadata_for("other"))
        .execute_once(CommandId(1), "a", "1".to_owned())
        .await;
    assert!(expect_ok(repeated).repeated);

    let events = read_stream(&fixture, 0).await;
    // Two events for each of the eight commands.
    assert_eq!(events.len(), 16);

    for (Text(user), metadata) in events {
        assert_eq!(metadata, metadata_for(&user));
    }
}

/// Appends to the stream `a`, which must have `expected` events so far, and returns its shard.
async fn append(fixture: &Fixture, expected: u64, events: &[(Text, Metadata)]) -> u32 {
    let mut new_events = NewEvents::new();
    for (text, metadata) in events {
        expect_ok(new_events.add_with_metadata(std::slice::from_ref(text), None, metadata));
    }

    expect_ok(fixture.store.append(&stream_id("a"), expected, &new_events).await)
        .position
        .shard
}

/// Reads the stream `a` to its end through the second handle, without the first `after` events.
async fn read_stream(fixture: &Fixture, after: u64) -> Vec<(Text, Metadata)> {
    let mut events = Vec::new();
    loop {
        let batch = expect_ok(
            fixture
                .other
                .read(&stream_id("a"), after + events.len() as u64, 1_000)
                .await,
        );
        if batch.is_empty() {
            return events;
        }
        events.extend(decode(&batch));
    }
}

/// Reads `count` events of the log of a shard through the second handle, without the first `after` ones.
async fn read_log(fixture: &Fixture, shard: u32, after: u64, count: usize) -> Vec<(Text, Metadata)> {
    let mut events = Vec::new();
    while events.len() < count {
        let batch = expect_ok(
            fixture
                .other
                .read_shard(shard, after + events.len() as u64, count - events.len())
                .await,
        );

        assert!(
            !batch.is_empty(),
            "the log ends after {} of {count} events",
            events.len()
        );

        events.extend(decode(&batch));
    }

    events
}

fn decode(batch: &Batch) -> impl Iterator<Item = (Text, Metadata)> {
    batch
        .iter()
        .map(|event| (expect_ok(event.decode()), expect_ok(event.metadata())))
}
