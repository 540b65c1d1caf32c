//! A store that loses responses: each command is still executed once, and its outcome is found.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use cqrs::{
    Aggregates, AppendError, Appended, Checkpoint, CommandId, Error, ErrorKind, EventStore, Feed, Memory,
    NewEvents, Polling, Result, StreamId,
    backend::{Batch, Capability, DynCheckpointStore},
};
use testkit::SplitMix64;
use tokio::task::JoinSet;

use crate::bank::{Account, BankCommand};

/// Half of its appends time out, and half of those have been executed.
#[derive(Clone, Debug)]
struct Doubtful {
    store: Memory,
    count: Arc<AtomicU64>,
}

impl Doubtful {
    /// Returns a random number from 0 to 3.
    fn chance(&self) -> u64 {
        SplitMix64(self.count.fetch_add(1, Ordering::Relaxed)).below(4)
    }
}

fn lost() -> Error {
    Error::new(ErrorKind::Timeout, "doubtful", "append", "no answer")
}

impl Feed for Doubtful {
    fn capability(&self) -> Capability {
        Capability::new("doubtful", 1)
    }

    async fn read_shard(&self, shard: u32, after: u64, limit: usize) -> Result<Batch> {
        self.store.read_shard(shard, after, limit).await
    }

    async fn wait_for_events(&self, seen: &Checkpoint, polling: Polling) -> Result<()> {
        self.store.wait_for_events(seen, polling).await
    }

    fn known_end(&self, _: u32) -> Option<u64> {
        None
    }

    async fn health(&self) -> Result<()> {
        self.store.health().await
    }

    async fn close(&self) -> Result<()> {
        self.store.close().await
    }
}

impl EventStore for Doubtful {
    async fn append(
        &self,
        stream: &StreamId,
        expected: u64,
        events: &NewEvents,
    ) -> Result<Appended, AppendError> {
        tokio::task::yield_now().await;

        match self.chance() {
            0 => Err(lost().into()),
            1 => {
                let _ = self.store.append(stream, expected, events).await;
                Err(lost().into())
            }
            _ => self.store.append(stream, expected, events).await,
        }
    }

    async fn read(&self, stream: &StreamId, after: u64, limit: usize) -> Result<Batch> {
        self.store.read(stream, after, limit).await
    }

    async fn find(&self, stream: &StreamId, command: CommandId) -> Result<Option<Appended>> {
        if self.chance() == 0 {
            Err(lost())
        } else {
            self.store.find(stream, command).await
        }
    }

    fn registers(&self) -> Arc<dyn DynCheckpointStore> {
        self.store.registers()
    }
}

/// Two services change one aggregate. The paused clock skips their pauses.
#[tokio::test(start_paused = true)]
async fn a_lost_answer_is_neither_a_loss_nor_a_repetition() {
    const EACH: u64 = 40;

    let store = Doubtful {
        store: Memory::new(),
        count: Arc::default(),
    };
    let service = || Aggregates::<Account, _>::builder(&store).retries(10_000).build();
    let services = [service(), service()];

    let mut tasks = JoinSet::new();
    for task in 0..16 {
        let accounts = services[task % 2].clone();
        tasks.spawn(async move {
            let mut versions = Vec::new();
            for n in 0..EACH {
                let done = if n % 2 == 0 {
                    accounts.execute("a", BankCommand::Deposit(1)).await
                } else {
                    let id = CommandId::from_text(&format!("{task}/{n}"));
                    accounts.execute_once(id, "a", BankCommand::Deposit(1)).await
                };

                versions.push(done.unwrap().version);
            }

            versions
        });
    }

    let mut versions = tasks.join_all().await.concat();
    versions.sort_unstable();
    assert!(versions.into_iter().eq(1..=16 * EACH));
    assert_eq!(services[0].current("a").await.unwrap().state.balance, 16 * EACH);
}
