//! The points that are reported in one step, and the limits for ids, names and points.
//!
//! A batch keeps its entries as they are stored: a byte each for the lengths of id and name, the points in 8
//! bytes, the id, and the name.

use backends::{Error, Result};
use service::quote;

/// The highest total of a participant, and the lowest with a minus sign: 2^53 - 1, which is exact in JSON and
/// on Redis.
pub const MAX_POINTS: i64 = (1 << 53) - 1;

/// Points for a participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// Identifies the participant on all boards: up to 128 bytes of text, such as a user name or a UUID.
    pub id: &'a str,
    /// The points, up to [`MAX_POINTS`]. With [decimals](Batch::with_decimals), in units of the last digit.
    pub points: i64,
    /// The name to show, up to 200 bytes; `None` keeps the present one, also from an earlier season.
    ///
    /// A name is looked up in the last 100 seasons that had points.
    pub name: Option<&'a str>,
}

/// Points for up to 10,000 participants, which a board counts in one step. A participant may occur several
/// times.
///
/// ```
/// use leaderboard::{Batch, Entry};
///
/// let mut batch = Batch::default();
/// batch.push(Entry { id: "ann", points: 300, name: Some("Ann") })?;
/// batch.push(Entry { id: "ben", points: 500, name: None })?;
/// assert_eq!(batch.len(), 2);
/// # Ok::<(), backends::Error>(())
/// ```
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Batch {
    bytes: Vec<u8>,
    len: usize,
    decimals: u8,
}

const MAX_ID_BYTES: usize = 128;
const MAX_NAME_BYTES: usize = 200;
const MAX_DECIMALS: u8 = 6;
/// The bytes of an entry before its texts.
const HEADER_BYTES: usize = 10;

impl Batch {
    /// The max number of entries.
    pub const MAX_LEN: usize = 10_000;

    /// An empty batch for a board with [decimals](crate::Options::decimals): with 2 of them, 958 points stand
    /// for 9.58. A board refuses a batch with other decimals than its own.
    #[must_use]
    pub const fn with_decimals(decimals: u8) -> Self {
        Self {
            bytes: Vec::new(),
            len: 0,
            decimals,
        }
    }

    /// The number of decimals that the points have.
    #[must_use]
    pub const fn decimals(&self) -> u8 {
        self.decimals
    }

    /// Adds an entry.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) for an empty or long id, a long name, control characters in
    /// them, too many points, and an entry beyond [`MAX_LEN`](Self::MAX_LEN).
    #[inline]
    pub fn push(&mut self, entry: Entry<'_>) -> Result<()> {
        if self.len == Self::MAX_LEN {
            return Err(Error::permanent(format!(
                "a batch can hold at most {} entries",
                Self::MAX_LEN
            )));
        }
        check_entry(&entry)?;
        self.push_unchecked(entry);
        Ok(())
    }

    /// The entries.
    pub fn iter(&self) -> impl Iterator<Item = Entry<'_>> {
        entries(&self.bytes)
    }

    /// The number of entries.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no entry.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The form in which the entries are stored.
    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Adds a valid entry, also beyond [`MAX_LEN`](Self::MAX_LEN).
    pub(super) fn push_unchecked(&mut self, Entry { id, points, name }: Entry<'_>) {
        // No name is stored as an empty one, which `entries` reads as `None` again.
        let name = name.unwrap_or_default();
        // Valid ids and names have fewer than 256 bytes.
        self.bytes.extend_from_slice(&[id.len() as u8, name.len() as u8]);
        self.bytes.extend_from_slice(&points.to_le_bytes());
        self.bytes.extend_from_slice(id.as_bytes());
        self.bytes.extend_from_slice(name.as_bytes());
        self.len += 1;
    }
}

backends::impl_debug!(Batch { len });

/// Reads the entries in the bytes of a batch. Stops at the first damaged one.
pub(super) fn entries(mut bytes: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    std::iter::from_fn(move || {
        let (header, rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
        let [id_len, name_len, points @ ..] = header;
        let (id, rest) = rest.split_at_checked((*id_len).into())?;
        let (name, rest) = rest.split_at_checked((*name_len).into())?;
        bytes = rest;

        let name = str::from_utf8(name).ok()?;
        Some(Entry {
            id: str::from_utf8(id).ok()?,
            points: i64::from_le_bytes(*points),
            name: (!name.is_empty()).then_some(name),
        })
    })
}

/// Checks the id of a participant.
pub(super) fn check_id(id: &str) -> Result<()> {
    let has_valid_length = (1..=MAX_ID_BYTES).contains(&id.len());
    // Clients remove these segments from the path of a URL.
    let is_dot_segment = matches!(id, "." | "..");
    if has_valid_length && !is_dot_segment && !has_control(id) {
        return Ok(());
    }

    Err(Error::permanent(format!(
        "{} is not a valid id of a participant: use 1 to {MAX_ID_BYTES} bytes without control characters",
        quote(id)
    )))
}

pub(super) fn check_decimals(decimals: u8) -> Result<()> {
    if decimals > MAX_DECIMALS {
        return Err(Error::permanent(format!(
            "points must have at most {MAX_DECIMALS} decimals"
        )));
    }
    Ok(())
}

fn check_entry(entry: &Entry<'_>) -> Result<()> {
    check_id(entry.id)?;

    if let Some(name) = entry.name
        && (name.len() > MAX_NAME_BYTES || has_control(name))
    {
        let text = format!(
            "{} is not a valid name of a participant: use up to {MAX_NAME_BYTES} bytes without \
             control characters",
            quote(name)
        );
        return Err(Error::permanent(text));
    }

    if !(-MAX_POINTS..=MAX_POINTS).contains(&entry.points) {
        return Err(Error::permanent(format!(
            "{} points are too many: up to {MAX_POINTS} are allowed, positive or negative",
            entry.points
        )));
    }

    Ok(())
}

fn has_control(text: &str) -> bool {
    text.bytes().any(|byte| byte.is_ascii_control())
}
