//! Consumers on PostgreSQL whose next poll is minutes away, so that only a notification brings them a record.

use std::time::Duration;

use streams::{
    Consumer, Options, PostgresStream, Stream,
    backend::{FetchRequest, Member},
};
use testkit::Failed;
use tokio::time::timeout;

pub(crate) const DEADLINE: Duration = Duration::from_secs(30);
const HOUR: Duration = Duration::from_hours(1);
/// Each empty fetch doubles the time to the next poll. This many take it from 1 ms to four minutes.
const EMPTY_FETCHES: usize = 18;

pub(crate) struct Sleeper(Consumer);

impl Sleeper {
    pub(crate) async fn join(stream: &PostgresStream, group: &str) -> Result<Self, Failed> {
        let options = Options::new()
            .idle_poll_interval(HOUR)
            .lease(HOUR)
            .ack_timeout(HOUR);
        let sleeper = Self(Consumer::join(stream, group, options).await?);
        sleeper.fall_asleep().await?;
        Ok(sleeper)
    }

    /// Handles the next record, which has to have this payload.
    pub(crate) async fn expect(&self, payload: &str) -> Result<(), Failed> {
        let taken = timeout(DEADLINE, self.0.take(1)).await;
        let taken = taken.map_err(|_| format!("nothing has woken the consumer for {payload:?}"))??;
        assert_eq!(taken[0].payload(), payload.as_bytes());

        self.0.ack_all(&taken);
        self.fall_asleep().await
    }

    pub(crate) async fn close(self) -> Result<(), Failed> {
        Ok(self.0.close().await?)
    }

    async fn fall_asleep(&self) -> Result<(), Failed> {
        for _ in 0..EMPTY_FETCHES {
            self.0.flush().await?;
        }
        Ok(())
    }
}

pub(crate) async fn join_without_polls(stream: &PostgresStream) -> Result<Box<dyn Member>, Failed> {
    let mut member = stream.join("workers", HOUR).await?;
    member.set_idle_poll_interval(HOUR);
    member.heartbeat(&[]).await?;

    for _ in 0..EMPTY_FETCHES {
        fetch(&mut *member).await?;
    }
    Ok(member)
}

/// Returns the number of entries.
pub(crate) async fn fetch(member: &mut dyn Member) -> Result<usize, Failed> {
    let request = FetchRequest {
        max_entries: 10,
        ..FetchRequest::default()
    };
    Ok(member.fetch(&request).await?.entries.len())
}
