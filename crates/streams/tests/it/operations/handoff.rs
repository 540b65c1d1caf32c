//! A handoff whose target fails, whose process restarts, and whose stream of hints has outages.

use std::time::Duration;

use streams::{Error, Handoff, Record, Result, Stream, handoff::Target};
use testkit::{
    Failed,
    operations::{
        Disruption, Fault, Guarantees, HANDLER_FAILURE, Histories, History, Item, Limits, Observation,
        Outcome, Process, Profile, Receipt, Service, Steady, Time,
    },
};
use tokio::time::timeout;

use super::{
    id, record,
    remote::{REMOTE, Server},
};

#[test]
fn restarts_and_outages_lose_no_message_and_keep_order() -> Result<(), Failed> {
    let profile = Profile {
        max_processes: 1,
        appends_need_process: true,
        faults: vec![Fault::LostReplies, Fault::Restart],
        ..Profile::new(Time::Paused)
    };

    Histories::new(profile, 60).run(async |history| Ok(Sender::new(history)))
}

testkit::steady_tests!(keeps_going);

fn keeps_going(disruption: Disruption) -> Result<(), Failed> {
    let steady = Steady::new(disruption, Duration::from_secs(10));
    Histories::steady(Profile::new(Time::Paused), steady).run(async |history| Ok(Sender::new(history)))
}

struct Sender {
    hints: Server,
    /// Whether some calls of `send` are dropped.
    is_impatient: bool,
}

impl Sender {
    fn new(history: &History) -> Self {
        Self {
            hints: Server::new("hints", history),
            is_impatient: history.has_faults() && history.disruption().is_none(),
        }
    }
}

impl Service for Sender {
    type Instance = Handoff<Receiver>;

    fn guarantees(&self) -> Guarantees {
        Guarantees {
            is_ordered: true,
            ..Guarantees::default()
        }
    }

    async fn start(&mut self, process: Process) -> Result<Self::Instance, Failed> {
        let hints = self.hints.connect(&process);
        Ok(Handoff::builder().build(Receiver(process), hints).await?)
    }

    async fn stop(&mut self, handoff: Self::Instance) -> Result<(), Failed> {
        Ok(timeout(Duration::from_secs(600), handoff.drained()).await?)
    }

    async fn append(&mut self, handoff: Option<&Self::Instance>, items: &[Item]) -> Vec<Receipt> {
        let mut receipts = Vec::new();
        for item in items {
            let limit = Duration::from_millis(if self.is_impatient && item.id % 5 == 0 {
                3
            } else {
                60_000
            });

            receipts.push(match timeout(limit, handoff.unwrap().send(record(item))).await {
                Ok(Ok(_)) => Receipt::Accepted,
                Err(_) => Receipt::Ambiguous,
                Ok(Err(error)) => {
                    assert_eq!(
                        error.backend(),
                        REMOTE,
                        "only the outage may refuse a message: {error}"
                    );
                    Receipt::Ambiguous
                }
            });
        }

        receipts
    }

    fn limits(&self) -> Limits {
        Limits {
            progress: Duration::from_secs(30),
            alarm: Duration::from_secs(31),
            clean_up: Duration::from_secs(5),
            ..Limits::default()
        }
    }

    async fn observe(&mut self, handoff: &Self::Instance) -> Result<Observation, Failed> {
        Ok(Observation {
            stored: self.hints.stored().await?,
            in_memory: handoff.waiting(),
            health: handoff.health().await.map_err(|error| error.to_string()),
        })
    }

    fn back_up(&mut self) {
        self.hints.back_up();
    }

    fn restore(&mut self) -> Result<(), Failed> {
        self.hints.restore()
    }

    async fn check_idle(&mut self, handoff: &Self::Instance) -> Result<(), Failed> {
        match (
            self.hints.stream().waiting("handoff").await?,
            handoff.waiting(),
            handoff.stats().bytes,
        ) {
            (0, 0, 0) => Ok(()),
            (stored, counted, bytes) => {
                Err(format!("{stored} hints are stored, and {counted} of {bytes} bytes are counted").into())
            }
        }
    }
}

#[derive(Debug)]
struct Receiver(Process);

impl Target for Receiver {
    async fn deliver(&self, record: &Record) -> Result<()> {
        match self.0.handle(id(record), None).await {
            Outcome::Done => Ok(()),
            _ => Err(Error::transient(HANDLER_FAILURE)),
        }
    }
}
