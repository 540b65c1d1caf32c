//! Lets concurrent reads of one key share a `GET`, so that a large value crosses the connection only once or
//! twice.
//!
//! The first read of a key is a *lone* one, which costs no allocation. Those that arrive during it cannot use
//! its reply, because a write may have finished since it was sent. They share the next `GET`, as a
//! [flight](crate::flights). Keys whose value was small are always read alone, since waiting would cost them
//! more than it saves.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use ::redis::{Cmd, Value};
use backends::{
    __private::{
        compile_once,
        redis::{RedisConnection, redis_error},
    },
    Error, Result,
};
use bytes::Bytes;
use tokio::{
    runtime::{self, Handle},
    sync::Notify,
    time::timeout,
};
use xxhash_rust::xxh3::xxh3_64;

use super::runtime_ended;
use crate::{
    envelope::HEADER_LEN,
    flights::{Arrival, FlightResult, Flights, Leader, Role},
    load::spawn_boxed,
};

/// Keys with the same slot displace each other, which costs at most another `GET`.
const SLOTS: usize = 1_024;
/// The size in bytes up to which a value is small.
const MAX_SMALL_LEN: usize = 16 << 10;
/// How long a flight waits for a lone read, whose caller may have stopped polling it.
const MAX_WAIT: Duration = Duration::from_millis(100);

/// The lowest bit of a slot: it is set during a lone read, and clear after one that found a small value.
const IS_READING: u64 = 1;
const VACANT: u64 = 0;

/// The reads of a store that are in progress.
pub(super) struct SameKeyReads {
    /// The hash of the key that was last read alone, with the bit [`IS_READING`].
    slots: Box<[AtomicU64]>,
    lone_read_ended: Notify,
    flights: Flights<FlightKey, Bytes>,
}

/// Each runtime has its own flights, so that a blocked one does not delay the callers on others.
type FlightKey = (runtime::Id, Vec<u8>);

/// A read that its caller sends itself.
pub(super) struct LoneRead<'a> {
    reads: &'a SameKeyReads,
    slot: &'a AtomicU64,
    /// The content of `slot` during this read.
    mark: u64,
    is_small: bool,
}

impl SameKeyReads {
    pub(super) fn new() -> Self {
        Self {
            slots: (0..SLOTS).map(|_| AtomicU64::new(VACANT)).collect(),
            lone_read_ended: Notify::new(),
            flights: Flights::new(),
        }
    }

    /// Begins a lone read of the key `name`. Returns `None` if the caller should [share](Self::share) one.
    pub(super) fn begin_lone(&self, name: &[u8]) -> Option<LoneRead<'_>> {
        let (slot, reading) = self.slot(name);
        let small = reading & !IS_READING;

        let mark = if slot.load(SeqCst) == small {
            small
        } else {
            reading
        };
        // A flight runs in a task of its own, and so needs a runtime.
        if mark == reading && slot.swap(reading, SeqCst) == reading && Handle::try_current().is_ok() {
            return None;
        }

        Some(LoneRead {
            reads: self,
            slot,
            mark,
            is_small: mark == small,
        })
    }

    /// Returns the reply to a `GET` of `name` that is sent after this call began.
    pub(super) fn share(
        self: &Arc<Self>,
        connection: RedisConnection,
        backend: &'static str,
        name: Vec<u8>,
    ) -> impl Future<Output = Result<Option<Bytes>>> {
        compile_once(self.follow_or_lead(connection, backend, name))
    }

    async fn follow_or_lead(
        self: &Arc<Self>,
        connection: RedisConnection,
        backend: &'static str,
        name: Vec<u8>,
    ) -> Result<Option<Bytes>> {
        let runtime = Handle::current();
        let key = (runtime.id(), name);
        let mut arrival = Arrival::default();

        // The second flight began after this call, so its reply is always recent enough.
        for _ in 0..2 {
            let follower = match self.flights.join(&key, &mut arrival, None) {
                Role::Follower(follower) => follower,
                Role::Leader(leader) => {
                    let follower = leader.follow();
                    spawn_boxed(
                        &runtime,
                        Arc::clone(self).lead(leader, connection.clone(), backend),
                    );
                    follower
                }
            };

            match follower.wait(true).await {
                FlightResult::Value(bytes, _) => return Ok(bytes),
                FlightResult::Failed(error) => return Err(error),
                _ => {}
            }
        }

        Err(runtime_ended(backend))
    }

    /// Sends the `GET` of a flight, once the lone read of its key has ended.
    async fn lead(
        self: Arc<Self>,
        mut leader: Leader<FlightKey, Bytes>,
        mut connection: RedisConnection,
        backend: &'static str,
    ) {
        let (_, name) = leader.key();
        let _ = timeout(MAX_WAIT, self.wait_for_lone_read(name)).await;

        let mut get = Cmd::new();
        get.arg("GET").arg(name);
        let step = leader.begin_step();

        let reply = get.query_async::<Value>(&mut connection).await;
        leader.finish(|| match reply {
            Ok(Value::Nil) => FlightResult::Value(None, step),
            Ok(Value::BulkString(bytes)) => FlightResult::Value(Some(bytes.into()), step),
            Ok(_) => FlightResult::Failed(Error::unexpected_reply(backend, "get")),
            Err(error) => FlightResult::Failed(redis_error(backend, "get", error)),
        });
    }

    async fn wait_for_lone_read(&self, name: &[u8]) {
        let (slot, reading) = self.slot(name);
        loop {
            // Created before the check, so that no end is missed in between.
            let ended = self.lone_read_ended.notified();
            if slot.load(SeqCst) != reading {
                return;
            }
            ended.await;
        }
    }

    /// Returns the slot of a key, and its content during a lone read of that key.
    fn slot(&self, name: &[u8]) -> (&AtomicU64, u64) {
        let hash = xxh3_64(name);
        (&self.slots[(hash >> 32) as usize % SLOTS], hash | IS_READING)
    }
}

impl LoneRead<'_> {
    /// Ends the read, and remembers whether its value was small.
    pub(super) fn finish(mut self, reply: &Result<Value>) {
        // A key without a payload may be about to get a large one.
        let small_lens = HEADER_LEN + 1..=MAX_SMALL_LEN;
        self.is_small = matches!(reply, Ok(Value::BulkString(bytes)) if small_lens.contains(&bytes.len()));
    }
}

impl Drop for LoneRead<'_> {
    fn drop(&mut self) {
        let next = if self.is_small {
            self.mark & !IS_READING
        } else {
            VACANT
        };
        if next != self.mark {
            // This fails if another key has taken the slot.
            let _ = self.slot.compare_exchange(self.mark, next, SeqCst, SeqCst);
            self.reads.lone_read_ended.notify_waiters();
        }
    }
}
