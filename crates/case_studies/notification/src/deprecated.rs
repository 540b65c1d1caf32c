//! The names of 0.1.0. They keep working, and the documentation does not show them.

use std::{sync::Arc, time::Duration};

use backends::Result;

use crate::{
    Builder, Category, Center, Channel, OutgoingMessage, Preferences, Recipients, Recording, Route, Schedule,
    WorkerConfig, Zone,
};
// An alias cannot stand for a trait, an enum or a tuple struct, so these give no warning.
#[doc(hidden)]
pub use crate::{DropReason as Unsent, RecipientId as Person, backend::RecipientStore as Register};

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `Notification`")]
pub type Notice = crate::Notification;

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `OutgoingMessage`")]
pub type Letter = OutgoingMessage;

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `AttemptCallback`")]
pub type Told = crate::AttemptCallback;

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `WorkerConfig`")]
pub type Staff = WorkerConfig;

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `Schedule`")]
pub type Moment = Schedule;

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `Recipients`")]
pub type People = Recipients;

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `Preferences`")]
pub type Choices = Preferences;

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `backend::RecipientRecord`")]
pub type Record = crate::backend::RecipientRecord;

#[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `ServerQueueOptions`")]
pub type Opening = crate::ServerQueueOptions;

#[cfg(feature = "scylla")]
#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `CqlRecipientStore`")]
pub type CqlRegister = crate::CqlRecipientStore;

#[cfg(feature = "http")]
pub(crate) mod http {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `NewNotification`")]
    pub type Order = crate::web::NewNotification;

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `ContactDetails`")]
    pub type Reach = crate::web::ContactDetails;
}

impl Builder {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `workers`")]
    #[must_use]
    pub fn staff(self, channel: Channel, config: WorkerConfig) -> Self {
        self.workers(channel, config)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `timeout`")]
    #[must_use]
    pub fn patience(self, timeout: Duration) -> Self {
        self.timeout(timeout)
    }
}

impl Category {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `mandatory`")]
    #[must_use]
    pub fn binding(name: &str) -> Self {
        Self::mandatory(name)
    }
}

impl Center {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `recipients`")]
    #[must_use]
    pub fn people(&self) -> &Arc<Recipients> {
        self.recipients()
    }
}

impl Recipients {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `preferences`")]
    #[must_use]
    pub const fn choices(&self) -> &Preferences {
        self.preferences()
    }
}

impl Recording {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `keep_last`")]
    #[must_use]
    pub fn keeping(self, count: usize) -> Self {
        self.keep_last(count)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `messages`")]
    #[must_use]
    pub fn letters(&self) -> Vec<OutgoingMessage> {
        self.messages()
    }
}

impl Route {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `fallback_after`")]
    #[must_use]
    pub fn patience(self) -> Option<Duration> {
        self.fallback_after()
    }
}

impl Schedule {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `from_local_time`")]
    pub fn on_the_wall(time: &str, zone: Zone) -> Result<Self> {
        Self::from_local_time(time, zone)
    }
}

#[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
impl crate::ServerQueue {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `get_or_insert`")]
    pub async fn keep(&self, name: &str, new: &[u8]) -> Result<Box<[u8]>> {
        self.get_or_insert(name, new).await
    }
}
