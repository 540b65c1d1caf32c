//! Frees the space that forgotten sagas take in the topic.

use backends::{Error, Result, rdkafka_0_39::kit::Topic};

use super::{
    BACKEND,
    command::Command,
    copy::{CopyParts, PART},
    sagas::Answer,
    topic_log::TopicLog,
};

impl TopicLog {
    /// Writes a copy of all sagas, and deletes the records before it.
    pub(super) async fn compact(&self, op: &'static str) -> Result<()> {
        let Answer::Marked(mark, kept) = self.send(op, Command::Mark).await? else {
            return Err(Error::unlike(BACKEND, op));
        };

        for sagas in CopyParts::of(&kept, PART) {
            // Each part is stored before the copy is declared complete.
            self.send(op, Command::Part { mark, sagas: &sagas }).await?;
        }

        self.send(
            op,
            Command::Whole {
                mark,
                sagas: kept.len() as u64,
            },
        )
        .await?;

        Topic {
            kafka: &self.kafka,
            op: "forget",
            name: &self.topic,
        }
        .cut_off(mark)
        .await
    }
}
