//! The flag `--log`.

use clap::ValueEnum;
use service::server;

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
    /// Logs to standard error: the warnings of all crates, and all messages about the service.
    pub(crate) fn start(self) {
        server::LogFormat::from(self).init(&[]);
    }

    /// Starts the log without the messages of `target`. Call it before the server starts.
    pub fn start_without(self, target: &str) {
        server::LogFormat::from(self).init(&[target]);
    }
}

impl From<LogFormat> for server::LogFormat {
    fn from(format: LogFormat) -> Self {
        match format {
            LogFormat::Text => Self::Text,
            LogFormat::Json => Self::Json,
        }
    }
}
