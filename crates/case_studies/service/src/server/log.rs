//! The log of a service: its format, its targets, and a limit on repeated lines.

use std::{io, mem, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{Level, level_filters::LevelFilter};
use tracing_subscriber::{Layer, filter::Targets, fmt, layer::SubscriberExt, util::SubscriberInitExt};

/// The target for messages that operators always see, such as `tracing::info!(target: LOG_TARGET, ..)`. Of
/// other targets, [`LogFormat::init`] logs only warnings and errors.
pub const LOG_TARGET: &str = "servicekit";
/// The target of the server's own messages. Operators filter by these names, so they do not follow the names
/// of modules.
pub(super) const SERVER_TARGET: &str = "servicekit::server";

/// The time between two lines about the same kind of event.
const THROTTLE_INTERVAL: Duration = Duration::from_secs(10);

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

/// Lets the first event of a kind be logged at once, and then at most one in each [`THROTTLE_INTERVAL`].
#[derive(Debug, Default)]
pub(super) struct Throttle(Mutex<ThrottleState>);

#[derive(Debug, Default)]
struct ThrottleState {
    last_line: Option<Instant>,
    unlogged_events: u64,
}

impl Throttle {
    /// Counts an event. If it is time for a line, returns the number of events that the line stands for.
    pub(super) fn record_event(&self) -> Option<u64> {
        let mut state = self.0.lock();
        state.unlogged_events += 1;

        let is_too_soon = state
            .last_line
            .is_some_and(|last_line| last_line.elapsed() < THROTTLE_INTERVAL);
        if is_too_soon {
            return None;
        }

        state.last_line = Some(Instant::now());
        Some(mem::take(&mut state.unlogged_events))
    }
}
