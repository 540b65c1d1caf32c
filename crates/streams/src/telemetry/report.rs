//! [`report_backlog`]: the task that keeps the gauges of a group current. Feature `metrics-0_25`.

use std::time::Duration;

use backends::{__private::outage::Outage, ErrorKind, Result};
use tokio::time::{Instant, sleep};

use super::{DEAD_NOW, describe, set_gauge};
use crate::{Options, SharedStream, Stream, dead};

const INTERVAL: Duration = Duration::from_secs(10);

/// Reports a consumer group's backlog as metrics every 10 s, until the stream is closed. Requires the
/// `metrics-0_25` feature.
///
/// You can spawn this in any process, even one without a consumer. Pass the same `options` as you give the group's
/// consumers, so that it can find their dead-letter stream, which it creates if necessary. While a backend is failing,
/// the gauges keep their last values. Cancel safe.
///
/// | gauge | value |
/// |---|---|
/// | `patterns.streams.waiting` | the number of records that the group has not handled |
/// | `patterns.streams.oldest_waiting_seconds` | the time since this stream handle first saw the oldest of them |
/// | `patterns.streams.dead_now` | the number of letters in the dead-letter stream, from all groups that use it |
///
/// ```
/// use streams::{Consumer, Memory, Options};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> streams::Result<()> {
/// let orders = Memory::new("orders");
/// let options = Options::new();
///
/// tokio::spawn(streams::report_backlog(orders.clone(), "billing", options.clone()));
/// let billing = Consumer::join(&orders, "billing", options).await?;
/// # Ok(())
/// # }
/// ```
pub async fn report_backlog(stream: impl Stream, group: impl Into<String>, options: Options) {
    let group = group.into();
    let start = Instant::now();
    let outage = Outage::default();
    let mut letters = None;
    describe();

    loop {
        // The stream sets the gauges of its backlog itself.
        let waiting = stream.waiting(&group).await;
        if waiting
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::Closed)
        {
            return;
        }
        let dead = report_dead(&stream, &group, &options, &mut letters).await;

        match waiting.and(dead) {
            Err(error) if outage.failed(start.elapsed(), &error).is_some() => {
                tracing::warn!(
                    target: "patterns.streams", stream = stream.name(), group, %error,
                    "failed to measure the backlog of a group"
                );
            }
            Ok(()) if outage.succeeded(start.elapsed()).is_some() => {
                tracing::info!(
                    target: "patterns.streams", stream = stream.name(), group,
                    "the backlog of a group can be measured again"
                );
            }
            _ => {}
        }
        sleep(INTERVAL).await;
    }
}

/// Sets the gauge of the dead letters. `opened` keeps their stream between the calls, until it is closed.
async fn report_dead(
    stream: &impl Stream,
    group: &str,
    options: &Options,
    opened: &mut Option<SharedStream>,
) -> Result<()> {
    let letters = match opened.take() {
        Some(letters) => letters,
        None => options.dead_letter_opener(stream).await?,
    };

    let count = letters.waiting(dead::GROUP).await;
    let is_closed = count
        .as_ref()
        .is_err_and(|error| error.kind() == ErrorKind::Closed);
    *opened = (!is_closed).then_some(letters);

    set_gauge(
        DEAD_NOW,
        stream.capability().backend,
        stream.name(),
        group,
        count? as f64,
    );
    Ok(())
}
