//! Compacts the topic, which frees the space of forgotten sagas.
//!
//! A *mark* record fixes an offset. A snapshot of all sagas at that offset (the *copy*) follows in parts,
//! and a last record declares it complete. The records before the mark can then be deleted.

use backends::{Error, Result, rdkafka_0_39::kit::Topic};

use super::{
    BACKEND,
    command::Command,
    copy::{CopyParts, PART_BYTES},
    sagas::Response,
    topic_log::TopicLog,
};

impl TopicLog {
    /// Writes a copy of all sagas, and deletes the records before it.
    pub(super) async fn compact(&self, op: &'static str) -> Result<()> {
        let Response::Marked(mark, stored) = self.send(op, Command::Mark).await? else {
            return Err(Error::unexpected_reply(BACKEND, op));
        };

        for sagas in CopyParts::of(&stored, PART_BYTES) {
            // Each part is stored before the copy is declared complete.
            self.send(op, Command::Part { mark, sagas: &sagas }).await?;
        }

        self.send(
            op,
            Command::Whole {
                mark,
                sagas: stored.len() as u64,
            },
        )
        .await?;

        Topic {
            kafka: &self.kafka,
            op: "forget",
            name: &self.topic,
        }
        .delete_records_before(mark)
        .await
    }
}
