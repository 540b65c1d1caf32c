//! [`Source`], the interface to the database behind a cache, and [`ReadOnly`], a source made from a function.
//!
//! A write returns a [`Floor`]: the highest version of the row that is now stale. For a few seconds by default, the
//! cache rejects loaded rows with that version or a lower one.

use std::{any::TypeId, fmt, sync::Arc};

use backends::{Error, ErrorKind, Result};

use crate::{Floor, Version, backend::BoxFuture};

backends::contract! {
    /// The source of truth behind a cache, usually a database.
    ///
    /// Implement this trait to load and write your rows. If you only need to load them, [`ReadOnly`] creates a
    /// source from a function.
    ///
    /// ```
    /// use cache::{Reads, Result, Row, Source, Version};
    ///
    /// #[derive(Debug)]
    /// struct Users;
    ///
    /// impl Source<u64, String> for Users {
    ///     fn reads(&self) -> Reads {
    ///         Reads::Latest
    ///     }
    ///
    ///     async fn load(&self, id: &u64) -> Result<Row<String>> {
    ///         // Query your database here.
    ///         Ok(match id {
    ///             7 => Row::new("Ann".to_owned(), Version::new(1).unwrap()),
    ///             _ => Row::ABSENT,
    ///         })
    ///     }
    /// }
    /// ```
    pub trait Source<K, V>: fmt::Debug + Send + Sync + 'static {
        /// Returns whether loads always see the latest write, or may read from a lagging replica.
        fn reads(&self) -> Reads;

        /// Loads the row of `key`.
        ///
        /// # Errors
        ///
        /// Returns the database's error. A missing row is not an error: return `Row::ABSENT` for it.
        ///
        /// # Cancel safety
        ///
        /// Cancel-safe, because a load changes nothing.
        fn load(&self, key: &K) -> impl Future<Output = Result<Row<V>>> + Send;

        /// Writes the row for `key`, or deletes it if `value` is `None`. Returns the highest version of the row
        /// that is now stale.
        ///
        /// The default implementation returns [`Unsupported`](ErrorKind::Unsupported), so a read-only source can
        /// omit this method.
        ///
        /// # Errors
        ///
        /// Returns the database's error, together with the versions that are stale if the write took effect anyway.
        ///
        /// # Cancel safety
        ///
        /// A dropped call may have written the row.
        fn store(&self, key: &K, value: Option<&V>) -> impl Future<Output = Result<Floor, SourceError>> + Send {
            let _ = (key, value);
            let message = "this source is read-only";
            async move { Err(Error::new(ErrorKind::Unsupported, "source", "store", message).into()) }
        }

        /// Returns the name of the table that this source reads. Override this if sources of the same type can read
        /// different tables. The name is used to detect two caches that would read each other's entries.
        fn table(&self) -> Option<String> {
            None
        }

        /// Returns whether other processes can write the rows. Override this for a database server, so that a cache
        /// refuses a membership filter that would hide their rows. The default is `false`.
        fn is_shared(&self) -> bool {
            false
        }

        /// Returns the normalized form of `key`, or `None` to cache the row under `key` itself. This is called on
        /// every read.
        ///
        /// Override it if your database accepts several spellings of one key, such as a UUID in upper or lower
        /// case. Return the same key for all of them, so that a write with one spelling also invalidates reads with
        /// the others.
        fn canonical_key(&self, key: &K) -> Option<K> {
            let _ = key;
            None
        }

        /// Returns the type of the underlying source, looking through smart pointers.
        #[doc(hidden)]
        fn source_type(&self) -> TypeId {
            TypeId::of::<Self>()
        }

        /// Returns the address of the underlying source, looking through smart pointers. Returns 0 if all sources
        /// of this type are interchangeable.
        #[doc(hidden)]
        fn source_address(&self) -> usize {
            if size_of_val(self) == 0 { 0 } else { std::ptr::from_ref(self).addr() }
        }
    }
}

/// An object-safe version of [`Source`]. Every `Source` implements it, and an `Arc<dyn DynSource>` implements
/// `Source`.
pub trait DynSource<K, V>: fmt::Debug + Send + Sync + 'static {
    // `contract!` also defines the macro `Source!`, which repeats the methods of the trait in the given form.
    Source!(declared);
}

