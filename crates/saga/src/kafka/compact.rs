//! Compacts the topic, which frees the space of forgotten sagas.
//!
//! A *mark* record fixes an offset. A snapshot of all sagas at that offset follows in parts,
//! and a last record declares it complete. The records before the mark can then be deleted.

use backends::{__private::kafka::Topic, Error, Result};

use super::{
    BACKEND,
    command::Command,
    sagas::Response,
    snapshot::{PART_BYTES, SnapshotParts},
    topic_log::TopicLog,
};

impl TopicLog {
    /// Writes a snapshot of all sagas, and deletes the records before it.
    pub(super) async fn compact(&self, op: &'static str) -> Result<()> {
        let Response::Marked(mark, sagas) = self.send(op, Command::Mark).await? else {
            return Err(Error::unexpected_reply(BACKEND, op));
        };

        for part in SnapshotParts::of(&sagas, PART_BYTES) {
            // Each part is stored before the snapshot is declared complete.
            self.send(op, Command::Part { mark, sagas: &part }).await?;
        }

        let saga_count = sagas.len() as u64;
        self.send(op, Command::Complete { mark, saga_count }).await?;

        Topic {
            kafka: &self.kafka,
            op: "forget",
            name: &self.topic,
        }
        .delete_records_before(mark)
        .await
    }
}
