//! The values that a [`Trie`](crate::__private::Trie) stores for one pattern.

use std::{mem, slice};

/// One or more values. Most patterns have one, which needs no allocation.
#[derive(Clone)]
pub(super) enum Values<T> {
    One(T),
    #[expect(clippy::box_collection, reason = "an entry has to fit in a line of the cache")]
    Many(Box<Vec<T>>),
}

impl<T> Values<T> {
    pub(super) fn as_slice(&self) -> &[T] {
        match self {
            Self::One(value) => slice::from_ref(value),
            Self::Many(values) => values,
        }
    }

    pub(super) fn push(&mut self, value: T) {
        match self {
            Self::Many(values) => values.push(value),
            Self::One(_) => {
                // Switch to a list, and move the first value into it.
                let previous = mem::replace(self, Self::Many(Box::new(Vec::with_capacity(4))));
                if let Self::One(first) = previous {
                    self.push(first);
                }
                self.push(value);
            }
        }
    }
}
