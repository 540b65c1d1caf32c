//! The part of a group's stored progress in a partition that release 0.1.0 does not have: attempts with their
//! times, and done entries beyond its bitmap.
//!
//! The *bitmap* has one bit for each offset, which is set if the entry is *done*: the group has handled it.
//! The extension is a sequence of LEB128 numbers:
//!
//! 1. The version.
//! 2. 1 if a consumer was active, otherwise 0.
//! 3. The end of the delivered entries, relative to `base`, the offset of the first bit of the bitmap.
//! 4. The number of runs of done entries. Each has a distance and a length.
//! 5. The unit of due times, in milliseconds.
//! 6. The number of runs of entries with equal attempts. Each has a distance, a length, the count of
//!    attempts, `failures << 3 | status`, and the difference of its due time to that of the previous run
//!    (zigzag).
//!
//! A *run* is a range of neighbouring offsets. Its *distance* is counted from the end of the previous run, or
//! from `base`.

use std::ops::Range;

use super::{Progress, WORD_BITS};
use crate::algorithm::attempts::{Attempts, Status, from_millis};

const VERSION: u64 = 1;
/// The status of a run takes the lowest bits of the number that has its failures.
const STATUS_BITS: u32 = 3;
const STATUS_MASK: u64 = (1 << STATUS_BITS) - 1;
/// The maximum number of bytes of everything but the runs.
const MAX_HEADER_BYTES: usize = 32;
/// Units of due times in milliseconds. With a larger one, more neighbours have equal attempts and share a
/// run.
const DUE_UNITS_MILLIS: [u64; 3] = [1, 1_000, 60_000];
/// The maximum distance of a stored offset from `base`. Damaged data could otherwise take all memory when it
/// is read.
const MAX_SPAN: u64 = 1 << 30;
/// The maximum number of entries whose attempts are stored, for the same reason.
const MAX_ATTEMPTS: usize = 1 << 22;

/// Neighbouring entries with equal attempts.
#[derive(Clone, Copy)]
struct AttemptRun {
    first: u64,
    length: u64,
    attempts: Attempts,
    /// The due time in units, rounded up.
    due: u64,
}

impl Progress {
    /// Encodes the attempts, and the done entries from word `first_word` on, in at most `max_bytes`. What
    /// does not fit is left out. Also returns whether that includes done entries.
    pub(super) fn encode_extension(&self, first_word: usize, max_bytes: usize) -> (Vec<u8>, bool) {
        let capacity = max_bytes.saturating_sub(MAX_HEADER_BYTES);
        let max_words = ((MAX_SPAN / WORD_BITS) as usize).saturating_sub(first_word);
        let mut done = self.done_runs(first_word, max_words);
        let mut done_bytes = encode_done(self.base, &done);

        // A repeated record is worse than an early retry, so done entries get most of the space. Attempts get
        // what these leave, and at least a third.
        let attempt_capacity = capacity.saturating_sub(done_bytes.len()).max(capacity / 3);
        let attempt_bytes = self.encode_attempts(attempt_capacity);

        // Drop the last eighth of the done runs until both parts fit.
        let all_runs = done.len();
        while !done.is_empty() && done_bytes.len() + attempt_bytes.len() > capacity {
            done.truncate(done.len() * 7 / 8);
            done_bytes = encode_done(self.base, &done);
        }

        let mut bytes = Vec::new();
        write_varint(&mut bytes, VERSION);
        write_varint(&mut bytes, u64::from(!self.is_idle()));
        write_varint(&mut bytes, self.delivered_end.saturating_sub(self.base));
        bytes.extend(done_bytes);
        bytes.extend(attempt_bytes);
        (bytes, done.len() < all_runs)
    }

    /// Adds what [`encode_extension`](Self::encode_extension) returned, and returns whether a consumer was
    /// active. `None` for anything else.
    pub(super) fn decode_extension(&mut self, base: u64, mut bytes: &[u8]) -> Option<bool> {
        let bytes = &mut bytes;
        if read_varint(bytes)? != VERSION {
            return None;
        }

        let was_active = read_varint(bytes)? == 1;
        self.delivered_end = base.checked_add(read_varint(bytes)?)?;

        self.decode_done_runs(base, bytes)?;
        self.decode_attempt_runs(base, bytes)?;
        Some(was_active)
    }

    fn decode_done_runs(&mut self, base: u64, bytes: &mut &[u8]) -> Option<()> {
        let run_count = read_varint(bytes)?;
        let mut previous_end = base;

        for _ in 0..run_count {
            self.mark_range_done(read_run(bytes, base, &mut previous_end)?);
        }
        Some(())
    }

