//! What a handoff knows about the hints that wait. It does no I/O, and one lock guards all of it.
//!
//! ```text
//! reserve ─► being appended ─ end_append ─► stored ─ release ─► gone    delivered, refused or expired
//!                  └─ the append fails ─► gone └─ forget_all ─► gone    the stream has lost it
//! ```
//!
//! A hint counts from before its append, so that later messages of its key queue behind it. Of the hints that are
//! *inherited* from earlier runs, only their number is known, which some backends estimate.

use backends::ErrorKind;
use hashbrown::{HashMap, HashSet, hash_map::Entry};

use super::{HandoffBuilder, counted::CountedHints, millis};
use crate::record::NO_KEY_HASH;

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The hints of this run. The next two fields are their totals.
    counted: CountedHints,
    /// By the hash of the key.
    hints_per_key: HashMap<u64, u32>,
    bytes: u64,
    /// The number of appends in progress.
    appending: u64,
    inherited: u64,
    /// The hashes of the keys that may have inherited hints; `None` while they are unknown.
    inherited_keys: Option<HashSet<u64>>,
    /// The last hints are delivered, but their acknowledgements are not stored yet.
    is_flushing: bool,
    /// When the oldest hint was written, in milliseconds since 1970.
    oldest_millis: u64,
}

/// A hint of this run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hint {
    pub(super) number: u64,
    pub(super) key_hash: u64,
    pub(super) bytes: u64,
}

impl Ledger {
    pub(super) fn new(inherited: u64) -> Self {
        Self {
            inherited,
            oldest_millis: u64::MAX,
            ..Self::default()
        }
    }

