//! What a reactor stores besides its checkpoint: its lease, parked and postponed streams, the stamp that reveals
//! a restored store, the calls that were running when it stopped, and the event that keeps crashing it.

use std::{
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};

use backends::{ErrorKind, HandlerError, HandlerResult};
use cqrs::{CommandIds, EventHandler, Reactor, Recorded, backend::CheckpointStore};

use super::{
    event_metadata::{BELLS, ring},
    event_stores::Store,
    reactor_ids::{IdRecorder, append},
};
use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::{CENTURY, DAY, DEADLINE, QUIET_PERIOD, SECOND, holds_within, let_pass, until},
};

/// The key and the length of the streams whose calls were cut off. The progress lists them for different
/// reasons: one is catching up after a retry, and the others have many or few events behind the running call.
const INTERRUPTED: [(&str, u8); 3] = [("behind", 3), ("long", 105), ("short", 3)];

/// After this many crashes in a row, the next owner parks the event.
const CRASHES: usize = 5;

/// What a handler does with an event.
enum Response {
    Succeed,
    Fail,
    Park,
    Postpone(Duration),
    Hang,
}

/// A handler that records the key and the version of each call, and responds by a script.
#[derive(Clone)]
struct Handler {
    /// Gets the key of the event, and the versions of all calls for that key, including this one.
    script: fn(&str, &[u64]) -> Response,
    calls: Arc<Mutex<Vec<(String, u64)>>>,
}

pub(super) fn kinds() -> Vec<Kind> {
    let media = Medium::BACKENDS;
    let crashes =
        Kind::new("reactor_crashes", "20bfd517", media, check_crashes).written_by(write_deadly_event);
    vec![
        Kind::new("reactor_waiting_streams", "fb6b33f9", media, check_waiting).written_by(write_waiting),
        Kind::new("reactor_lease", "fb6b33f9", media, check_lease).written_by(write_lease),
        Kind::new("reactor_lease_during_a_call", "fd2aaba8", media, check_busy_lease)
            .written_by(write_busy_lease),
        Kind::new("reactor_postponements", "fd2aaba8", media, check_postponements)
            .written_by(write_postponements),
        Kind::new("reactor_interrupted_calls", "dc2530bf", media, check_interrupted)
            .written_by(write_interrupted),
        (0..CRASHES).fold(crashes, |kind, _| kind.written_by(crash)),
    ]
}

async fn write_waiting(location: &Location) -> Result {
    let store = cqrs::open(&location.backend, BELLS).await?;
    let handler = Handler::new(|key, _| match key {
        "postponed" => Response::Postpone(CENTURY),
        "parked" => Response::Park,
        _ => Response::Succeed,
    });

    let reactor = Reactor::builder("ears")
        .start_at_end()
        .start(&store, &store, handler)
        .await?;
    for key in ["heard", "postponed", "parked"] {
        ring(&store, key).await?;
    }
    until("two streams wait", async || {
        (reactor.parked().len(), reactor.waiting().len()) == (1, 1)
    })
    .await?;
    Ok(reactor.close().await?)
}

async fn check_waiting(location: &Location) -> Result {
    let store = cqrs::open(&location.backend, BELLS).await?;
    let handler = Handler::succeeding();
    let reactor = Reactor::builder("ears")
        .start(&store, &store, handler.clone())
        .await?;
    until("the reactor has the lease", async || reactor.is_owner()).await?;

    reactor.replay().await?;
    assert_eq!(
        handler.keys(),
        ["parked"],
        "the other stream is postponed for a century"
    );

    assert!(reactor.retry("bell-postponed").await?);
    until("the postponed stream is retried", async || {
        handler.keys().len() == 2
    })
    .await?;
    assert_eq!(handler.keys(), ["parked", "postponed"]);
    Ok(reactor.close().await?)
}

#[expect(clippy::mem_forget, reason = "a killed process runs no destructors")]
async fn write_lease(location: &Location) -> Result {
    let store = cqrs::open(&location.backend, BELLS).await?;
    let builder = Reactor::builder("owned").start_at_end().lease(DAY);
    let owner = builder.start(&store, &store, Handler::succeeding()).await?;

    until("the reactor has the lease", async || owner.is_owner()).await?;
    std::mem::forget(owner);
    Ok(())
}

async fn check_lease(location: &Location) -> Result {
    assert_stands_by(&cqrs::open(&location.backend, BELLS).await?, "owned").await
}

