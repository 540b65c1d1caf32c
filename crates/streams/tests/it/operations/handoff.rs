//! A handoff whose target fails, whose process restarts, and whose stream of hints has outages.

use std::time::Duration;

use streams::{
    Capability, EntryId, Error, ErrorKind, Handoff, Memory, Record, Result, Retry, Stream,
    backend::{Assignment, BoxFuture, FetchRequest, FetchResponse, Member},
    handoff::Target,
};
use testkit::{
    Failed,
    operations::{
        Fault, Guarantees, Histories, Item, Outcome, Process, Profile, Receipt, RequestError, Service, Time,
    },
};
use tokio::time::timeout;

use super::{id, record};

#[test]
fn restarts_and_outages_lose_no_message_and_keep_order() -> Result<(), Failed> {
    let profile = Profile {
        max_processes: 1,
        appends_need_process: true,
        faults: vec![Fault::LostReplies, Fault::Restart],
        ..Profile::new(Time::Paused)
    };

    Histories::new(profile, 60).run(async |history| {
        Ok(Sender {
            hints: Memory::new("hints"),
            is_impatient: history.has_faults(),
        })
    })
}

struct Sender {
    hints: Memory,
    /// Whether some calls of `send` are dropped.
    is_impatient: bool,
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
        let hints = Remote {
            inner: self.hints.clone(),
            process: process.clone(),
        };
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

    async fn check_idle(&mut self, handoff: &Self::Instance) -> Result<(), Failed> {
        match (
            self.hints.waiting("handoff").await?,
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
            _ => Err(Error::transient("the target is down")),
        }
    }
}

const REMOTE: &str = "remote";

/// A stream or a member behind the network of a process.
#[derive(Debug)]
struct Remote<T> {
    inner: T,
    process: Process,
}

impl Stream for Remote<Memory> {
    fn capability(&self) -> Capability {
        self.inner.capability()
    }

    fn name(&self) -> &str {
        self.inner.name()
    }

    async fn append(&self, records: Vec<Record>) -> Vec<Result<EntryId>> {
        let count = records.len();
        let response = self.process.request(self.inner.append(records)).await;
        response.unwrap_or_else(|failure| (0..count).map(|_| Err(error(failure))).collect())
    }

    async fn join(&self, group: &str, lease: Duration) -> Result<Box<dyn Member>> {
        let inner = self.inner.join(group, lease).await?;
        Ok(Box::new(Remote {
            inner,
            process: self.process.clone(),
        }))
    }

    async fn waiting(&self, group: &str) -> Result<u64> {
        self.process
            .request(self.inner.waiting(group))
            .await
            .map_err(error)?
    }

    async fn health(&self) -> Result<()> {
        self.inner.health().await
    }

    async fn close(&self) -> Result<()> {
        self.inner.close().await
    }
}

impl Member for Remote<Box<dyn Member>> {
    fn beat<'a>(&'a mut self, given_up: &'a [u32]) -> BoxFuture<'a, Result<Assignment>> {
        Box::pin(async {
            self.process
                .request(self.inner.beat(given_up))
                .await
                .map_err(error)?
        })
    }

    fn exchange<'a>(&'a mut self, request: &'a FetchRequest) -> BoxFuture<'a, Result<FetchResponse>> {
        Box::pin(async {
            // A member in memory does not fetch entries again whose reply was lost, so the fault comes first.
            self.process.request(async {}).await.map_err(error)?;
            self.inner.exchange(request).await
        })
    }

    fn wait(&mut self) -> BoxFuture<'_, ()> {
        self.inner.wait()
    }

    fn leave(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { self.process.request(self.inner.leave()).await.map_err(error)? })
    }
}

fn error(failure: RequestError) -> Error {
    match failure {
        RequestError::Unavailable => Error::new(ErrorKind::Unavailable, REMOTE, "request", "no connection"),
        RequestError::Timeout => {
            Error::new(ErrorKind::Timeout, REMOTE, "request", "no reply").with_retry(Retry::Ambiguous)
        }
    }
}
