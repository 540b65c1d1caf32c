//! A set of the steps of one saga. A step is identified by its index in the saga's list of steps.

use std::{
    iter,
    ops::{BitAnd, BitOr, BitOrAssign},
};

/// The number of steps that fit into a [`StepSet`].
pub(crate) const MAX_STEPS: usize = 64;

/// A set of steps, with bit `n` for step `n`. `a | b` is the union, and `a & b` the intersection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StepSet(u64);

impl StepSet {
    pub(crate) const EMPTY: Self = Self(0);

    /// The set of a single step; empty if the index does not fit.
    #[inline]
    pub(crate) const fn only(step: usize) -> Self {
        Self(1).shifted_by(step)
    }

    /// The steps from 0 up to, but not including, `end`.
    #[inline]
    pub(crate) const fn below(end: usize) -> Self {
        if end < MAX_STEPS {
            Self((1 << end) - 1)
        } else {
            Self(u64::MAX)
        }
    }

    #[inline]
    pub(crate) const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// The stored form.
    #[inline]
    pub(crate) const fn bits(self) -> u64 {
        self.0
    }

    #[inline]
    pub(crate) const fn is_empty(self) -> bool {
        self.0 == 0
    }

    #[inline]
    pub(crate) const fn len(self) -> u32 {
        self.0.count_ones()
    }

    #[inline]
    pub(crate) const fn contains(self, step: usize) -> bool {
        self.intersects(Self::only(step))
    }

    #[inline]
    pub(crate) const fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    #[inline]
    pub(crate) const fn is_subset_of(self, other: Self) -> bool {
        self.without(other).is_empty()
    }

    /// The steps of this set that are not in `other`.
    #[inline]
    pub(crate) const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    #[inline]
    pub(crate) const fn insert(&mut self, step: usize) {
        self.0 |= Self::only(step).0;
    }

    #[inline]
    pub(crate) const fn remove(&mut self, step: usize) {
        *self = self.without(Self::only(step));
    }

    /// Adds `offset` to the index of each step. Steps that no longer fit are dropped.
    #[inline]
    pub(crate) const fn shifted_by(self, offset: usize) -> Self {
        if offset < MAX_STEPS {
            Self(self.0 << offset)
        } else {
            Self::EMPTY
        }
    }

    /// The step with the lowest index.
    #[inline]
    pub(crate) const fn first(self) -> Option<usize> {
        if self.is_empty() {
            None
        } else {
            Some(self.0.trailing_zeros() as usize)
        }
    }

    /// The steps in ascending order.
    #[inline]
    pub(crate) fn iter(mut self) -> impl Iterator<Item = usize> {
        iter::from_fn(move || {
            let step = self.first()?;
            self.remove(step);
            Some(step)
        })
    }
}

impl BitOr for StepSet {
    type Output = Self;

    #[inline]
    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitOrAssign for StepSet {
    #[inline]
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

impl BitAnd for StepSet {
    type Output = Self;

    #[inline]
    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}