#[expect(clippy::mem_forget, reason = "a killed process runs no destructors")]
async fn write_busy_lease(location: &Location) -> Result {
    let store = cqrs::open(&location.backend, "knocks").await?;
    append(&store, "once", 1).await?;

    let handler = Handler::new(|_, _| Response::Hang);
    let owner = Reactor::builder("busy")
        .start_at_beginning()
        .start(&store, &store, handler.clone())
        .await?;
    until("the handler is called", async || !handler.keys().is_empty()).await?;
    std::mem::forget(owner);

    // Gives the lease another owner, so that it is not renewed, and a duration of a day. The rest stays.
    let register = "reactor-lease/busy";
    until("the lease is prolonged", async || {
        let lease = store.load(register).await.unwrap().unwrap();
        let mut value = lease.value.to_vec();
        value[1] ^= 1;
        value[17..21].copy_from_slice(&u32::try_from(DAY.as_millis()).unwrap().to_le_bytes());
        store.save(register, lease.revision, value).await.is_ok()
    })
    .await
}

async fn check_busy_lease(location: &Location) -> Result {
    assert_stands_by(&cqrs::open(&location.backend, "knocks").await?, "busy").await
}

/// A standby has to watch a lease for its whole duration before it takes over. The stored ones last a day.
async fn assert_stands_by(store: &Store, name: &str) -> Result {
    let handler = Handler::succeeding();
    let standby = Reactor::builder(name)
        .start(store, store, handler.clone())
        .await?;

    let takes_over = holds_within(QUIET_PERIOD, async || standby.is_owner()).await;
    assert!(!takes_over, "the stored lease was ignored");
    assert_eq!(handler.keys(), [""; 0]);
    Ok(standby.close().await?)
}

/// Returns a store, and one that stands for it after a restore: it has an equal event at the same position.
async fn original_and_restored(location: &Location) -> Result<(Store, Store)> {
    let original = cqrs::open(&location.backend, "gongs").await?;
    Ok((original, cqrs::open(&location.backend, "gongs-restored").await?))
}

async fn write_postponements(location: &Location) -> Result {
    let (store, restored) = original_and_restored(location).await?;
    assert_eq!(
        append(&store, "once", 1).await?,
        append(&restored, "once", 1).await?
    );
    assert_eq!(IdRecorder::new("watch").run(&store, &store).await?.len(), 1);

    let handler = Handler::new(|_, versions| match versions.len() {
        1 => Response::Postpone(SECOND / 100),
        _ => Response::Postpone(CENTURY),
    });
    let reactor = Reactor::builder("sleeper")
        .start_at_beginning()
        .start(&store, &store, handler.clone())
        .await?;
    until("the event is postponed twice", async || handler.keys().len() == 2).await?;
    let_pass(SECOND).await;
    Ok(reactor.close().await?)
}

async fn check_postponements(location: &Location) -> Result {
    let (store, restored) = original_and_restored(location).await?;
    check_restore_is_noticed(&store, &restored).await?;

    let handler = Handler::new(|_, _| Response::Postpone(SECOND / 100));
    let builder = Reactor::builder("sleeper").max_postponements(2);
    let reactor = builder.start(&store, &store, handler.clone()).await?;
    reactor.ready(DEADLINE).await?;

    let [(_, waiting)] = &reactor.waiting()[..] else {
        panic!("expected one postponed stream: {:?}", reactor.waiting());
    };
    let reason = waiting.reason();
    assert!(
        reason.starts_with("busy") && !reason.contains(char::is_control),
        "{reason:?}"
    );

    assert!(reactor.retry("chime-once").await?);
    until("the stream is parked", async || reactor.parked().len() == 1).await?;
    assert_eq!(
        handler.keys().len(),
        1,
        "the two stored postponements were not counted"
    );
    Ok(reactor.close().await?)
}

async fn check_restore_is_noticed(store: &Store, restored: &Store) -> Result {
    let reactor = Reactor::builder("watch")
        .start(restored, store, Handler::succeeding())
        .await?;
    until("the reactor notices the restore", async || {
        let health = reactor.health().await;
        health.is_err_and(|error| error.kind() == ErrorKind::Corrupt)
    })
    .await?;
    let _ = reactor.close().await;

    let calls = IdRecorder::new("watch").run(store, store).await?;
    assert!(calls.is_empty(), "an event was handled again: {calls:?}");
    Ok(())
}

