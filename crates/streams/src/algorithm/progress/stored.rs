//! The stored form of a group's progress in a partition: which entries are done, and the attempts of the
//! others.
//!
//! | part | content, with numbers in big endian |
//! |---|---|
//! | header, 11 bytes | the version; 1 if no consumer is active; the offset of the first bit; the number of words |
//! | bitmap | words of 8 bytes, with a set bit for each done entry |
//! | runs of 16 bytes | the first offset (8), the length (4), and the number of deliveries (4) of neighbouring entries |
//!
//! We write only runs of length 0, whose other 12 bytes carry the [extension](super::extension). Releases up to
//! 0.2.0 wrote longer ones too, and 0.1.0 no others. A *suspect* is an entry that a crashed consumer may have
//! passed to a handler.
//!
//! The *low watermark* is the first offset that is not done. Entries before `delivered_end` may have been
//! delivered, and those before `suspect_end` are suspects.

use super::{Progress, WORD_BITS};
use crate::algorithm::attempts::Attempts;

/// After a crash, this many entries may have been fetched since the progress was stored.
const MAX_SUSPECTS: u64 = 4_096;
/// The maximum number of words of the stored bitmap. Later done entries go into the extension.
const MAX_WORDS: usize = 96;
const RUN_BYTES: usize = 16;
const EXTENSION_BYTES_PER_RUN: usize = 12;
const VERSION: u8 = 1;

impl Progress {
    /// Marks the offsets from `from` up to `to` as done, because no entry has them or ever will.
    pub(crate) fn skip(&mut self, from: u64, to: u64) {
        if from.max(self.low_watermark()) >= to {
            return;
        }

        // If all entries before `from` are done, and none after the low watermark, the bitmap can start anew
        // at `to`. That takes constant time, however large the hole is.
        if self.low_watermark() >= from && !self.has_done_after_low_watermark() {
            self.restart_at(to);
        } else {
            self.mark_range_done(from..to);
        }
    }

    fn has_done_after_low_watermark(&self) -> bool {
        // The low watermark is in the first word, whose trailing ones are the entries before it.
        let mut words = self.words.iter();
        words
            .next()
            .is_some_and(|first| first.count_ones() > first.trailing_ones())
            || words.any(|word| *word != 0)
    }

    /// Replaces the bitmap by one in which exactly the entries before `start` are done.
    pub(super) fn restart_at(&mut self, start: u64) {
        let Self { base, words, .. } = Self::new(start);
        self.base = base;
        self.words = words;
        // Keeps only the attempts from `start` on.
        self.attempts = self.attempts.split_off(&start);
        self.delivered_end = self.delivered_end.max(start);
    }

