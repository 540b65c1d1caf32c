//! The names of streams. A name is hashed once, when it is created. It also caches the index of its stream in
//! an in-memory store, which saves that store a lookup. The store is identified by its *tag*, a number.

use std::{
    fmt,
    hash::{BuildHasher, Hash, Hasher},
    sync::{
        Arc, LazyLock,
        atomic::{AtomicU64, Ordering},
    },
};

use backends::{__private::quote, Error, ErrorKind, Result};
use hashbrown::DefaultHashBuilder;

/// Seeded in each process, so that users cannot choose names that collide.
static HASHER: LazyLock<DefaultHashBuilder> = LazyLock::new(DefaultHashBuilder::default);

/// Names of up to this many bytes need no allocation of their own. `account-` with a UUID fits.
const MAX_INLINE_LEN: usize = 46;

/// The name of a stream: a category and a key, as in `account-alice`. A stream contains the events of one
/// aggregate.
///
/// Clones are cheap. With an in-memory store, reusing a `StreamId` or its clones also saves a lookup.
///
/// ```
/// let stream = cqrs::StreamId::new("account", "alice")?;
/// assert_eq!(stream.as_str(), "account-alice");
/// # Ok::<(), cqrs::Error>(())
/// ```
#[derive(Clone)]
pub struct StreamId(Arc<Name>);

struct Name {
    hash: u64,
    /// Where an in-memory store keeps the stream: the tag of the store in the high half, and the index there
    /// in the low half.
    slot: AtomicU64,
    /// The length of the category in bytes.
    category_len: u16,
    text: Text,
}

enum Text {
    /// The length, and the bytes.
    Inline(u8, [u8; MAX_INLINE_LEN]),
    Heap(Box<[u8]>),
}

impl StreamId {
    /// The maximum length of a stream name, in bytes.
    pub const MAX_BYTES: usize = 512;

    /// Creates the stream name `{category}-{key}`.
    ///
    /// # Errors
    ///
    /// Returns [`Invalid`](crate::ErrorKind::Invalid) if `category` or `key` is empty, if `category` contains a `-`,
    /// or if the name is longer than [`MAX_BYTES`](Self::MAX_BYTES).
    pub fn new(category: &str, key: &str) -> Result<Self> {
        let invalid = |text: String| Err(Error::new(ErrorKind::Invalid, "stream", "name", text));
        let length = category.len() + 1 + key.len();

        if category.is_empty() || key.is_empty() {
            return invalid("a stream needs a category and a key, but one of them is empty".to_owned());
        }
        if category.contains('-') {
            return invalid(format!(
                "the category {} must not contain `-`, which separates it from the key",
                quote(category)
            ));
        }
        if length > Self::MAX_BYTES {
            let max = Self::MAX_BYTES;
            return invalid(format!(
                "the stream name has {length} bytes, but the limit is {max}"
            ));
        }

        Ok(Self(Arc::new(Name {
            hash: hash(category, key),
            slot: AtomicU64::new(0),
            category_len: category.len() as u16,
            text: Text::new([category.as_bytes(), b"-", key.as_bytes()], length),
        })))
    }

    /// Returns the full name, such as `account-alice`.
    #[must_use]
    pub fn as_str(&self) -> &str {
        as_utf8(self.as_bytes())
    }

    /// Returns the part before the first `-`, such as `account`.
    #[must_use]
    pub fn category(&self) -> &str {
        as_utf8(&self.as_bytes()[..usize::from(self.0.category_len)])
    }

    /// Returns the part after the first `-`, such as `alice`.
    #[must_use]
    pub fn key(&self) -> &str {
        as_utf8(self.key_bytes())
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        match &self.0.text {
            Text::Inline(length, bytes) => &bytes[..usize::from(*length)],
            Text::Heap(bytes) => bytes,
        }
    }

    pub(crate) fn key_bytes(&self) -> &[u8] {
        &self.as_bytes()[usize::from(self.0.category_len) + 1..]
    }

    pub(crate) fn hash(&self) -> u64 {
        self.0.hash
    }

    /// Returns the cached index of the stream in the store with this tag. The cache has room for one store,
    /// so this is `None` if another one has used the name since.
    pub(crate) fn cached_index(&self, tag: u32) -> Option<u32> {
        let slot = self.0.slot.load(Ordering::Relaxed);
        let cached_tag = (slot >> 32) as u32;
        let index = slot as u32;
        (cached_tag == tag).then_some(index)
    }

    /// Caches the index of the stream in the store with this tag. Tags begin at 1, so the initial 0 matches
    /// no store.
    pub(crate) fn cache_index(&self, tag: u32, index: u32) {
        let slot = u64::from(tag) << 32 | u64::from(index);
        self.0.slot.store(slot, Ordering::Relaxed);
    }
}

/// The hash of a name. It differs between processes.
pub(crate) fn hash(category: &str, key: &str) -> u64 {
    hash_of(&(category, key))
}

/// The hash of any value that users choose.
pub(crate) fn hash_of<T: Hash>(value: &T) -> u64 {
    HASHER.hash_one(value)
}

/// The bytes come from a `str`, so the empty fallback is never used.
fn as_utf8(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).unwrap_or_default()
}

impl Text {
    fn new(parts: [&[u8]; 3], length: usize) -> Self {
        if length > MAX_INLINE_LEN {
            return Self::Heap(parts.concat().into());
        }

        let mut bytes = [0; MAX_INLINE_LEN];
        let mut offset = 0;
        for part in parts {
            bytes[offset..offset + part.len()].copy_from_slice(part);
            offset += part.len();
        }

        Self::Inline(length as u8, bytes)
    }
}

impl PartialEq for StreamId {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || (self.0.hash == other.0.hash && self.as_bytes() == other.as_bytes())
    }
}

impl Eq for StreamId {}

impl Hash for StreamId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.0.hash);
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.as_str())
    }
}
