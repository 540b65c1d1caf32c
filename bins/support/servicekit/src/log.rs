use std::io;

use clap::ValueEnum;
use tracing::{Level, level_filters::LevelFilter};
use tracing_subscriber::{Layer, filter::Targets, fmt, layer::SubscriberExt, util::SubscriberInitExt};

use crate::LOG;

/// The format of log messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// A line of text for each message.
    #[default]
    Text,
    /// A JSON object on each line.
    Json,
}

impl LogFormat {
    /// Logs to standard error: warnings of all crates, and what this one reports about the service.
    pub(crate) fn start(self) {
        self.start_at(Targets::new());
    }

    /// Does the same without the messages of `target`. Call it before the server starts.
    pub fn start_without(self, target: &str) {
        self.start_at(Targets::new().with_target(target, LevelFilter::OFF));
    }

    fn start_at(self, levels: Targets) {
        let levels = levels.with_default(Level::WARN).with_target(LOG, Level::INFO);
        let lines = fmt::layer().with_writer(io::stderr);
        let lines = match self {
            Self::Text => lines.boxed(),
            Self::Json => lines.json().boxed(),
        };

        // A program that calls this may have a subscriber of its own.
        let _ = tracing_subscriber::registry()
            .with(lines.with_filter(levels))
            .try_init();
    }
}
