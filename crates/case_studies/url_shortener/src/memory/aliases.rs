use std::{
    collections::{HashMap, hash_map::Entry},
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
};

use parking_lot::RwLock;

use super::Code;

/// The aliases, and the numbers of their links.
#[derive(Debug, Default)]
pub(super) struct Aliases {
    /// The number of claims that were ever started. While it is zero, look-ups take no lock.
    claims: AtomicUsize,
    known: RwLock<AliasMaps>,
}

#[derive(Debug, Default)]
struct AliasMaps {
    numbers: HashMap<Code, u32>,
    names: HashMap<u32, Code>,
}

impl Aliases {
    #[inline]
    pub(super) fn find(&self, alias: &Code) -> Option<u32> {
        if self.claims.load(SeqCst) == 0 {
            None
        } else {
            self.known.read().numbers.get(alias).copied()
        }
    }

    /// Whether `code` is an alias. To check the code of a number, take the number first.
    #[inline]
    pub(super) fn has(&self, code: &Code) -> bool {
        self.find(code).is_some()
    }

    pub(super) fn of(&self, number: u32) -> Option<Code> {
        self.known.read().names.get(&number).copied()
    }

    /// Makes the alias of the link with this number available again.
    pub(super) fn release(&self, alias: &Code, number: u32) -> bool {
        let mut known = self.known.write();
        known.numbers.get(alias) == Some(&number) && known.numbers.remove(alias).is_some()
    }

    /// Assigns the alias to the link with this number, unless it is in use, or `is_used` reports that it is
    /// the code of a number that was taken.
    ///
    /// A thread that takes a number checks the aliases afterwards, and a thread that claims an alias checks
    /// the numbers afterwards. At least one of them sees the other, so a code and an alias are never equal.
    pub(super) fn claim(
        &self,
        alias: &Code,
        number: u32,
        is_used: impl Fn() -> bool,
    ) -> Result<(), Option<u32>> {
        self.claims.fetch_add(1, SeqCst);
        let mut known = self.known.write();

        if is_used() {
            return Err(None);
        }

        match known.numbers.entry(*alias) {
            Entry::Occupied(entry) => return Err(Some(*entry.get())),
            Entry::Vacant(entry) => entry.insert(number),
        };

        known.names.insert(number, *alias);
        Ok(())
    }
}