    /// The number of waiting hints. It reaches 0 only once a restart would replay none.
    pub(super) fn len(&self) -> u64 {
        (self.counted.len() + self.inherited).max(self.is_flushing.into())
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn has_inherited(&self) -> bool {
        self.inherited > 0
    }

    /// Whether a message with this key could overtake a hint. Messages without a key have no order to keep.
    pub(super) fn may_have_key(&self, key_hash: u64) -> bool {
        let may_be_inherited = self
            .inherited_keys
            .as_ref()
            .is_none_or(|keys| keys.contains(&key_hash));
        (self.has_inherited() && may_be_inherited)
            || (key_hash != NO_KEY_HASH && self.hints_per_key.contains_key(&key_hash))
    }

    /// Counts a hint that is about to be appended, or says which limit it exceeds.
    pub(super) fn reserve(
        &mut self,
        key_hash: u64,
        bytes: u64,
        now_millis: u64,
        limits: &HandoffBuilder,
    ) -> Result<Hint, (ErrorKind, &'static str)> {
        if self.len() == 0 {
            self.oldest_millis = now_millis;
        }
        self.note_age(now_millis);
        if now_millis - self.oldest_millis > millis(limits.window) {
            let text = "cannot store the message as a hint for later delivery, because the target has been unavailable for longer than hints are kept: restore the target, or raise `window`";
            return Err((ErrorKind::Unavailable, text));
        }

        // Hints of earlier runs are assumed to be as large as this one.
        let inherited_bytes = self.inherited.saturating_mul(bytes);
        if (self.bytes + bytes).saturating_add(inherited_bytes) > limits.bytes {
            return Err((
                ErrorKind::Overloaded,
                "cannot store the message for later delivery: the undelivered messages would exceed `max_bytes`",
            ));
        }

        self.appending += 1;
        self.bytes += bytes;
        *self.hints_per_key.entry(key_hash).or_default() += 1;
        Ok(Hint {
            number: self.counted.add(),
            key_hash,
            bytes,
        })
    }

    pub(super) fn end_append(&mut self, hint: Hint, is_stored: bool) {
        self.appending -= 1;
        if !is_stored {
            self.remove(hint);
        }
    }

    /// Removes hints that are done. If they were the last, returns `true`, and [`flushed`](Self::flushed) has
    /// to follow.
    pub(super) fn release(&mut self, own: &[Hint], inherited: u64) -> bool {
        let had_hints = self.len() > 0;
        own.iter().for_each(|hint| self.remove(*hint));
        self.inherited = self.inherited.saturating_sub(inherited);

        self.is_flushing = had_hints && self.len() == 0;
        self.is_flushing
    }

    pub(super) fn flushed(&mut self) {
        self.is_flushing = false;
    }

    /// Notes when a waiting hint was written, because the window counts from the oldest one even after a restart.
    pub(super) fn note_age(&mut self, created_millis: u64) {
        self.oldest_millis = self.oldest_millis.min(created_millis);
    }

    pub(super) fn set_inherited_keys(&mut self, keys: HashSet<u64>) {
        self.inherited_keys = Some(keys);
    }

    /// A number that changes with each append; `None` while one is in progress.
    pub(super) fn version(&self) -> Option<u64> {
        (self.appending == 0).then_some(self.counted.next_number())
    }

    /// Forgets all hints, unless one was appended since `version`. Returns how many were of this run.
    pub(super) fn forget_all(&mut self, version: u64) -> u64 {
        if self.version() != Some(version) {
            return 0;
        }

        let lost = self.counted.len();
        self.counted.clear();
        self.hints_per_key.clear();
        self.bytes = 0;
        self.inherited = 0;
        lost
    }

    /// Does nothing the second time: a failed append may have stored the hint, and a hint may come twice.
    fn remove(&mut self, hint: Hint) {
        if !self.counted.remove(hint.number) {
            return;
        }

        self.bytes = self.bytes.saturating_sub(hint.bytes);
        if let Entry::Occupied(mut count) = self.hints_per_key.entry(hint.key_hash) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use testkit::SplitMix64;

    use super::*;

    impl Ledger {
        /// Recounts the totals from the hints that wait.
        fn check_invariants(&self, waiting: &[Hint], appending: &[Hint]) {
            let mut hints_per_key = HashMap::<u64, u32>::new();
            for hint in waiting {
                *hints_per_key.entry(hint.key_hash).or_default() += 1;
            }

            assert_eq!(self.hints_per_key, hints_per_key);
            assert_eq!(self.len(), waiting.len() as u64 + self.inherited);
            assert_eq!(self.bytes, waiting.iter().map(|hint| hint.bytes).sum::<u64>());
            assert_eq!(self.version().is_some(), appending.is_empty());
        }
    }

    /// Appends fail although they have stored their hint, hints are delivered twice, and the stream loses them.
    #[test]
    fn the_totals_match_the_hints_after_each_step() {
        let limits = HandoffBuilder::default().max_bytes(500);

        for seed in 0..100 {
            let mut random = SplitMix64(seed);
            let mut ledger = Ledger::new(random.below(3));
            let mut all = Vec::new();
            let mut waiting = Vec::new();
            let mut appending = Vec::new();
            let mut audited = (0, 0);

            for _ in 0..300 {
                match random.below(10) {
                    0..3 => {
                        let hint = ledger
                            .reserve(random.below(4), random.below(100), 1, &limits)
                            .ok();
                        for list in [&mut all, &mut waiting, &mut appending] {
                            list.extend(hint);
                        }
                    }
                    3..7 if !appending.is_empty() => {
                        let hint = appending.remove(0);
                        let is_stored = random.below(4) > 0;
                        ledger.end_append(hint, is_stored);
                        waiting.retain(|other: &Hint| is_stored || other.number != hint.number);
                    }
                    7 | 8 if !all.is_empty() => {
                        let hint = random.of(&all[all.len().saturating_sub(4)..]);
                        waiting.retain(|other| other.number != hint.number);
                        if ledger.release(&[hint], random.below(2)) {
                            assert_eq!((ledger.len(), waiting.len()), (1, 0));
                            ledger.flushed();
                        }
                    }
                    9 => {
                        let (version, appended) = audited;
                        let lost = if appended == all.len() {
                            waiting.drain(..).count()
                        } else {
                            0
                        };
                        assert_eq!(ledger.forget_all(version), lost as u64);
                        audited = ledger.version().map_or(audited, |version| (version, all.len()));
                    }
                    _ => {}
                }

                ledger.check_invariants(&waiting, &appending);
                assert!(ledger.bytes() <= 500);
            }
        }
    }
}