impl<K: Sync + 'static, V: Sync + 'static, S: Source<K, V>> DynSource<K, V> for S {
    Source!(boxed);
}

/// Lets several caches share a source, and allows sources that are chosen at run time.
impl<K, V, S> Source<K, V> for Arc<S>
where
    K: Sync + 'static,
    V: Sync + 'static,
    S: DynSource<K, V> + ?Sized,
{
    Source!(forwarded);
}

/// A source for read-only rows, created from a function that loads the row of a key.
///
/// ```
/// use cache::{Cache, Memory, ReadOnly, Reads, Row, Version};
/// use std::{collections::BTreeMap, sync::Arc};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let capitals = Arc::new(BTreeMap::from([("Peru", "Lima")]));
/// let load = move |country: String| {
///     let capitals = Arc::clone(&capitals);
///     // Rows that never change have one version.
///     async move { Ok(capitals.get(&*country).map_or(Row::ABSENT, |name| Row::new(*name, Version::MAX))) }
/// };
/// let cache = Cache::builder(ReadOnly::new(Reads::Latest, load), Memory::builder().max_capacity(100).build()?).build()?;
/// assert_eq!(cache.get(&"Peru".to_owned()).await?, Some("Lima"));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy)]
pub struct ReadOnly<F> {
    reads: Reads,
    load: F,
}

impl<F> ReadOnly<F> {
    /// Creates a source from a `load` function. `reads` says whether that function always sees the latest write.
    pub const fn new(reads: Reads, load: F) -> Self {
        Self { reads, load }
    }
}

impl<K, V, F, L> Source<K, V> for ReadOnly<F>
where
    K: Clone + Send + Sync + 'static,
    V: Send + Sync + 'static,
    F: Fn(K) -> L + Send + Sync + 'static,
    L: Future<Output = Result<Row<V>>> + Send,
{
    fn reads(&self) -> Reads {
        self.reads
    }

    async fn load(&self, key: &K) -> Result<Row<V>> {
        (self.load)(key.clone()).await
    }
}

backends::impl_debug!(<F> ReadOnly { reads });

/// Whether loads from a source always see the latest write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reads {
    /// A load sees every write that completed before it started. This is true if you read from the primary, or use
    /// quorum reads and writes (R + W > RF).
    Latest,
    /// A load may return an older row from a lagging replica. The cache rejects such a row while it remembers the
    /// last write (see [`Floor`]). Once that record has expired or been evicted, the old row can be cached.
    MayLag,
}

/// A row as loaded from the database.
///
/// ```
/// use cache::{Row, Version};
///
/// // The result of a query: the name and the version column, if the row exists.
/// let found = Some(("ann", 3));
/// let row = match found {
///     Some((name, version)) => Row::new(name, Version::new(version).expect("the version is below 2^53")),
///     None => Row::ABSENT,
/// };
/// assert_eq!(row.value, Some("ann"));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row<V> {
    /// The value, or `None` if there is no row.
    pub value: Option<V>,
    /// The version of the row, or [`Version::ABSENT`] for an absent row.
    pub version: Version,
}

impl<V> Row<V> {
    /// The result to return if the row does not exist.
    pub const ABSENT: Self = Self {
        value: None,
        version: Version::ABSENT,
    };

    /// Creates a row with a value.
    pub const fn new(value: V, version: Version) -> Self {
        Self {
            value: Some(value),
            version,
        }
    }
}

/// The error from a write that failed, or whose outcome is unknown.
#[derive(Debug)]
pub struct SourceError {
    /// The error that the database returned.
    pub error: Error,
    /// The highest version of the row that would be stale if the write took effect despite the error. Use
    /// [`Floor::UNKNOWN`] if you do not know it.
    pub floor: Floor,
}

impl From<Error> for SourceError {
    fn from(error: Error) -> Self {
        Self {
            error,
            floor: Floor::UNKNOWN,
        }
    }
}

impl fmt::Display for SourceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

impl std::error::Error for SourceError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        std::error::Error::source(&self.error)
    }
}
