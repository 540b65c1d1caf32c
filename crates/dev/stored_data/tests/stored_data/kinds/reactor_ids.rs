//! The ids that a reactor derives from an event, for its messages and commands. With other ids, the effects of
//! a stored event would happen twice.
//!
//! A reactor has to get the same ids if it begins with the first event, if it retries a parked event, and if it
//! has taken over from an earlier release. Up to 0.1.2, the ids follow from the event's position alone. The ids
//! of later events also depend on the stamp.

use std::{
    fmt,
    sync::{Arc, Mutex},
};

use backends::{HandlerError, HandlerResult};
use cqrs::{
    CommandId, CommandIds, EventHandler, EventStore, Memory, NewEvents, Position, Reactor, Recorded,
    StreamId, backend::CheckpointStore,
};
use serde::{Deserialize, Serialize};

use super::{
    event_metadata::{BELLS, DOORS},
    event_stores::Store,
};
use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::{DEADLINE, until},
};

/// A reactor that began with the first event.
const FRESH: &str = "scribe";
/// A reactor that has taken over the progress of 0.1.2.
const UPGRADED: &str = "heir";

/// The indexes of the commands whose ids are recorded.
const COMMANDS: [u16; 3] = [0, 1, u16::MAX];

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Chime {
    Struck { times: u8 },
}

cqrs::json_event!(Chime { Struck = "struck" 1 });

/// One call of a handler. As text, it is a line of a file in `ids`.
#[derive(Clone, Debug)]
pub(super) struct Call {
    reactor: &'static str,
    key: String,
    position: Position,
    stamp: u64,
    message: String,
    commands: [CommandId; 3],
}

/// Records its calls.
#[derive(Clone)]
pub(super) struct IdRecorder {
    reactor: &'static str,
    /// Whether it parks the streams whose keys begin with `parked`.
    parks: bool,
    calls: Arc<Mutex<Vec<Call>>>,
}

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind::new(
            "reactor_ids_by_position",
            "f462ecbf",
            Medium::BACKENDS,
            check_by_position,
        )
        .last_written_by("fb6b33f9"),
        Kind::new("reactor_ids", "fd2aaba8", Medium::BACKENDS, check).written_by(write),
    ]
}

/// Begins a stream with `count` events, and returns the position of the last.
pub(super) async fn append(store: &Store, key: &str, count: u8) -> Result<Position> {
    let chimes: Vec<_> = (0..count).map(|times| Chime::Struck { times }).collect();
    let mut events = NewEvents::new();
    events.add(&chimes, None)?;
    Ok(store
        .append(&StreamId::new("chime", key)?, 0, &events)
        .await?
        .position)
}

/// On PostgreSQL, appends an event through the function for other drivers, which leaves the stamp to the table.
async fn append_by_sql(location: &Location, key: &str) -> Result {
    if location.medium != Medium::Postgres {
        return Ok(());
    }

    let payload = r#"convert_to('{"Struck":{"times":0}}', 'UTF8')"#;
    let arguments =
        format!("'chimes', 'chime-{key}', 0, ARRAY['struck'], ARRAY[1::bigint], ARRAY[{payload}]");
    let connection = location.postgres().connection().await?;
    let statement = format!("SELECT patterns.event_append1({arguments})");
    Ok(connection.batch_execute(&statement).await?)
}

fn ids_file(location: &Location) -> String {
    format!("ids/{}", location.medium.name())
}

fn lines<'a>(calls: impl IntoIterator<Item = &'a Call>) -> Vec<String> {
    calls.into_iter().map(Call::to_string).collect()
}

async fn check_by_position(location: &Location) -> Result {
    let mut names = vec![DOORS];
    if location.release.has_format_of("fb6b33f9") {
        names.push(BELLS);
    }

    for name in names {
        let store = cqrs::open(&location.backend, name).await?;
        let calls = IdRecorder::new(FRESH).run_from_start(&store).await?;
        assert!(!calls.is_empty(), "{name} has no events");
        assert!(calls.iter().all(Call::has_ids_by_position), "{name}: {calls:#?}");
    }
    Ok(())
}

