//! Seeded histories of a reactor whose reactions fail, whose process restarts, and whose store has outages.

use std::time::Duration;

use cqrs::{
    Aggregates, Batch, Capability, Checkpoint, CheckpointStore, CommandIds, Error, ErrorKind, Feed, Memory,
    Reaction, Reactor, Recorded, Register, Result,
};
use testkit::{
    Failed,
    operations::{
        Fault, Guarantees, Histories, Item, Outcome, Process, Profile, Receipt, RequestError, Service, Time,
    },
};

use crate::bank::{Account, BankCommand, Happened};

#[test]
fn restarts_and_outages_of_a_reactor_lose_no_event_and_keep_order() -> Result<(), Failed> {
    let profile = Profile {
        max_processes: 1,
        // After 5 s, a reactor goes on without a slow reaction.
        max_latency: Duration::from_secs(8),
        faults: vec![Fault::LostReplies, Fault::Restart],
        ..Profile::new(Time::Paused)
    };
    Histories::new(profile, 30).run(async |_| Ok(Bank::new()))
}

struct Bank {
    store: Memory,
    accounts: Aggregates<Account, Memory>,
    written: Checkpoint,
}

impl Bank {
    fn new() -> Self {
        let store = Memory::new();
        Self {
            accounts: Aggregates::new(&store),
            store,
            written: Checkpoint::default(),
        }
    }
}

impl Service for Bank {
    type Instance = Reactor;

    fn guarantees(&self) -> Guarantees {
        Guarantees {
            is_ordered: true,
            ..Guarantees::default()
        }
    }

    async fn start(&mut self, process: Process) -> Result<Reactor, Failed> {
        let store = Remote {
            store: self.store.clone(),
            process: process.clone(),
        };
        Ok(Reactor::start("broker", &store, &store, Broker(process)).await?)
    }

    /// A reactor has no other clean stop than to catch up first.
    async fn stop(&mut self, reactor: Reactor) -> Result<(), Failed> {
        loop {
            let waited = reactor
                .wait(self.written.clone(), Duration::from_secs(1_800))
                .await;

            match waited {
                Err(error) if error.kind() != ErrorKind::Corrupt => return Err(error.into()),
                _ if reactor.replay().await? == 0 => return Ok(()),
                _ => {}
            }
        }
    }

    async fn append(&mut self, _: Option<&Reactor>, items: &[Item]) -> Vec<Receipt> {
        for item in items {
            let account = item
                .key
                .map_or_else(|| format!("alone{}", item.id), |key| key.to_string());

            let done = self
                .accounts
                .execute(&account, BankCommand::Deposit(item.id as u64 + 1))
                .await
                .unwrap();
            self.written.advance(done.position);
        }

        vec![Receipt::Accepted; items.len()]
    }

    async fn tend(&mut self, reactor: &Reactor) -> Result<(), Failed> {
        if !reactor.parked().is_empty() {
            reactor.replay().await?;
        }
        Ok(())
    }

    async fn check_idle(&mut self, reactor: &Reactor) -> Result<(), Failed> {
        let status = reactor.status();
        let is_idle = status.seen.covers(&self.written) && status.parked + status.waiting == 0;
        if is_idle && status.trouble.is_none() {
            Ok(())
        } else {
            Err(format!("{status:?}").into())
        }
    }
}

struct Broker(Process);

impl Reaction for Broker {
    async fn react(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> Result<()> {
        let Ok(Happened::Deposited(amount)) = event.decode() else {
            panic!("{event:?} is no deposit")
        };

        match self.0.handle(amount as usize - 1, None).await {
            Outcome::Done => Ok(()),
            // This parks the stream until a replay or a restart.
            _ if amount.is_multiple_of(4) => Err(Error::permanent("the message is refused")),
            _ => Err(Error::transient("the broker is down")),
        }
    }
}

/// The store behind the network of a process.
#[derive(Clone, Debug)]
struct Remote {
    store: Memory,
    process: Process,
}

impl Feed for Remote {
    fn capability(&self) -> Capability {
        Capability::new("remote", Memory::SHARDS)
    }

    async fn read_shard(&self, shard: u32, after: u64, limit: usize) -> Result<Batch> {
        self.process
            .request(self.store.read_shard(shard, after, limit))
            .await
            .map_err(error)?
    }

    async fn news(&self, seen: &Checkpoint) -> Result<()> {
        self.process.request(self.store.news(seen)).await.map_err(error)?
    }

    async fn health(&self) -> Result<()> {
        self.store.health().await
    }

    async fn close(&self) -> Result<()> {
        self.store.close().await
    }
}

impl CheckpointStore for Remote {
    async fn load(&self, name: &str) -> Result<Option<Register>> {
        self.process.request(self.store.load(name)).await.map_err(error)?
    }

    async fn save(&self, name: &str, revision: u64, value: Vec<u8>) -> Result<u64> {
        self.process
            .request(self.store.save(name, revision, value))
            .await
            .map_err(error)?
    }
}

fn error(failure: RequestError) -> Error {
    match failure {
        RequestError::Unavailable => Error::new(ErrorKind::Unavailable, "remote", "request", "no connection"),
        RequestError::Timeout => Error::new(ErrorKind::Timeout, "remote", "request", "no reply"),
    }
}