async fn write_interrupted(location: &Location) -> Result {
    let store = cqrs::open(&location.backend, "peals").await?;
    for (key, length) in INTERRUPTED {
        append(&store, key, length).await?;
    }

    let handler = Handler::new(|key, versions| match (key, versions) {
        ("behind", [1]) => Response::Fail,
        (_, [.., 2]) => Response::Hang,
        _ => Response::Succeed,
    });
    let builder = Reactor::builder("ringer").start_at_beginning().drain(SECOND / 10);
    let reactor = builder.start(&store, &store, handler.clone()).await?;

    until("each stream hangs at its second event", async || {
        INTERRUPTED
            .iter()
            .all(|(key, _)| handler.versions(key).ends_with(&[2]))
    })
    .await?;
    assert!(reactor.close().await.is_err());
    Ok(())
}

async fn check_interrupted(location: &Location) -> Result {
    let store = cqrs::open(&location.backend, "peals").await?;
    let handler = Handler::succeeding();
    let reactor = Reactor::builder("ringer")
        .start(&store, &store, handler.clone())
        .await?;

    for (key, length) in INTERRUPTED {
        let has_ended = async || handler.versions(key).contains(&u64::from(length));
        until(&format!("the stream {key} is handled"), has_ended).await?;
    }
    reactor.close().await?;

    for (key, length) in INTERRUPTED {
        let expected: Vec<_> = (2..=u64::from(length)).collect();
        assert_eq!(handler.versions(key), expected, "{key}");
    }
    Ok(())
}

async fn write_deadly_event(location: &Location) -> Result {
    append(&cqrs::open(&location.backend, "tolls").await?, "deadly", 2).await?;
    Ok(())
}

#[expect(clippy::mem_forget, reason = "a killed process runs no destructors")]
async fn crash(location: &Location) -> Result {
    let store = cqrs::open(&location.backend, "tolls").await?;
    let handler = Handler::new(|_, _| Response::Hang);
    let builder = Reactor::builder("mortal").start_at_beginning().lease(SECOND);
    let owner = builder.start(&store, &store, handler.clone()).await?;

    until("the handler is called", async || !handler.keys().is_empty()).await?;
    std::mem::forget(owner);
    Ok(())
}

/// The event is parked only if all stored crashes count, including the last one, which no owner has seen yet.
async fn check_crashes(location: &Location) -> Result {
    let store = cqrs::open(&location.backend, "tolls").await?;
    append(&store, "harmless", 1).await?;

    let handler = Handler::succeeding();
    let reactor = Reactor::builder("mortal")
        .start(&store, &store, handler.clone())
        .await?;
    until("both streams have had their turn", async || {
        reactor.parked().len() + handler.keys().len() >= 2
    })
    .await?;
    assert_eq!(handler.keys(), ["harmless"]);

    let (stream, parked) = reactor.parked().remove(0);
    assert_eq!(stream.as_str(), "chime-deadly");
    assert!(parked.reason().contains("keeps ending"), "{parked:?}");

    assert!(reactor.retry("chime-deadly").await?);
    until("the stream is retried", async || {
        handler.versions("deadly") == [1, 2]
    })
    .await?;
    Ok(reactor.close().await?)
}

impl Handler {
    fn new(script: fn(&str, &[u64]) -> Response) -> Self {
        Self {
            script,
            calls: Arc::default(),
        }
    }

    fn succeeding() -> Self {
        Self::new(|_, _| Response::Succeed)
    }

    fn keys(&self) -> Vec<String> {
        let calls = self.calls.lock().unwrap();
        calls.iter().map(|(key, _)| key.clone()).collect()
    }

    fn versions(&self, key: &str) -> Vec<u64> {
        let calls = self.calls.lock().unwrap();
        let for_key = calls.iter().filter(|(other, _)| other == key);
        for_key.map(|(_, version)| *version).collect()
    }
}

impl EventHandler for Handler {
    async fn handle(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        let key = event.key();
        self.calls.lock().unwrap().push((key.to_owned(), event.version()));

        match (self.script)(key, &self.versions(key)) {
            Response::Succeed => Ok(()),
            Response::Fail => Err(HandlerError::transient("busy")),
            Response::Park => Err(HandlerError::permanent("cannot be handled")),
            Response::Postpone(delay) => Err(HandlerError::transient("busy").with_retry_after(delay)),
            Response::Hang => pending().await,
        }
    }
}
