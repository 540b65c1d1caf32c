//! Streams that last for one run.

use std::sync::Arc;

use backends::Storage;
use streams::{RedisStream, SharedStream};

use crate::Target;

impl Target {
    /// Opens a stream on the server, whose name is that of the run with `suffix`. Unlike [`streams::open`], this
    /// sets the number of partitions, and removes the stream after the run.
    ///
    /// # Errors
    ///
    /// Returns the errors of the server.
    pub fn open_stream(&self, suffix: &str, partitions: u16) -> anyhow::Result<SharedStream> {
        // A macro, because `remove` is a method of each type of stream, and not of a trait.
        macro_rules! open {
            ($future:expr) => {{
                let stream = self.block_on($future)?;
                let to_remove = stream.clone();
                self.defer(async move { to_remove.remove().await });
                Ok(Arc::new(stream))
            }};
        }

        let name = format!("{}{suffix}", self.name());
        let count = partitions.into();
        match self.storage().clone() {
            Storage::Redis(redis) => open!(RedisStream::open_with_partitions(redis, &name, count)),
            #[cfg(feature = "kafka")]
            Storage::Kafka(kafka) => {
                let builder = streams::KafkaStream::builder().partitions(partitions);
                open!(builder.open(kafka, &name.replace(':', "-")))
            }
            #[cfg(feature = "postgres")]
            Storage::Postgres(pool) => {
                open!(streams::PostgresStream::open_with_partitions(pool, &name, count))
            }
            _ => Err(self.not_built_in()),
        }
    }
}
