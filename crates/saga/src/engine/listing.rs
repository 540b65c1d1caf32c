//! The bounds of the listings by which an engine finds unfinished sagas.

/// The number of sagas per listing. It is high because a listing may have to read all sagas.
pub(super) const PAGE_SIZE: usize = 10_000;
/// Later than any lease ends, and an exact integer on every backend.
pub(super) const FAR_FUTURE: u64 = 1 << 53;