    fn decode_attempt_runs(&mut self, base: u64, bytes: &mut &[u8]) -> Option<()> {
        let unit_millis = read_varint(bytes)?;
        let run_count = read_varint(bytes)?;
        let mut previous_end = base;
        let mut due_units = 0_u64;

        for _ in 0..run_count {
            let run = read_run(bytes, base, &mut previous_end)?;
            let count = u32::try_from(read_varint(bytes)?).ok()?;
            let failures_and_status = read_varint(bytes)?;
            let due_difference = from_zigzag(read_varint(bytes)?);
            due_units = due_units.wrapping_add_signed(due_difference);

            let entry_count = self.attempts.len() as u64 + (run.end - run.start);
            // No encoder writes that many, so the data is damaged.
            if entry_count > 2 * MAX_ATTEMPTS as u64 {
                return None;
            }

            let attempts = Attempts {
                count,
                failures: u32::try_from(failures_and_status >> STATUS_BITS).ok()?,
                status: Status::from_number(failures_and_status & STATUS_MASK)?,
                due: from_millis(due_units.saturating_mul(unit_millis)),
            };
            for offset in run {
                self.set_attempts(offset, attempts);
            }
        }
        Some(())
    }

    /// Encodes the attempts with the finest unit that fits. If none does, some are left out.
    fn encode_attempts(&self, max_bytes: usize) -> Vec<u8> {
        let mut runs = Vec::new();
        let mut bytes = Vec::new();
        for unit in DUE_UNITS_MILLIS {
            runs = self.attempt_runs(unit);
            bytes = encode_attempt_runs(self.base, unit, &runs);
            if bytes.len() <= max_bytes {
                return bytes;
            }
        }

        // Even the coarsest unit does not fit, so drop an eighth of the runs at a time. The sort puts those
        // that only wait for a retry last. The others matter more: without its attempts, a record could crash
        // its consumers for ever.
        runs.sort_by_key(|run| run.attempts.status == Status::Waiting);

        while !runs.is_empty() && bytes.len() > max_bytes {
            // Each run takes several bytes, so more than `max_bytes` runs never fit.
            runs.truncate((runs.len() * 7 / 8).min(max_bytes));
            // The encoding needs the runs by offset, while `runs` stays in the order of importance.
            let mut kept = runs.clone();
            kept.sort_unstable_by_key(|run| run.first);
            bytes = encode_attempt_runs(self.base, DUE_UNITS_MILLIS[DUE_UNITS_MILLIS.len() - 1], &kept);
        }

        bytes
    }

    /// Groups the attempts into runs, with due times rounded up to `unit` milliseconds.
    fn attempt_runs(&self, unit: u64) -> Vec<AttemptRun> {
        let stored = self
            .attempts
            .range(self.base..self.base.saturating_add(MAX_SPAN))
            .take(MAX_ATTEMPTS);

        let mut runs: Vec<AttemptRun> = Vec::new();

        for (&first, &attempts) in stored {
            let next = AttemptRun {
                first,
                length: 1,
                attempts,
                due: attempts.due_millis().div_ceil(unit),
            };

            match runs.last_mut() {
                Some(run) if run.first + run.length == first && run.has_equal_attempts(&next) => {
                    run.length += 1;
                }
                _ => runs.push(next),
            }
        }

        runs
    }
}

impl AttemptRun {
    fn has_equal_attempts(&self, other: &Self) -> bool {
        self.attempts.count == other.attempts.count
            && self.attempts.failures == other.attempts.failures
            && self.attempts.status == other.attempts.status
            && self.due == other.due
    }
}

fn encode_done(base: u64, runs: &[(u64, u64)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_varint(&mut bytes, runs.len() as u64);

    let mut previous_end = base;
    for &(start, end) in runs {
        write_varint(&mut bytes, start - previous_end);
        write_varint(&mut bytes, end - start);
        previous_end = end;
    }

    bytes
}

fn encode_attempt_runs(base: u64, unit: u64, runs: &[AttemptRun]) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_varint(&mut bytes, unit);
    write_varint(&mut bytes, runs.len() as u64);

    let mut previous_end = base;
    let mut previous_due = 0;
    for run in runs {
        write_varint(&mut bytes, run.first - previous_end);
        write_varint(&mut bytes, run.length);
        write_varint(&mut bytes, run.attempts.count.into());

        let failures_and_status =
            (u64::from(run.attempts.failures) << STATUS_BITS) | run.attempts.status as u64;
        write_varint(&mut bytes, failures_and_status);

        let due_difference = run.due.wrapping_sub(previous_due).cast_signed();
        write_varint(&mut bytes, to_zigzag(due_difference));
        previous_end = run.first + run.length;
        previous_due = run.due;
    }

    bytes
}

/// Reads the run that follows `end`, and moves `end` behind it.
fn read_run(bytes: &mut &[u8], base: u64, end: &mut u64) -> Option<Range<u64>> {
    let start = end.checked_add(read_varint(bytes)?)?;
    *end = start.checked_add(read_varint(bytes)?)?;
    (*end - base <= MAX_SPAN).then_some(start..*end)
}

fn write_varint(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

fn read_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        number |= u64::from(byte & 0x7f) << shift;
        if *byte < 0x80 {
            return Some(number);
        }
    }

    None
}

/// Maps numbers near zero to small unsigned ones, as Protocol Buffers do.
fn to_zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)).cast_unsigned()
}

fn from_zigzag(number: u64) -> i64 {
    (number >> 1).cast_signed() ^ -(number & 1).cast_signed()
}
