//! Deletes the Kafka topics of a bus.

use backends::{__private::kafka::remove_topics, Error, ErrorKind, Result};

use super::{BACKEND, KafkaBus};

const OP: &str = "remove_topics";

impl KafkaBus {
    /// Deletes every Kafka topic whose name begins with the prefix of this bus, including topics that other
    /// programs created. All their messages are lost. Later messages create the topics again.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have deleted the topics.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) for a bus without a prefix, because that would delete every other
    /// program's topics too. Otherwise the error that the brokers report for the first topic that could not be
    /// deleted.
    pub async fn remove_topics(&self) -> Result<()> {
        self.ensure_open(OP)?;
        let prefix = &*self.shared.topics.names.prefix;
        if prefix.is_empty() {
            let text = "cannot remove the topics of a bus without a prefix, because that would delete other programs' topics too";
            return Err(Error::new(ErrorKind::Invalid, BACKEND, OP, text));
        }

        let existing = self.shared.kafka.topic_names(OP).await?;
        let with_prefix: Vec<&str> = existing
            .iter()
            .map(|name| &**name)
            .filter(|name| name.starts_with(prefix))
            .collect();

        remove_topics(&self.shared.kafka, OP, &with_prefix).await
    }
}
