//! The range of link numbers that a process has reserved in the database.
//!
//! Lists are sorted by number, so numbers have to grow with time across all processes. A range is therefore
//! used for one second only, and its size follows the rate at which this process creates links.

const MAX_SIZE: u64 = 1 << 16;

#[derive(Debug)]
pub(super) struct NumberRange {
    next: u64,
    end: u64,
    /// How many numbers were reserved.
    size: u64,
    /// The second since 1970 in which they were reserved.
    reserved_at: u64,
}

/// A range that is used up, so that the first link reserves a real one, of twice this `size`.
impl Default for NumberRange {
    fn default() -> Self {
        Self {
            next: 0,
            end: 0,
            size: 8,
            reserved_at: 0,
        }
    }
}

impl NumberRange {
    pub(super) const fn new(start: u64, size: u64, second: u64) -> Self {
        Self {
            next: start,
            end: start + size,
            size,
            reserved_at: second,
        }
    }

    /// The size of the range that has to replace this one at `second`; `None` while this one can be used. The
    /// size doubles if this range is used up, and halves if its second has passed first.
    pub(super) fn replacement_size(&self, second: u64) -> Option<u64> {
        if self.next == self.end {
            Some((2 * self.size).min(MAX_SIZE))
        } else if self.reserved_at < second {
            // Numbers are left over.
            Some((self.size / 2).max(1))
        } else {
            None
        }
    }

    pub(super) const fn end(&self) -> u64 {
        self.end
    }

    /// Takes the next number. The range must not be used up.
    pub(super) const fn take(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }
}
