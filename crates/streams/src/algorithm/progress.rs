//! The progress of a consumer group in a partition whose entries have consecutive offsets.
//!
//! Entries are acknowledged in any order, so a bitmap says which are *done*. The *low watermark* is the first
//! offset that is not. A *suspect* is an entry that a crashed consumer had fetched: a handler may have seen
//! it, so it counts as delivered once. A consumer that stops cleanly *releases* its entries, and leaves no
//! suspects.
//!
//! `progress/stored.rs` encodes and decodes the progress, and `progress/deleted.rs` handles entries that the
//! log has lost.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use super::attempts::Attempts;
use crate::EntryId;

#[cfg(any(test, feature = "kafka", feature = "postgres"))]
mod deleted;
#[cfg(any(test, fuzzing, feature = "disk", feature = "kafka", feature = "postgres"))]
mod extension;
#[cfg(any(test, fuzzing, feature = "disk", feature = "kafka", feature = "postgres"))]
#[cfg_attr(fuzzing, allow(dead_code, reason = "the fuzz targets have no backend"))]
mod stored;

/// The number of entries in a word of the bitmap.
const WORD_BITS: u64 = 64;

/// Which entries are done, in any order, and the attempts of the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// A multiple of 64. All entries before it are done.
    base: u64,
    /// One bit for each entry from `base` on.
    words: VecDeque<u64>,
    /// The attempts of entries that are not done, by offset. Most entries have none.
    attempts: BTreeMap<u64, Attempts>,
    /// Entries before this offset may have been delivered.
    delivered_end: u64,
    /// Entries before this offset may have been delivered by a consumer that crashed.
    suspect_end: u64,
    /// A consumer may have fetched entries, whatever `delivered_end` says.
    is_active: bool,
}

impl Progress {
    /// All entries before `start` are done.
    pub(crate) fn new(start: u64) -> Self {
        // Round down to the start of a word, and set the bits of the offsets from there up to `start`.
        let done_bits = start % WORD_BITS;
        let base = start - done_bits;
        let words = if done_bits > 0 {
            VecDeque::from([(1 << done_bits) - 1])
        } else {
            VecDeque::new()
        };

        Self {
            base,
            words,
            delivered_end: start,
            ..Self::default()
        }
    }

    /// The first entry that is not done.
    pub(crate) fn low_watermark(&self) -> u64 {
        let first_word = self.words.front().copied().unwrap_or(0);
        self.base + u64::from(first_word.trailing_ones())
    }

    pub(crate) fn is_done(&self, offset: u64) -> bool {
        let Some(bit_index) = offset.checked_sub(self.base) else {
            return true;
        };
        let word = (bit_index / WORD_BITS) as usize;
        let bit = 1 << (bit_index % WORD_BITS);
        self.words.get(word).is_some_and(|bits| bits & bit != 0)
    }

    /// Marks an entry as done, and returns whether it was not done before.
    pub(crate) fn mark_done(&mut self, offset: u64) -> bool {
        let Some(bit_index) = offset.checked_sub(self.base) else {
            return false;
        };

        let word = (bit_index / WORD_BITS) as usize;
        let bit = 1 << (bit_index % WORD_BITS);

        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }

        let was_pending = self.words[word] & bit == 0;
        self.words[word] |= bit;
        self.drop_full_words();