async fn write(location: &Location) -> Result {
    let store = cqrs::open(&location.backend, "chimes").await?;

    // The progress that 0.1.2 stores after this event: the format, the round, and the checkpoint.
    let checkpoint = append(&store, "seen", 1).await?.to_string();
    let length = u32::try_from(checkpoint.len())?.to_le_bytes();
    let progress = [&[1][..], &0_u64.to_le_bytes(), &length, checkpoint.as_bytes()].concat();
    store.save(&format!("reactor/{UPGRADED}"), 0, progress).await?;

    // That release may have begun the first of these events, but not the second.
    let upgraded = IdRecorder::new(UPGRADED).parking();
    append(&store, "parked-early", 1).await?;
    upgraded.run(&store, &store).await?;
    append(&store, "parked-late", 1).await?;
    let of_upgraded = upgraded.run(&store, &store).await?;
    let by_position: Vec<_> = of_upgraded.iter().map(Call::has_ids_by_position).collect();
    assert_eq!(by_position, [true, false]);

    append(&store, "thrice", 3).await?;
    for key in 0..8 {
        append(&store, &key.to_string(), 1).await?;
    }
    append_by_sql(location, "by-sql").await?;
    let of_fresh = IdRecorder::new(FRESH).parking().run(&store, &store).await?;
    assert!(of_fresh.len() >= 14 && !of_fresh.iter().any(Call::has_ids_by_position));

    let lines = lines(of_upgraded.iter().chain(&of_fresh));
    location.write(&ids_file(location), lines.join("\n") + "\n")
}

async fn check(location: &Location) -> Result {
    let store = cqrs::open(&location.backend, "chimes").await?;
    let file = location.read_text(&ids_file(location))?;
    let recorded = |reactor: &str, key_prefix: &str| -> Vec<&str> {
        let start = format!("{reactor} {key_prefix}");
        file.lines().filter(|line| line.starts_with(&start)).collect()
    };

    let from_start = IdRecorder::new(FRESH).run_from_start(&store).await?;
    assert_eq!(
        lines(&from_start),
        recorded(FRESH, ""),
        "the ids from the first event on"
    );

    let retried = IdRecorder::new(FRESH).run(&store, &store).await?;
    assert_eq!(
        lines(&retried),
        recorded(FRESH, "parked"),
        "the ids of parked events"
    );

    let upgraded = IdRecorder::new(UPGRADED).run(&store, &store).await?;
    let retried = upgraded.iter().filter(|call| call.key.starts_with("parked"));
    assert_eq!(lines(retried), recorded(UPGRADED, ""), "the ids after an upgrade");

    append(&store, "new", 1).await?;
    append_by_sql(location, "new-by-sql").await?;
    let new = IdRecorder::new(FRESH).run(&store, &store).await?;
    assert!(!new.is_empty());
    for call in new {
        assert!(
            call.key.starts_with("new") && !call.has_ids_by_position(),
            "{call}"
        );
    }
    Ok(())
}

impl Call {
    fn has_ids_by_position(&self) -> bool {
        let commands = COMMANDS.map(|index| CommandId::following(self.reactor, self.position, index));
        self.message == self.position.to_string() && self.commands == commands
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} at {}", self.reactor, self.key, self.position)?;
        write!(f, " stamp {:016x} message {} commands", self.stamp, self.message)?;
        self.commands
            .iter()
            .try_for_each(|id| write!(f, " {:032x}", id.0))
    }
}

impl IdRecorder {
    pub(super) fn new(reactor: &'static str) -> Self {
        Self {
            reactor,
            parks: false,
            calls: Arc::default(),
        }
    }

    fn parking(self) -> Self {
        Self { parks: true, ..self }
    }

    /// Runs the reactor until it has had all events. Returns all calls so far, sorted and without repetitions.
    pub(super) async fn run(&self, store: &Store, progress: &Store) -> Result<Vec<Call>> {
        let reactor = Reactor::builder(self.reactor)
            .start_at_beginning()
            .start(store, progress, self.clone())
            .await?;
        reactor.ready(DEADLINE).await?;
        until("no stream waits", async || {
            reactor.waiting().is_empty() && (self.parks || reactor.parked().is_empty())
        })
        .await?;
        reactor.close().await?;

        let mut calls = self.calls.lock().unwrap().clone();
        calls.sort_by_key(Call::to_string);
        calls.dedup_by_key(|call| call.to_string());
        Ok(calls)
    }

    async fn run_from_start(&self, store: &Store) -> Result<Vec<Call>> {
        let no_progress: Store = Arc::new(Memory::new());
        self.run(store, &no_progress).await
    }
}

impl EventHandler for IdRecorder {
    async fn handle(&self, event: &Recorded<'_>, ids: CommandIds<'_>) -> HandlerResult {
        self.calls.lock().unwrap().push(Call {
            reactor: self.reactor,
            key: event.key().to_owned(),
            position: event.position(),
            stamp: event.stamp().unwrap_or(0),
            message: ids.message().to_string(),
            commands: COMMANDS.map(|index| ids.command(index)),
        });

        if self.parks && event.key().starts_with("parked") {
            return Err(HandlerError::permanent("cannot be handled"));
        }
        Ok(())
    }
}
