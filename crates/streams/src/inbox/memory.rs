//! The store of an inbox in the memory of this process.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use backends::Result;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::{
    Claim, Id, InboxStore,
    store::{MAX_DURATION, check_retention},
};

/// An in-memory store for an [`Inbox`](super::Inbox). It keeps the id of each handled message for a retention
/// period. Clones refer to the same store.
#[derive(Clone)]
pub struct MemoryInbox {
    messages: Arc<Mutex<Messages>>,
    retention: Duration,
}

#[derive(Default)]
struct Messages {
    by_id: BTreeMap<Id, Message>,
    by_expiry: BTreeSet<(Instant, Id)>,
}

#[derive(Clone, Copy)]
struct Message {
    /// The owner of its claim; `None` once it is handled.
    owner: Option<u64>,
    /// The end of the claim, or of the retention.
    expires_at: Instant,
}

impl MemoryInbox {
    /// Creates an empty store that remembers each handled message for `retention`.
    ///
    /// # Errors
    ///
    /// [`Config`](backends::ErrorKind::Config) if `retention` is zero.
    pub fn new(retention: Duration) -> Result<Self> {
        Ok(Self {
            messages: Arc::default(),
            retention: check_retention("memory", retention)?,
        })
    }

    /// A handle with this retention on the messages of `other`.
    pub(super) fn sharing(self, other: Self) -> Self {
        Self {
            messages: other.messages,
            ..self
        }
    }

    /// The messages, without those that have expired.
    fn lock(&self) -> MutexGuard<'_, Messages> {
        let mut messages = self.messages.lock();
        let now = Instant::now();

        while let Some(&(expires_at, id)) = messages.by_expiry.first()
            && expires_at < now
        {
            messages.remove(id);
        }
        messages
    }
}

impl InboxStore for MemoryInbox {
    async fn contains(&self, id: Id) -> Result<bool> {
        Ok(self
            .lock()
            .by_id
            .get(&id)
            .is_some_and(|message| message.owner.is_none()))
    }

    async fn insert(&self, id: Id) -> Result<()> {
        self.lock().set(id, None, self.retention);
        Ok(())
    }

    async fn each(&self, visit: &mut (dyn FnMut(Id) + Send)) -> Result<()> {
        for (&id, message) in &self.lock().by_id {
            if message.owner.is_none() {
                visit(id);
            }
        }

        Ok(())
    }

    async fn claim(&self, id: Id, owner: u64, lease: Duration) -> Result<Claim> {
        let mut messages = self.lock();

        Ok(match messages.by_id.get(&id) {
            Some(Message { owner: None, .. }) => Claim::Handled,
            Some(message) if message.owner != Some(owner) => Claim::Busy,
            _ => {
                messages.set(id, Some(owner), lease.min(MAX_DURATION));
                Claim::Acquired
            }
        })
    }

    async fn release(&self, id: Id, owner: u64) -> Result<()> {
        let mut messages = self.lock();
        if messages
            .by_id
            .get(&id)
            .is_some_and(|message| message.owner == Some(owner))
        {
            messages.remove(id);
        }
        Ok(())
    }
}

impl Messages {
    fn set(&mut self, id: Id, owner: Option<u64>, lifetime: Duration) {
        self.remove(id);

        let expires_at = Instant::now() + lifetime;
        self.by_id.insert(id, Message { owner, expires_at });
        self.by_expiry.insert((expires_at, id));
    }

    fn remove(&mut self, id: Id) {
        if let Some(message) = self.by_id.remove(&id) {
            self.by_expiry.remove(&(message.expires_at, id));
        }
    }
}

backends::impl_debug!(MemoryInbox { retention });