        // A done entry needs no attempts.
        if !self.attempts.is_empty() {
            self.attempts.remove(&offset);
        }
        was_pending
    }

    /// Marks all these offsets as done, a word at a time.
    pub(crate) fn mark_range_done(&mut self, offsets: Range<u64>) {
        let start = offsets.start.max(self.base);
        if start >= offsets.end {
            return;
        }

        let mut bit = start - self.base;
        let end = offsets.end - self.base;
        let word_count = end.div_ceil(WORD_BITS) as usize;
        self.words.resize(self.words.len().max(word_count), 0);

        while bit < end {
            let length = (WORD_BITS - bit % WORD_BITS).min(end - bit);
            self.words[(bit / WORD_BITS) as usize] |= (u64::MAX >> (WORD_BITS - length)) << (bit % WORD_BITS);
            bit += length;
        }
        self.drop_full_words();

        while let Some((&offset, _)) = self.attempts.range(offsets.clone()).next() {
            self.attempts.remove(&offset);
        }
    }

    /// Drops leading words whose entries are all done. The low watermark is then always in the first word.
    fn drop_full_words(&mut self) {
        while self.words.front() == Some(&u64::MAX) {
            self.words.pop_front();
            self.base += WORD_BITS;
        }
    }

    /// All entries that are done.
    pub(crate) fn done(&self) -> impl Iterator<Item = u64> {
        let done_in_bitmap = (self.base..self.bitmap_end()).filter(|offset| self.is_done(*offset));
        (0..self.base).chain(done_in_bitmap)
    }

    /// All entries that are done, as sorted ranges that do not touch.
    pub(crate) fn done_ranges(&self) -> Vec<Range<u64>> {
        let low_watermark = self.low_watermark();
        let runs = self.done_runs(0, usize::MAX).into_iter();
        let later = runs.filter(|(start, _)| *start > low_watermark);

        let first = (low_watermark > 0).then_some(0..low_watermark);
        first
            .into_iter()
            .chain(later.map(|(start, end)| start..end))
            .collect()
    }

    /// The start and the end of each run of done entries in `count` words from `first_word` on.
    fn done_runs(&self, first_word: usize, count: usize) -> Vec<(u64, u64)> {
        let words = self.words.iter().enumerate();
        let mut runs: Vec<(u64, u64)> = Vec::new();

        for (index, word) in words.skip(first_word).take(count) {
            // Each round finds the lowest group of set bits, and clears it. A group that continues the last
            // run, as at the start of a word, extends that run.
            let mut bits_left = *word;
            while bits_left != 0 {
                let offset = bits_left.trailing_zeros();
                let length = (bits_left >> offset).trailing_ones();
                bits_left &= u64::MAX.checked_shl(offset + length).unwrap_or(0);

                let start = self.base + index as u64 * WORD_BITS + u64::from(offset);
                match runs.last_mut() {
                    Some((_, end)) if *end == start => *end += u64::from(length),
                    _ => runs.push((start, start + u64::from(length))),
                }
            }
        }

        runs
    }

    /// The offset after the last bit of the bitmap.
    fn bitmap_end(&self) -> u64 {
        self.base + self.words.len() as u64 * WORD_BITS
    }

    /// How many entries before `end` are not done.
    pub(crate) fn count_pending(&self, end: u64) -> u64 {
        let done: u64 = self.words.iter().map(|word| u64::from(word.count_ones())).sum();
        end.saturating_sub(self.base).saturating_sub(done)
    }

    /// How often an entry may have been delivered: the value for
    /// [`Entry::deliveries`](crate::backend::Entry::deliveries). Without stored attempts, it is 1 for an entry before
    /// `delivered_end`, and otherwise 0.
    pub(crate) fn deliveries(&self, offset: u64) -> u32 {
        match self.attempts(offset) {
            Some(attempts) => attempts.deliveries(),
            None => u32::from(offset < self.delivered_end),
        }
    }

    pub(crate) fn attempts(&self, offset: u64) -> Option<Attempts> {
        self.attempts.get(&offset).copied()
    }

    /// All stored attempts, with the ids that their entries have in `partition`.
    pub(crate) fn all_attempts(&self, partition: u32) -> impl Iterator<Item = (EntryId, Attempts)> {
        let attempts = self.attempts.iter();
        attempts.map(move |(offset, attempts)| (EntryId::at_offset(partition, *offset), *attempts))
    }

    pub(crate) fn set_attempts(&mut self, offset: u64, attempts: Attempts) {
        if !self.is_done(offset) {
            self.attempts.insert(offset, attempts);
        }
    }

    /// Notes that the entry is delivered for the `deliveries`-th time, unless its attempts say so already.
    pub(crate) fn record_redelivery(&mut self, offset: u64, deliveries: u32) {
        let is_recorded = self
            .attempts(offset)
            .is_some_and(|attempts| attempts.count() == deliveries);
        if !is_recorded {
            self.set_attempts(offset, Attempts::from_deliveries(deliveries));
        }
    }

    /// Notes that all entries before `end` are delivered.
    pub(crate) fn mark_delivered(&mut self, end: u64) {
        self.delivered_end = self.delivered_end.max(end);
    }

    /// Notes that the partition has a new owner. Entries that the previous one did not give back may have
    /// reached a handler.
    pub(crate) fn take_over(&mut self) {
        self.suspect_end = self.delivered_end;
    }

    /// Notes that the owner gives the partition up cleanly. It has stored the attempts of all entries that
    /// reached a handler, so the others count as never delivered. Suspects of an earlier crash stay suspects.
    pub(crate) fn release(&mut self) {
        self.delivered_end = self.low_watermark().max(self.suspect_end);
        self.is_active = false;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clock::Time;
    use proptest::prelude::*;

    use super::*;
    use crate::algorithm::attempts::{Outcome, RetryPolicy};

    /// The attempts of an entry that failed once, and is due at this millisecond.
    fn failed(millis: u64) -> Attempts {
        let policy = RetryPolicy {
            max_attempts: 5,
            max_crashes: 5,
            backoff: backends::Backoff::forever().max_delay(Duration::ZERO),
        };

        Attempts::default().ended(
            Outcome::Failed,
            Time::ZERO + Duration::from_millis(millis),
            &policy,
            0,
        )
    }

    /// The progress as the next owner of the partition reads it.
    fn stored(progress: &Progress) -> Progress {
        Progress::decode(&progress.encode()).unwrap()
    }

    #[test]
    fn a_clean_stop_keeps_earlier_suspects_and_adds_none() {
        let mut progress = Progress::new(0);
        // The first owner crashes while active, and the partition has 10 entries, so these are suspects.
        progress.mark_active();
        let mut next = stored(&progress);
        next.limit_suspects(10);
        // The next owner fetches more entries, but stops cleanly.
        next.mark_delivered(500);
        next.release();
        assert_eq!([9, 10].map(|offset| stored(&next).deliveries(offset)), [1, 0]);
    }

    #[test]
    fn done_entries_far_beyond_a_waiting_one_are_stored_as_done() {
        let mut progress = Progress::new(0);
        progress.set_attempts(0, failed(1_800_000_000_000));
        (1..100_000).for_each(|offset| _ = progress.mark_done(offset));

        for bytes in [progress.encode(), progress.encode_within(1_024).0] {
            let stored = Progress::decode(&bytes).unwrap();
            assert_eq!(
                (stored.count_pending(100_000), stored.attempts(0)),
                (1, progress.attempts(0))
            );
        }
    }

    #[test]
    fn many_consecutive_retries_fit_the_size_limit_and_are_not_due_earlier() {
        let mut progress = Progress::new(0);
        (0..20_000).for_each(|offset| progress.set_attempts(offset, failed(1_800_000_000_000 + 7 * offset)));
        let stored = Progress::decode(&progress.encode_within(2_040).0).unwrap();

        for offset in 0..20_000 {
            let before = progress.attempts(offset).unwrap();
            let after = stored.attempts(offset).unwrap();
            assert!(after.due() >= before.due() && after.due().since(before.due()).as_secs() < 1);
        }
    }

    /// The limit that the docs of `KafkaStream` state.
    #[test]
    fn scattered_retries_fit_into_the_metadata_of_a_commit() {
        let mut progress = Progress::new(0);
        for offset in 0..120_000 {
            if offset % 1_000 == 0 {
                // The prime factor scatters the due times over a day.
                progress.set_attempts(offset, failed(1_800_000_000_000 + offset * 7_919 % 86_400_000));
            } else {
                progress.mark_done(offset);
            }
        }

        let stored = Progress::decode(&progress.encode_within(2_040).0).unwrap();
        assert_eq!((stored.count_pending(120_000), stored.attempts.len()), (120, 120));
    }

    /// The header (version 1, clean, base 64, one word) and the word (65 is done).
    const HEADER_AND_BITMAP: &[u8] = &[1, 1, 0, 0, 0, 0, 0, 0, 0, 64, 1, 0, 0, 0, 0, 0, 0, 0, 2];
    /// A run of deliveries: entry 64, length 1, delivered once.
    const DELIVERY_RUN: &[u8] = &[0, 0, 0, 0, 0, 0, 0, 64, 0, 0, 0, 1, 0, 0, 0, 1];
    /// Two runs of length 0 with the extension: entry 64 has failed once, and waits for its retry.
    const EXTENSION_RUNS: [&[u8]; 2] = [
        &[1, 0, 0, 0, 1, 1, 0, 1, 0, 0, 0, 0, 1, 9, 0x80, 0xc0],
        &[0xe2, 0x85, 0xe3, 0x68, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
    ];

    /// The progress that the bytes above describe.
    fn with_one_retry() -> Progress {
        let mut progress = Progress::new(64);
        progress.mark_done(65);
        progress.set_attempts(64, failed(1_800_000_000_000));
        progress
    }

    #[test]
    fn the_stored_form_of_0_1_0_is_read() {
        let read = Progress::decode(&[HEADER_AND_BITMAP, DELIVERY_RUN].concat()).unwrap();
        assert_eq!((read.low_watermark(), read.is_done(65)), (64, true));
        assert_eq!([64, 66].map(|offset| read.deliveries(offset)), [1, 0]);
    }

    #[test]
    fn the_stored_form_of_0_2_0_is_read_and_its_extension_overrides_the_deliveries() {
        let bytes = [HEADER_AND_BITMAP, DELIVERY_RUN, &EXTENSION_RUNS.concat()].concat();
        let read = Progress::decode(&bytes).unwrap();
        assert_eq!(read.done_ranges(), [0..64, 65..66]);
        assert_eq!(read.attempts, with_one_retry().attempts);
    }

    #[test]
    fn the_stored_form_has_the_extension_where_0_2_0_reads_it() {
        let expected = [HEADER_AND_BITMAP, &EXTENSION_RUNS.concat()].concat();
        assert_eq!(with_one_retry().encode(), expected);
    }

    #[test]
    fn the_low_watermark_is_the_first_entry_that_is_not_done() {
        let mut progress = Progress::new(70);
        assert_eq!((progress.low_watermark(), progress.count_pending(75)), (70, 5));
        assert!(progress.mark_done(71) && !progress.mark_done(71) && !progress.mark_done(3));
        assert_eq!(
            (
                progress.low_watermark(),
                progress.is_done(71),
                progress.is_done(72)
            ),
            (70, true, false)
        );
        progress.mark_done(70);
        assert_eq!((progress.low_watermark(), progress.count_pending(200)), (72, 128));
        progress.skip(72, 1_000_000_000_000);
        assert_eq!(progress.low_watermark(), 1_000_000_000_000);
    }

    #[test]
    fn skipped_offsets_after_an_open_entry_count_as_done() {
        let mut progress = Progress::new(0);
        progress.skip(1, 100);
        assert_eq!((progress.low_watermark(), progress.count_pending(101)), (0, 2));
        progress.mark_done(0);
        assert_eq!(progress.low_watermark(), 100);
    }

    /// A reader may still be among reclaimed records when the entry that kept them back is acknowledged.
    #[test]
    fn a_hole_before_the_low_watermark_does_not_move_it_back() {
        let mut progress = Progress::new(0);
        progress.mark_range_done(1..200);
        progress.mark_range_done(300..301);
        assert_eq!(progress.done_ranges(), [1..200, 300..301]);

        progress.mark_range_done(0..300);
        progress.skip(1, 150);
        assert_eq!(progress.low_watermark(), 301);
    }

    #[test]
    fn done_entries_after_a_skipped_range_stay_done() {
        let mut progress = Progress::new(10);
        [75, 200]
            .into_iter()
            .for_each(|offset| _ = progress.mark_done(offset));
        progress.skip(10, 70);
        assert_eq!(
            (
                progress.low_watermark(),
                progress.is_done(75),
                progress.is_done(200)
            ),
            (70, true, true)
        );
    }

    #[test]
    fn deleted_entries_that_were_not_done_are_counted() {
        let mut progress = Progress::new(10);
        [12, 30, 75]
            .into_iter()
            .for_each(|offset| _ = progress.mark_done(offset));
        assert_eq!(
            (
                // Of the 50 entries from 20 up to 70, only 30 was done.
                progress.skip_deleted(20, 70),
                progress.low_watermark(),
                progress.is_done(75)
            ),
            (49, 70, true)
        );
        assert_eq!(
            (
                progress.skip_deleted(70, 1_000_000_000_000),
                progress.low_watermark()
            ),
            (999_999_999_929, 1_000_000_000_000)
        );
    }

    #[test]
    fn truncation_resets_the_entries_from_the_cut_on() {
        let mut progress = Progress::new(100);
        [102, 103, 300]
            .into_iter()
            .for_each(|offset| _ = progress.mark_done(offset));
        progress.mark_delivered(400);
        progress.truncate(103);
        assert_eq!(
            [100, 102, 103, 300].map(|offset| progress.is_done(offset)),
            [false, true, false, false]
        );
        assert_eq!((progress.deliveries(101), progress.deliveries(103)), (1, 0));
        progress.truncate(5);
        assert_eq!(
            (progress.low_watermark(), progress.is_done(4), progress.is_done(5)),
            (5, true, false)
        );
    }

    #[test]
    fn an_entry_that_may_have_been_handled_counts_as_tried_once() {
        let mut progress = Progress::new(0);
        progress.mark_delivered(10);
        progress.record_redelivery(3, 4);
        assert_eq!([3, 4, 10].map(|offset| progress.deliveries(offset)), [4, 1, 0]);

        let stored = Progress::decode(&progress.encode()).unwrap();
        // Without a release, the reader assumes a crash: entry 4 is a suspect, but 5,000 is too far ahead.
        assert_eq!([3, 4, 5_000].map(|offset| stored.deliveries(offset)), [4, 1, 0]);
        progress.release();

        let stored = Progress::decode(&progress.encode()).unwrap();
        // After a release, only the recorded deliveries count.
        assert_eq!([3, 4, 10].map(|offset| stored.deliveries(offset)), [4, 0, 0]);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::with_cases(48)
        })]

        #[test]
        fn a_size_limit_marks_no_open_entry_as_done_and_makes_no_retry_earlier(
            done in prop::collection::vec(0_u64..12_000, 0..2_000),
            due in prop::collection::btree_map(0_u64..12_000, 0_u64..1 << 41, 0..400),
        ) {
            let mut progress = Progress::new(0);
            done.iter().for_each(|offset| _ = progress.mark_done(*offset));
            due.iter().for_each(|(offset, due)| progress.set_attempts(*offset, failed(*due)));
            let whole = stored(&progress);
            prop_assert_eq!((&whole.words, &whole.attempts), (&progress.words, &progress.attempts));

            let (bytes, omits_done) = progress.encode_within(2_040);
            let short = Progress::decode(&bytes).unwrap();
            prop_assert!(bytes.len() <= 2_040 && short.low_watermark() == progress.low_watermark());
            prop_assert!(short.done().all(|offset| progress.is_done(offset)));
            prop_assert_eq!(omits_done, progress.done().any(|offset| !short.is_done(offset)));
            prop_assert!(short.attempts.iter().all(|(offset, it)| it.due() >= progress.attempts[offset].due()));
        }

        #[test]
        fn the_stored_form_round_trips_and_garbage_does_not_panic(
            start in 0_u64..1_000, done in prop::collection::vec(0_u64..3_000, 0..300),
            garbage in prop::collection::vec(any::<u8>(), 0..60),
        ) {
            let mut progress = Progress::new(start);
            done.iter().for_each(|offset| _ = progress.mark_done(*offset));
            let stored = Progress::decode(&progress.encode()).unwrap();
            prop_assert_eq!(stored.low_watermark(), progress.low_watermark());
            prop_assert!((0..4_000).all(|offset| stored.is_done(offset) == progress.is_done(offset)));
            prop_assert_eq!(progress.count_pending(4_000), (start..4_000).filter(|offset| !done.contains(offset)).count() as u64);
            // Any result will do, as long as it does not panic.
            let _ = Progress::decode(&garbage);
        }
    }
}
