//! Notices that the fetches of a member keep timing out.
//!
//! If a reply is larger than the connection carries within the timeout, librdkafka reconnects and asks for the same
//! records again. It reports no error, and other requests still succeed.

use std::time::Duration;

use backends::{Error, ErrorKind};
use rdkafka::ClientConfig;
use tokio::time::Instant;

use super::BACKEND;

/// How long librdkafka may take to notice a timeout, reconnect and fetch again.
const RECONNECT_TIME: Duration = Duration::from_secs(5);

pub(super) struct FetchTimeouts {
    /// Timeouts that are at most this far apart form a series.
    max_gap: Duration,
    /// The times of the first and the last timeout of the latest series.
    series: Option<(Instant, Instant)>,
}

impl FetchTimeouts {
    pub(super) fn new(config: &ClientConfig) -> Self {
        let timeout_ms = config.get("socket.timeout.ms").and_then(|ms| ms.parse().ok());
        Self {
            max_gap: Duration::from_millis(timeout_ms.unwrap_or(0)) + RECONNECT_TIME,
            series: None,
        }
    }

    pub(super) fn record(&mut self) {
        let now = Instant::now();
        let first = self.current_series().map_or(now, |(first, _)| first);
        self.series = Some((first, now));
    }

    /// Returns an error while a series lasts that is longer than one gap, which takes at least three timeouts. It is not
    /// enough to count them, because a short outage causes one for each broker.
    pub(super) fn error(&self) -> Option<Error> {
        let (first, last) = self.current_series()?;
        (last - first > self.max_gap).then(|| slow_fetch_error("fetches keep timing out"))
    }

    fn current_series(&self) -> Option<(Instant, Instant)> {
        self.series.filter(|(_, last)| last.elapsed() <= self.max_gap)
    }
}

/// Adds the settings that help on a slow connection to `symptom`.
pub(super) fn slow_fetch_error(symptom: &str) -> Error {
    let text = format!(
        "{symptom}: if the connection to the brokers is slow, add timeout=60s or fetch.max.bytes=1000000 to the URL"
    );
    Error::new(ErrorKind::Timeout, BACKEND, "take", text)
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Records a timeout after each of these pauses, which are in seconds.
    async fn after(pauses: &[u64], timeout_ms: &str) -> FetchTimeouts {
        let mut timeouts = FetchTimeouts::new(ClientConfig::new().set("socket.timeout.ms", timeout_ms));
        for pause in pauses {
            advance(Duration::from_secs(*pause)).await;
            timeouts.record();
        }
        timeouts
    }

    #[tokio::test(start_paused = true)]
    async fn three_timeouts_in_a_row_are_an_error_until_they_stop() {
        for (timeout_ms, pause) in [("5000", 6), ("60000", 61)] {
            let timeouts = after(&[pause; 3], timeout_ms).await;
            advance(Duration::from_secs(pause)).await;
            assert!(timeouts.error().is_some(), "{timeout_ms}");

            advance(RECONNECT_TIME).await;
            assert!(timeouts.error().is_none(), "{timeout_ms}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn short_or_separate_outages_are_no_error() {
        for pauses in [&[][..], &[0, 0, 0, 1, 0], &[6, 6], &[20, 20, 20, 20]] {
            assert!(after(pauses, "5000").await.error().is_none(), "{pauses:?}");
        }
    }
}
