//! The aliases of the store in memory. An *alias* is a name that an owner chose for a link. Other links are
//! reached by a code that is computed from their *number*; no alias may equal such a code.

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
};

use parking_lot::RwLock;

use crate::Code;

/// The aliases, and the numbers of their links.
#[derive(Debug, Default)]
pub(super) struct Aliases {
    /// The number of claims that were ever started. While it is zero, look-ups take no lock.
    claims: AtomicUsize,
    maps: RwLock<AliasMaps>,
}

#[derive(Debug, Default)]
struct AliasMaps {
    number_by_alias: HashMap<Code, u32>,
    alias_by_number: HashMap<u32, Code>,
}

/// Why a link cannot have an alias.
#[derive(Debug)]
pub(super) enum ClaimError {
    /// The link with this number has it.
    HeldBy(u32),
    /// It is the code of a number that was taken.
    IsAssignedCode,
}

impl Aliases {
    #[inline]
    pub(super) fn number_of(&self, alias: &Code) -> Option<u32> {
        if self.claims.load(SeqCst) == 0 {
            None
        } else {
            self.maps.read().number_by_alias.get(alias).copied()
        }
    }

    /// Whether `code` is an alias. A caller that checks the code of a new number must take that number first;
    /// `claim` explains why.
    #[inline]
    pub(super) fn contains(&self, code: &Code) -> bool {
        self.number_of(code).is_some()
    }

    pub(super) fn alias_of(&self, number: u32) -> Option<Code> {
        self.maps.read().alias_by_number.get(&number).copied()
    }

    /// Makes the alias of the link with this number available again. Returns `false` if that link does not
    /// have it.
    pub(super) fn release(&self, alias: &Code, number: u32) -> bool {
        let mut maps = self.maps.write();
        if maps.number_by_alias.get(alias) != Some(&number) {
            return false;
        }

        // The entry in `alias_by_number` stays, so the removed link still has its former name.
        maps.number_by_alias.remove(alias);
        true
    }

    /// Assigns the alias to the link with this number, unless it is in use, or `is_assigned_code` reports
    /// that it is the code of a number that was taken.
    ///
    /// A thread that takes a number checks the aliases afterwards, and a thread that claims an alias checks
    /// the numbers afterwards. At least one of them sees the other, so a code and an alias are never equal.
    pub(super) fn claim(
        &self,
        alias: &Code,
        number: u32,
        is_assigned_code: impl Fn() -> bool,
    ) -> Result<(), ClaimError> {
        // The claim is counted before the numbers are checked. From here on, look-ups take the lock, and so
        // cannot miss this alias.
        self.claims.fetch_add(1, SeqCst);
        let mut maps = self.maps.write();

        if is_assigned_code() {
            return Err(ClaimError::IsAssignedCode);
        }

        match maps.number_by_alias.entry(*alias) {
            Entry::Occupied(entry) => return Err(ClaimError::HeldBy(*entry.get())),
            Entry::Vacant(entry) => entry.insert(number),
        };

        maps.alias_by_number.insert(number, *alias);
        Ok(())
    }
}