    /// Whether the stored form says that no consumer is active, so that a crash would make no further entry
    /// a suspect.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_active && self.delivered_end <= self.low_watermark().max(self.suspect_end)
    }

    /// Makes the stored form say that a consumer is active until it [releases](Self::release) the
    /// partition. This saves a write each time it fetches entries after a rest.
    #[cfg(any(test, feature = "disk", feature = "kafka"))]
    pub(crate) fn mark_active(&mut self) {
        self.is_active = true;
    }

    /// Whether a consumer that crashed may have had entries that are still open.
    #[cfg(any(feature = "kafka", feature = "postgres"))]
    pub(crate) fn has_suspects(&self) -> bool {
        self.suspect_end > self.low_watermark()
    }

    /// Notes that the partition ends before `end`: no earlier consumer can have had later entries.
    pub(crate) fn limit_suspects(&mut self, end: u64) {
        self.suspect_end = self.suspect_end.min(end);
        self.delivered_end = self.delivered_end.min(end);
    }

    /// The stored form, from which the next owner of the partition continues.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let (bytes, _) = self.encode_parts(MAX_WORDS, usize::MAX);
        bytes
    }

    /// The stored form in at most `max_bytes`, which is 1,024 or more, and whether it omits done entries.
    /// Those are delivered again, and attempts that do not fit start anew.
    #[cfg(any(test, feature = "kafka"))]
    pub(crate) fn encode_within(&self, max_bytes: usize) -> (Vec<u8>, bool) {
        let full_form = self.encode();
        if full_form.len() <= max_bytes {
            return (full_form, false);
        }

        // Done entries can be stored as words of the bitmap, at 8 bytes each, or as ranges in the extension,
        // at about 3 bytes each. Choose the shorter form: what the bitmap does not cover goes into the
        // extension.
        let bytes_as_runs = self.done_runs(0, MAX_WORDS).len() * 3;
        let bytes_as_bitmap = self.words.len().min(MAX_WORDS) * 8;
        let max_words = if bytes_as_runs > bytes_as_bitmap {
            MAX_WORDS
        } else {
            1
        };
        self.encode_parts(max_words, max_bytes)
    }

    /// Encodes up to `max_words` of the bitmap, and then an extension within `max_bytes` in total. Also returns
    /// whether done entries were omitted.
    fn encode_parts(&self, max_words: usize, max_bytes: usize) -> (Vec<u8>, bool) {
        // Clean means that no consumer is active, and no open entry may have been delivered.
        let is_clean = !self.is_active && self.delivered_end <= self.low_watermark();
        let words = self.words.len().min(max_words);

        let mut bytes = vec![VERSION, u8::from(is_clean)];
        bytes.extend(self.base.to_be_bytes());
        bytes.push(words as u8);
        for word in self.words.iter().take(words) {
            bytes.extend(word.to_be_bytes());
        }

        // There is nothing for an extension to add.
        if is_clean && words == self.words.len() && self.attempts.is_empty() {
            return (bytes, false);
        }

        // Of each 16 bytes that are left, the extension can use 12.
        let capacity = max_bytes.saturating_sub(bytes.len()) / RUN_BYTES * EXTENSION_BYTES_PER_RUN;
        let (extension, omits_done) = self.encode_extension(words, capacity);
        for part in extension.chunks(EXTENSION_BYTES_PER_RUN) {
            let mut padded = [0; EXTENSION_BYTES_PER_RUN];
            padded[..part.len()].copy_from_slice(part);
            // Disguise 12 bytes as a run: 8 in place of the offset, a length of 0, and 4 in place of the
            // count.
            bytes.extend(&padded[..8]);
            bytes.extend(0_u32.to_be_bytes());
            bytes.extend(&padded[8..]);
        }

        (bytes, omits_done)
    }

    /// Reads what [`encode`](Self::encode) returned, in this release or an earlier one; `None` for anything
    /// else.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let ([VERSION, is_clean], rest) = bytes.split_first_chunk()? else {
            return None;
        };

        let (base, rest) = rest.split_first_chunk()?;
        let (&word_count, rest) = rest.split_first()?;
        let (words, runs) = rest.split_at_checked(usize::from(word_count) * 8)?;

        let base = u64::from_be_bytes(*base);
        let is_base_valid = base % WORD_BITS == 0 && base <= i64::MAX.cast_unsigned();
        if !is_base_valid || runs.len() % RUN_BYTES != 0 {
            return None;
        }

        let mut progress = Self {
            base,
            words: words.chunks(8).map(big_endian).collect(),
            ..Self::default()
        };

        progress.drop_full_words();
        let extension = progress.decode_runs(runs)?;

        let was_active = if extension.is_empty() {
            *is_clean != 1
        } else {
            progress.decode_extension(base, &extension)?
        };

        progress.delivered_end = progress.delivered_end.max(progress.low_watermark());
        // The consumer did not release the partition, so it may have fetched more than it has stored.
        if was_active {
            progress.delivered_end = progress.delivered_end.saturating_add(MAX_SUSPECTS);
        }

        // The reader is the new owner, so all entries that may have been delivered become suspects.
        progress.take_over();
        Some(progress)
    }

    /// Adds the deliveries of the stored runs, and returns the bytes of the extension that they carry.
    fn decode_runs(&mut self, runs: &[u8]) -> Option<Vec<u8>> {
        let mut extension = Vec::new();

        for run in runs.chunks(RUN_BYTES) {
            let offset_field = &run[..8];
            let length = big_endian(&run[8..12]);
            let deliveries_field = &run[12..];

            // A run of length 0 carries 12 bytes of the extension, and covers no entry.
            if length == 0 {
                extension.extend(offset_field);
                extension.extend(deliveries_field);
                continue;
            }

            let attempts = Attempts::from_deliveries(big_endian(deliveries_field) as u32);
            let first = big_endian(offset_field);
            // The limit keeps a damaged length from taking all memory.
            let end = first.checked_add(length.min(MAX_SUSPECTS))?;
            for offset in first..end {
                self.set_attempts(offset, attempts);
            }
        }

        Some(extension)
    }
}

fn big_endian(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0, |number, byte| number << 8 | u64::from(*byte))
}
