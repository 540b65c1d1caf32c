use backends::{Error, Result};

/// The highest total of a participant, and the lowest with a minus sign: 2^53 - 1, which is exact in JSON and
/// on Redis.
pub const HIGHEST_TOTAL: i64 = (1 << 53) - 1;

/// Points for a participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// Identifies the participant on all boards: up to 128 bytes of text, such as a user name or a UUID.
    pub id: &'a str,
    /// The points, up to [`HIGHEST_TOTAL`].
    pub points: i64,
    /// The name to show, up to 200 bytes; `None` keeps the present one.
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
    /// The entries as they are stored: the lengths of id and name, the points, id and name.
    bytes: Vec<u8>,
    len: usize,
}

const ID: usize = 128;
const NAME: usize = 200;
/// The bytes of an entry before its texts.
const HEAD: usize = 10;

impl Batch {
    /// The most entries.
    pub const MOST: usize = 10_000;

    /// Adds an entry.
    ///
    /// # Errors
    ///
    /// `Invalid` for an empty or long id, a long name, control characters in them, too many points, and an
    /// entry beyond [`MOST`](Self::MOST).
    #[inline]
    pub fn push(&mut self, entry: Entry<'_>) -> Result<()> {
        if self.len == Self::MOST {
            return Err(Error::never(format!("a batch has up to {} entries", Self::MOST)));
        }
        check(&entry)?;
        self.put(entry);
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

    /// Adds a valid entry, also beyond the most.
    pub(super) fn put(&mut self, Entry { id, points, name }: Entry<'_>) {
        let name = name.unwrap_or_default();
        // The texts are checked to be shorter.
        self.bytes.extend_from_slice(&[id.len() as u8, name.len() as u8]);
        self.bytes.extend_from_slice(&points.to_le_bytes());
        self.bytes.extend_from_slice(id.as_bytes());
        self.bytes.extend_from_slice(name.as_bytes());
        self.len += 1;
    }
}

backends::impl_debug!(Batch { len });

/// Reads entries up to the end, or to bytes that are none.
pub(super) fn entries(mut bytes: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    std::iter::from_fn(move || {
        let (head, rest) = bytes.split_first_chunk::<HEAD>()?;
        let [id, name, points @ ..] = head;
        let (id, rest) = rest.split_at_checked((*id).into())?;
        let (name, rest) = rest.split_at_checked((*name).into())?;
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
    // Clients remove the segments . and .. from the path of a URL.
    if (1..=ID).contains(&id.len()) && !has_control(id) && id != "." && id != ".." {
        return Ok(());
    }

    Err(Error::never(format!(
        "{id:?} is not a valid id of a participant: 1 to {ID} bytes without control characters"
    )))
}

fn check(entry: &Entry<'_>) -> Result<()> {
    check_id(entry.id)?;

    if let Some(name) = entry.name.filter(|name| name.len() > NAME || has_control(name)) {
        let text = format!(
            "{name:?} is not a valid name of a participant: up to {NAME} bytes without control characters"
        );
        return Err(Error::never(text));
    }

    if !(-HIGHEST_TOTAL..=HIGHEST_TOTAL).contains(&entry.points) {
        return Err(Error::never(format!(
            "{} points are too many: up to {HIGHEST_TOTAL}",
            entry.points
        )));
    }

    Ok(())
}

fn has_control(text: &str) -> bool {
    text.bytes().any(|byte| byte < b' ' || byte == 0x7f)
}
