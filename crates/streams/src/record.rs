//! [`Record`]: the message that is appended to a stream.
//!
//! A record points into a shared slice of bodies. Usually that slice has one body. Records that arrive
//! together from Kafka share one slice, which saves an allocation for each.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

#[cfg(feature = "kafka")]
pub(crate) mod batch;
#[cfg(any(
    test,
    fuzzing,
    feature = "disk",
    feature = "postgres",
    all(feature = "jobs", feature = "redis")
))]
pub(crate) mod headers;

/// The [`Record::key_hash`] of a record without a key.
pub(crate) const NO_KEY_HASH: u64 = 0;

/// A message in a stream: a payload, an optional key, and headers. Cloning is cheap.
///
/// ```
/// use streams::Record;
///
/// let record = Record::new(r#"{"paid": true}"#).with_key("order-7").with_header("content-type", "application/json");
/// assert_eq!(record.key().map(|key| &key[..]), Some(&b"order-7"[..]));
/// assert_eq!(record.header("content-type"), Some(&b"application/json"[..]));
/// ```
#[derive(Clone)]
pub struct Record {
    /// This record, and others that were received with it.
    batch: Arc<[Body]>,
    index: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Body {
    key: Bytes,
    payload: Bytes,
    headers: Vec<(Box<str>, Bytes)>,
}

impl Body {
    fn set_header(&mut self, name: &str, value: Bytes) {
        match self.headers.iter_mut().find(|(existing, _)| **existing == *name) {
            Some((_, old)) => *old = value,
            None => self.headers.push((name.into(), value)),
        }
    }
}

impl Record {
    /// Creates a record without a key or headers.
    pub fn new(payload: impl Into<Bytes>) -> Self {
        Self::from_body(Body {
            payload: payload.into(),
            ..Body::default()
        })
    }

    /// A record with a key and without headers.
    #[cfg(feature = "redis")]
    pub(crate) fn keyed(key: Bytes, payload: Bytes) -> Self {
        Self::from_body(Body {
            key,
            payload,
            headers: Vec::new(),
        })
    }

    fn from_body(body: Body) -> Self {
        Self {
            batch: Arc::new([body]),
            index: 0,
        }
    }

    fn body(&self) -> &Body {
        &self.batch[self.index as usize]
    }

    /// Returns the body for modification, copying it first if other records share it.
    fn body_mut(&mut self) -> &mut Body {
        // After this, the slice has only this record's body, at index 0.
        if self.batch.len() > 1 {
            *self = Self::from_body(self.body().clone());
        }
        &mut Arc::make_mut(&mut self.batch)[0]
    }

    /// Sets the key. Records with the same key are handled in order, one at a time. An empty key counts as no key.
    #[must_use]
    pub fn with_key(mut self, key: impl Into<Bytes>) -> Self {
        self.body_mut().key = key.into();
        self
    }

    /// Adds a header, or replaces the one with this name.
    #[must_use]
    pub fn with_header(mut self, name: &str, value: impl Into<Bytes>) -> Self {
        self.body_mut().set_header(name, value.into());
        self
    }

    /// Removes the headers whose names start with `prefix`.
    #[must_use]
    pub fn without_headers(self, prefix: &str) -> Self {
        if !self.headers().any(|(name, _)| name.starts_with(prefix)) {
            return self;
        }

        let Body {
            key,
            payload,
            headers,
        } = self.body();

        let others = headers.iter().filter(|(name, _)| !name.starts_with(prefix));
        Self::from_body(Body {
            key: key.clone(),
            payload: payload.clone(),
            headers: others.cloned().collect(),
        })
    }

    /// Returns the key, if there is one.
    #[must_use]
    pub fn key(&self) -> Option<&Bytes> {
        Some(&self.body().key).filter(|key| !key.is_empty())
    }

    /// Returns the payload.
    #[must_use]
    pub fn payload(&self) -> &Bytes {
        &self.body().payload
    }

    /// Returns all headers, in the order in which they were added.
    pub fn headers(&self) -> impl ExactSizeIterator<Item = (&str, &Bytes)> {
        self.body().headers.iter().map(|(name, value)| (&**name, value))
    }

    /// Returns the value of the header with this name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers()
            .find(|(existing, _)| *existing == name)
            .map(|(_, value)| &value[..])
    }

    /// The time in a header that counts milliseconds since 1970.
    pub(crate) fn time_header(&self, name: &str) -> Option<SystemTime> {
        let millis = str::from_utf8(self.header(name)?).ok()?.parse().ok()?;
        SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(millis))
    }

    /// Returns the total size of the payload, key and headers in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.size_if(|_| true)
    }

    /// The size in bytes, with only the headers whose names match.
    pub(crate) fn size_if(&self, is_counted: impl Fn(&str) -> bool) -> usize {
        let headers = self.headers().filter(|(name, _)| is_counted(name));
        let headers = headers.map(|(name, value)| name.len() + value.len());
        self.body().payload.len() + self.body().key.len() + headers.sum::<usize>()
    }

    /// A hash of the key, which two keys may share; [`NO_KEY_HASH`] without a key.
    #[inline]
    pub(crate) fn key_hash(&self) -> u64 {
        // The hash 0 is reserved for records without a key.
        self.key().map_or(NO_KEY_HASH, |key| xxh3_64(key).max(1))
    }
}

impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        self.body() == other.body()
    }
}

impl Eq for Record {}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Body {
            key,
            payload,
            headers,
        } = self.body();

        f.debug_struct("Record")
            .field("key", key)
            .field("payload", payload)
            .field("headers", headers)
            .finish()
    }
}
