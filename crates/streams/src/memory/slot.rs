//! Finds streams in memory by their names.
//!
//! A stream has to reach the same dead letters as `open("NAME.dead")`, but cannot hold the backend, which holds the
//! stream. So the streams `NAME`, `NAME.dead`, `NAME.dead.dead` and so on form a chain of *slots*. The backend holds
//! the first slot, and each stream the slot after its own.

use std::sync::{Arc, OnceLock, atomic::Ordering};

use backends::{__private::in_memory, Backend, Result};
use parking_lot::Mutex;

use super::{CAPACITY, Memory, PARTITIONS};
use crate::dead::{SUFFIX, dead_letter_name};

/// The place of the stream with one name.
pub(super) struct Slot {
    name: String,
    stream: Mutex<Option<Memory>>,
    dead_letters: OnceLock<Arc<Slot>>,
}

/// Returns the stream `name` in the memory of `backend`.
pub(crate) async fn open(backend: &Backend, name: &str) -> Result<Memory> {
    let slot = find(backend, name).await?;

    // The letters of a very long name have a substitute, and so begin a chain of their own.
    let letters = dead_letter_name(name);
    if letters.strip_suffix(SUFFIX) != Some(name) {
        let _ = slot.dead_letters.set(find(backend, &letters).await?);
    }
    Ok(slot.open())
}

async fn find(backend: &Backend, name: &str) -> Result<Arc<Slot>> {
    let mut first = name;
    while let Some(shorter) = first.strip_suffix(SUFFIX).filter(|rest| !rest.is_empty()) {
        first = shorter;
    }

    // A slot is never closed, because it replaces a closed stream itself.
    let new_slot = || Ok(Slot::new(first.to_owned()));
    let mut slot = in_memory(backend, first, async |_| Ok(()), new_slot).await?;
    while slot.name.len() < name.len() {
        slot = slot.dead_letters();
    }
    Ok(slot)
}

impl Slot {
    pub(super) fn new(name: String) -> Arc<Self> {
        Arc::new(Self {
            name,
            stream: Mutex::default(),
            dead_letters: OnceLock::new(),
        })
    }

    /// Returns the stream, or a new one if there is none or it was closed.
    pub(super) fn open(&self) -> Memory {
        let mut stream = self.stream.lock();
        stream.take_if(|stream| stream.0.is_closed.load(Ordering::Acquire));

        let new_stream = || Memory::with_dead_letters(&self.name, PARTITIONS, CAPACITY, self.dead_letters());
        stream.get_or_insert_with(new_stream).clone()
    }

    fn dead_letters(&self) -> Arc<Self> {
        Arc::clone(
            self.dead_letters
                .get_or_init(|| Self::new(dead_letter_name(&self.name))),
        )
    }
}
