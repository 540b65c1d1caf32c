//! The names of earlier releases, which keep working. Each forwards to its replacement.

#![expect(deprecated, reason = "the old signatures are built on each other")]

use std::sync::Arc;

use crate::{
    BoxFuture, Checkpoint, CommandIds, CommandResult, Feed, NewEvents, Parked, Position, Reactor, Recorded,
    Result, Retry, StreamId,
    reactor::handler::{DynHandler, Failure, NextAttempt},
};
#[doc(hidden)]
pub use crate::{CheckpointStore as Registers, DynCheckpointStore as DynRegisters};

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `CommandResult`")]
pub type Done<E> = CommandResult<E>;

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `Checkpoint`")]
pub type Token = Checkpoint;

/// Like [`EventHandler`](crate::EventHandler), with this crate's error. Every error with [`Retry::Never`]
/// parks the stream of the event. A replay or a start ends the delay that an error has named.
#[doc(hidden)]
#[deprecated(
    since = "0.1.3",
    note = "use `EventHandler`. There, an error with a delay is retried after that delay even if it is \
            permanent, and a replay or restart does not shorten the delay"
)]
pub trait Reaction: Send + Sync + 'static {
    fn react(&self, event: &Recorded<'_>, ids: CommandIds<'_>) -> impl Future<Output = Result<()>> + Send;
}

struct ReactionHandler<R>(R);

impl<R: Reaction> DynHandler for ReactionHandler<R> {
    fn call<'a>(
        &'a self,
        event: &'a Recorded<'a>,
        ids: CommandIds<'a>,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let result = self.0.react(event, ids).await;
            result.map_err(|error| {
                let next_attempt = match error.retry_after() {
                    _ if error.retry() == Retry::Never => NextAttempt::OnRequest,
                    Some(delay) => NextAttempt::After(delay),
                    None => NextAttempt::AfterBackoff,
                };
                Failure::new(error, next_attempt)
            })
        })
    }
}

impl Reactor {
    /// Like [`ReactorBuilder::start`](crate::ReactorBuilder::start) with the default settings. Callers of
    /// this function need not close the reactor, so a new instance takes over at once if the owner has no
    /// work in progress. That costs a second write for each batch.
    #[doc(hidden)]
    #[deprecated(
        since = "0.1.3",
        note = "use `Reactor::builder(name).start(..)`, and call `close` before you exit, or the next \
                instance waits for the lease to expire"
    )]
    pub async fn start<R: Reaction>(
        name: &str,
        store: &(impl Feed + Clone + 'static),
        checkpoints: &(impl Registers + Clone + 'static),
        reaction: R,
    ) -> Result<Self> {
        let handler = Box::new(ReactionHandler(reaction));
        Self::builder(name)
            .claim_only_for_work()
            .start_dyn(Arc::new(store.clone()), Arc::new(checkpoints.clone()), handler)
            .await
    }
}

impl Checkpoint {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `MAX_SHARDS`")]
    pub const MOST_SHARDS: u32 = Self::MAX_SHARDS;

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `advance`")]
    pub fn see(&mut self, position: Position) {
        self.advance(position);
    }
}

impl NewEvents {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `MAX_BYTES`")]
    pub const MOST_BYTES: usize = Self::MAX_BYTES;
}

impl StreamId {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `MAX_BYTES`")]
    pub const MOST_BYTES: usize = Self::MAX_BYTES;
}

impl Parked {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `reason`")]
    #[must_use]
    pub fn why(&self) -> &str {
        self.reason()
    }
}

#[cfg(feature = "redis")]
impl crate::RedisStore {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `open_with_shards`")]
    pub async fn sized(redis: impl Into<Arc<crate::Redis>>, name: &str, shards: u32) -> Result<Self> {
        Self::open_with_shards(redis, name, shards).await
    }
}

#[cfg(feature = "scylla")]
impl crate::CqlStore {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `open_with_shards`")]
    pub async fn sized(scylla: crate::Cql, name: &str, shards: u32) -> Result<Self> {
        Self::open_with_shards(scylla, name, shards).await
    }
}

#[cfg(feature = "postgres")]
impl crate::PostgresStore {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `open_with_shards`")]
    pub async fn sized(postgres: crate::Postgres, name: &str, shards: u32) -> Result<Self> {
        Self::open_with_shards(postgres, name, shards).await
    }
}

#[cfg(test)]
#[expect(deprecated, reason = "the test is about the old names")]
mod tests {
    use crate::{
        Appended, Done, DynRegisters, Memory, NewEvents, Parked, Position, Registers, StreamId, Token,
    };

    #[tokio::test]
    async fn the_old_names_work() {
        let mut token = Token::default();
        token.see(Position { shard: 1, number: 2 });
        assert_eq!(token.to_string(), "1:2");
        assert_eq!(
            [
                Token::MOST_SHARDS as usize,
                NewEvents::MOST_BYTES,
                StreamId::MOST_BYTES
            ],
            [1_024, 1 << 20, 512]
        );
        assert!(Done::<()>::repeated(Appended::default()).repeated);

        let store = Memory::new();
        Registers::save(&store, "a", 0, vec![1]).await.unwrap();
        assert!(DynRegisters::load(&store, "a").await.unwrap().is_some());

        // These only have to compile: they need a parked stream or a server.
        let _ = Parked::why;
        #[cfg(feature = "redis")]
        let _ = |redis: crate::Redis| crate::RedisStore::sized(redis, "a", 1);
        #[cfg(feature = "scylla")]
        let _ = crate::CqlStore::sized;
        #[cfg(feature = "postgres")]
        let _ = crate::PostgresStore::sized;
    }
}
