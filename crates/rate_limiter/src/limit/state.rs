//! The state of a key under a limit, whose algorithm is known only at run time.
//!
//! A limit has one or more *parts*, each a quota with its algorithm. A limit with a name keeps its state when
//! a new *release* of the user's service changes it; on a server, two releases may use one key side by side.
//!
//! The state of one bucket, window or counter can be packed into a 64-bit word, whose highest bits say which
//! of them it is.

use crate::{
    BucketState, State, bucket, fixed_window::WindowState, sliding_window_counter::CounterState,
    sliding_window_log::LogState,
};

/// The state of a key under a [`Limit`](crate::Limit).
///
/// The state is kept when the quota changes, and reset when the algorithm changes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LimitState(pub(super) AnyState);

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum AnyState {
    /// The key has its full quota.
    #[default]
    Fresh,
    Bucket(BucketState),
    Window(WindowState),
    Counter(CounterState),
    Log(Box<LogState>),
    /// One state for each part of a limit.
    All(Box<[AnyState]>),
    /// The state of a named limit on a server.
    Slots(Box<[Slot]>),
}

/// Identifies a part (one quota) of a named limit across releases. Parts with the same id and the same kind
/// of state can share a state, whatever their tokens.
///
/// Parts with different ids cannot. If a state reaches much further into the future than a rule expects, the
/// rule concludes that the clock was set back, and shortens it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartId {
    /// The period of the quota, in microseconds.
    pub(crate) period: u64,
    /// Separates parts of the same period. The bits above the lowest 16 are the number of periods in which a
    /// burst refills, rounded up. The lowest 16 number the parts of a limit that are otherwise alike.
    pub(crate) variant: u64,
}

/// The state of one part of a named limit on a server, where releases with different parts meet.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Slot {
    pub(crate) id: PartId,
    pub(crate) state: AnyState,
}

/// Defines the accessor for a kind of state. It resets a state of another kind.
macro_rules! accessor {
    ($name:ident, $variant:ident, $state:ty) => {
        #[inline]
        pub(super) fn $name(&mut self) -> &mut $state {
            if !matches!(self, Self::$variant(_)) {
                *self = Self::$variant(Default::default());
            }
            match self {
                Self::$variant(state) => state,
                _ => unreachable!("the variant was set above"),
            }
        }
    };
}

impl AnyState {
    accessor!(bucket_or_reset, Bucket, BucketState);
    accessor!(window_or_reset, Window, WindowState);
    accessor!(counter_or_reset, Counter, CounterState);
    accessor!(log_or_reset, Log, LogState);

    /// The states of `count` parts. Any other state is reset.
    pub(super) fn all_or_reset(&mut self, count: usize) -> &mut [Self] {
        if !matches!(self, Self::All(states) if states.len() == count) {
            *self = Self::All(vec![Self::Fresh; count].into());
        }

        match self {
            Self::All(states) => states,
            _ => unreachable!("the variant was set above"),
        }
    }

    /// The time in microseconds from which the key has its full quota again.
    pub(super) fn expires_at(&self) -> u64 {
        match self {
            Self::Fresh => 0,
            Self::Bucket(state) => state.expires_at(),
            Self::Window(state) => state.expires_at(),
            Self::Counter(state) => state.expires_at(),
            Self::Log(state) => state.expires_at(),
            Self::All(states) => states.iter().map(Self::expires_at).max().unwrap_or(0),
            Self::Slots(slots) => slots
                .iter()
                .map(|slot| slot.state.expires_at())
                .max()
                .unwrap_or(0),
        }
    }
}

#[cfg(any(test, fuzzing, feature = "postgres", feature = "scylla"))]
impl LimitState {
    pub(crate) const fn inner(&self) -> &AnyState {
        &self.0
    }

    pub(crate) const fn from_inner(state: AnyState) -> Self {
        Self(state)
    }
}

impl State for LimitState {
    #[inline]
    fn expires_at(&self) -> u64 {
        self.0.expires_at()
    }

    #[inline]
    fn pack(&self) -> Option<u64> {
        match &self.0 {
            AnyState::Bucket(state) => state.pack(),
            AnyState::Window(state) => Some(state.pack()? | WINDOW_TAG.0),
            AnyState::Counter(state) => Some(state.pack()? | COUNTER_TAG.0),
            // A log, several parts and slots do not fit in a word, and `Fresh` has no packed form.
            _ => None,
        }
    }

    #[inline]
    fn unpack(word: u64) -> Self {
        Self(if WINDOW_TAG.is_tag_of(word) {
            AnyState::Window(WindowState::unpack(PackedKind::untagged(word)))
        } else if COUNTER_TAG.is_tag_of(word) {
            AnyState::Counter(CounterState::unpack(PackedKind::untagged(word)))
        } else {
            AnyState::Bucket(BucketState::unpack(word))
        })
    }

    #[inline]
    fn packed_fresh_at(word: u64) -> u64 {
        // The word is a bucket, whose time can be read without building a `LimitState`.
        if word < bucket::PACKED_END {
            BucketState::packed_fresh_at(word)
        } else {
            Self::unpack(word).expires_at()
        }
    }
}

/// The tag in the top four bits of a packed state, which marks a window or a counter. A bucket has no tag:
/// all of its words are below `WINDOW_TAG`.
#[derive(Clone, Copy)]
pub(super) struct PackedKind(u64);

pub(super) const WINDOW_TAG: PackedKind = PackedKind(0b0110 << 60);
pub(super) const COUNTER_TAG: PackedKind = PackedKind(0b0111 << 60);

impl PackedKind {
    /// The bits of the state itself.
    const STATE_MASK: u64 = (1 << 60) - 1;

    #[inline(always)]
    pub(super) const fn untagged(word: u64) -> u64 {
        word & Self::STATE_MASK
    }

    #[inline(always)]
    pub(super) const fn is_tag_of(self, word: u64) -> bool {
        word & !Self::STATE_MASK == self.0
    }

    /// Removes the tag from `word`, applies `change`, and tags the new word again.
    #[inline(always)]
    pub(super) fn change_untagged<T>(
        self,
        word: u64,
        change: impl FnOnce(u64) -> Option<(u64, T)>,
    ) -> Option<(u64, T)> {
        let (next, result) = change(Self::untagged(word))?;
        Some((next | self.0, result))
    }
}

// The word of a bucket must never look tagged.
const _: () = assert!(bucket::PACKED_END <= WINDOW_TAG.0);
