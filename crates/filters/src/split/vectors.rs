//! The fallback for CPUs on which the split-block filter uses no vector instructions. It has the interface of
//! `x86.rs` and `arm.rs`.

use crate::lines::{Line, Lines};

/// This type has no values. So `detect` returns `None`, the portable code is used, and the other methods can
/// never be called.
#[derive(Clone, Copy, Debug)]
pub(super) enum Vectors {}

impl Vectors {
    pub(super) const fn detect() -> Option<Self> {
        None
    }

    pub(super) const fn contains(self, _: &Line, _: u64) -> bool {
        match self {}
    }

    pub(super) const fn contains_all(self, _: &Lines, _: &[u64], _: &mut [bool]) {
        match self {}
    }

    pub(super) const fn set_all(self, _: &mut Lines, _: &[u64]) -> u64 {
        match self {}
    }
}
