//! The log of a service: its format, its targets, and a limit on repeated lines.

use std::{
    io,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use backends::__private::outage;
use tokio::time::Instant;
use tracing::{Level, level_filters::LevelFilter};
use tracing_subscriber::{Layer, filter::Targets, fmt, layer::SubscriberExt, util::SubscriberInitExt};

/// The target for messages that operators always see, such as `tracing::info!(target: LOG_TARGET, ..)`. Of
/// other targets, [`LogFormat::init`] logs only warnings and errors.
pub const LOG_TARGET: &str = "servicekit";
/// The target of the server's own messages. Operators filter by these names, so they do not follow the names
/// of modules.
pub(super) const SERVER_TARGET: &str = "servicekit::server";

/// The format of log messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogFormat {
    /// A line of text for each message.
    #[default]
    Text,
    /// A JSON object on each line.
    Json,
}

impl LogFormat {
    /// Logs to standard error from now on: the messages of [`LOG_TARGET`], and the warnings of all other
    /// targets except `muted_targets`. Does nothing if the program has a subscriber already.
    pub fn init(self, muted_targets: &[&str]) {
        let levels = Targets::new()
            .with_default(Level::WARN)
            .with_target(LOG_TARGET, Level::INFO)
            .with_targets(muted_targets.iter().map(|target| (*target, LevelFilter::OFF)));

        let lines = fmt::layer().with_writer(io::stderr);
        let lines = match self {
            Self::Text => lines.boxed(),
            Self::Json => lines.json().boxed(),
        };

        // This fails if the program has a subscriber already, which then stays.
        let _ = tracing_subscriber::registry()
            .with(lines.with_filter(levels))
            .try_init();
    }
}

/// An [`outage::Throttle`] that also counts the events between two lines.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    first_event: OnceLock<Instant>,
    lines: outage::Throttle,
    unlogged_events: AtomicU64,
}

impl Throttle {
    /// Counts an event. If it is time for a line, returns the number of events that the line stands for.
    pub(super) fn record_event(&self) -> Option<u64> {
        self.unlogged_events.fetch_add(1, Ordering::Relaxed);

        let now = self.first_event.get_or_init(Instant::now).elapsed();
        self.lines
            .is_due(now)
            .then(|| self.unlogged_events.swap(0, Ordering::Relaxed))
    }
}
