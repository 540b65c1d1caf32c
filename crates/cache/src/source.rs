//! [`Source`], the interface to the database behind a cache, and [`ReadOnly`], a source made from a function.
//!
//! A write returns a [`Floor`]: the highest version of the row that it has made stale. The cache refuses such
//! versions for a while.

use std::{any::TypeId, fmt, sync::Arc};

use backends::{Error, ErrorKind, Result};

use crate::{BoxFuture, Floor, Version};

backends::contract! {
    /// The source of truth for rows, usually a database. Use [`ReadOnly`] to create a source from a function
    /// that loads rows.
    pub trait Source<K, V>: fmt::Debug + Send + Sync + 'static {
        /// Returns which writes a load sees.
        fn reads(&self) -> Reads;

        /// Loads the row of `key`.
        ///
        /// # Errors
        ///
        /// Returns the errors of the database. An absent row is not an error.
        ///
        /// # Cancel safety
        ///
        /// A dropped call has changed nothing.
        fn load(&self, key: &K) -> impl Future<Output = Result<Row<V>>> + Send;

        /// Writes the row of `key`, or deletes it if `value` is `None`. Returns which versions are now stale.
        /// The default implementation returns [`Unsupported`](ErrorKind::Unsupported), for rows that are only
        /// read.
        ///
        /// # Errors
        ///
        /// Returns the errors of the database, together with the floor that applies if the write took effect
        /// nevertheless.
        ///
        /// # Cancel safety
        ///
        /// A dropped call may have written the row.
        fn store(&self, key: &K, value: Option<&V>) -> impl Future<Output = Result<Floor, SourceError>> + Send {
            let _ = (key, value);
            let message = "this source is read-only";
            async move { Err(Error::new(ErrorKind::Unsupported, "source", "store", message).into()) }
        }

        /// Returns the name of the table, if sources of this type can have different ones. This helps to
        /// detect two caches that would read each other's entries.
        fn table(&self) -> Option<String> {
            None
        }

        /// Returns the key under which the row of `key` is cached, if that is another one. A database that
        /// takes several spellings for one key, such as a UUID in either case, returns the same key for all
        /// of them, so that a write under one spelling invalidates the entry for the others. This is called
        /// for every read.
        fn canonical_key(&self, key: &K) -> Option<K> {
            let _ = key;
            None
        }

        /// Returns the type of the source, without smart pointers.
        #[doc(hidden)]
        fn source_type(&self) -> TypeId {
            TypeId::of::<Self>()
        }

        /// Returns the address of the source, without smart pointers, or 0 if all sources of its type are the
        /// same.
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
    /// Creates a source. `reads` states which writes `load` sees.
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

/// Which writes a load sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reads {
    /// Every write that returned before the load began. This holds for quorums: the replicas of a read and of
    /// a write together exceed the replication factor.
    Latest,
    /// Possibly an older row, from a lagging replica. A stale row may be cached if its floor was evicted.
    MayLag,
}

/// A row as loaded from the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row<V> {
    /// The value, or `None` if there is no row.
    pub value: Option<V>,
    /// The version of the row, or [`Version::ABSENT`] for an absent row.
    pub version: Version,
}

impl<V> Row<V> {
    /// An absent row.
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

/// A write that failed, or whose outcome is unknown.
#[derive(Debug)]
pub struct SourceError {
    /// The error of the database.
    pub error: Error,
    /// The floor that applies if the write took effect, or [`Floor::UNKNOWN`].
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
