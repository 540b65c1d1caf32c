//! Streams that are stored under a substitute for their name.
//!
//! Such a stream knows only its substitute. Its dead letters have to be where `open("NAME.dead")` and the command look
//! for them, which is the substitute of that whole name.

use std::{sync::Arc, time::Duration};

use backends::{Backend, Name, Outcomes, Result};

use super::{SharedStream, open, open_existing};
use crate::{
    BlockedKey, EntryId, Group, Record, Stream, WaitingRecords,
    backend::{Capability, DeadLetterOpener, Member, dead_letter_name},
};

#[derive(Debug)]
struct Substituted {
    stream: SharedStream,
    dead_letters: DeadLetterOpener,
    /// The name with which `dead_letters` calls `open`.
    letters_name: String,
}

/// Makes `stream`, which was opened as `name`, find its dead letters by that name.
pub(crate) fn remember_name(stream: SharedStream, backend: &Backend, name: &str) -> SharedStream {
    if stream.name() == name {
        return stream;
    }

    let open_letters = async |(backend, name): (Backend, String)| match open_existing(&backend, &name).await?
    {
        Some(letters) => Ok(letters),
        None => open(&backend, &name).await,
    };
    let letters_name = dead_letter_name(name);
    // The server has passed the check. Refusing it at the first letter would only hold up the worker.
    let backend = backend.clone().unchecked();
    let dead_letters = DeadLetterOpener::new((backend, letters_name.clone()), open_letters);
    Arc::new(Substituted {
        stream,
        dead_letters,
        letters_name,
    })
}

impl Stream for Substituted {
    fn capability(&self) -> Capability {
        self.stream.capability()
    }

    fn name(&self) -> &str {
        self.stream.name()
    }

    fn dead_letters(&self) -> DeadLetterOpener {
        self.dead_letters.clone()
    }

    async fn check_keeps_letters(&self, name: &str) -> Result<()> {
        if name != dead_letter_name(self.name()) {
            return self.stream.check_keeps_letters(name).await;
        }

        // Only Kafka has anything to check, so this is the name on Kafka.
        let topic = Name::new(&self.letters_name)?.portable_without_colons();
        self.stream.check_keeps_letters(&topic).await
    }

    async fn append(&self, records: Vec<Record>) -> Outcomes<EntryId> {
        self.stream.append(records).await
    }

    async fn join(&self, group: &str, lease: Duration) -> Result<Box<dyn Member>> {
        self.stream.join(group, lease).await
    }

    async fn create_group_at_end(&self, group: &str) -> Result<()> {
        self.stream.create_group_at_end(group).await
    }

    async fn waiting(&self, group: &str) -> Result<u64> {
        self.stream.waiting(group).await
    }

    async fn waiting_records(&self, group: &str, limit: usize) -> Result<WaitingRecords> {
        self.stream.waiting_records(group, limit).await
    }

    async fn oldest_records(&self, limit: usize) -> Result<WaitingRecords> {
        self.stream.oldest_records(limit).await
    }

    async fn wait_for_transactions(&self) -> Result<()> {
        self.stream.wait_for_transactions().await
    }

    async fn groups(&self) -> Result<Vec<Group>> {
        self.stream.groups().await
    }

    async fn remove_group(&self, name: &str) -> Result<bool> {
        self.stream.remove_group(name).await
    }

    async fn blocked_keys(&self, group: &str, limit: usize) -> Result<Vec<BlockedKey>> {
        self.stream.blocked_keys(group, limit).await
    }

    async fn health(&self) -> Result<()> {
        self.stream.health().await
    }

    async fn close(&self) -> Result<()> {
        self.stream.close().await
    }
}
