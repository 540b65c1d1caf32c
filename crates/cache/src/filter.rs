//! The optional membership filter in front of a cache, which knows the keys that certainly have no row.
//!
//! A key is *announced* (added to the filter) before its row is written, and *settled* once the outcome of
//! the write is known. Without the feature `filters`, the same methods exist and do nothing.

/// An optional filter.
#[derive(Clone)]
pub(crate) struct OptionalFilter {
    #[cfg(feature = "filters")]
    filter: Option<enabled::Filter>,
}

/// Keys that were added to the filter, and whose writes are not settled yet.
pub(crate) struct AnnouncedKeys {
    #[cfg(feature = "filters")]
    announced: Option<filters::Announced>,
}

impl OptionalFilter {
    pub(crate) const NONE: Self = Self {
        #[cfg(feature = "filters")]
        filter: None,
    };
}

#[cfg(not(feature = "filters"))]
mod disabled {
    use std::future::{Ready, ready};

    use backends::Result;

    use super::{AnnouncedKeys, OptionalFilter};
    use crate::Key;

    impl OptionalFilter {
        #[inline]
        pub(crate) const fn is_disabled(&self) -> bool {
            true
        }

        pub(crate) const fn is_local(&self) -> bool {
            false
        }

        #[expect(
            clippy::unnecessary_wraps,
            reason = "the signature is the same with and without the feature"
        )]
        pub(crate) const fn check_hasher(&self) -> Result<()> {
            Ok(())
        }

        pub(crate) fn which_are_absent<K: Key>(&self, keys: &[K]) -> Ready<Result<Vec<bool>>> {
            ready(Ok(vec![false; keys.len()]))
        }

        pub(crate) fn is_absent_now<K: Key>(&self, _: &K) -> Option<bool> {
            Some(false)
        }

        pub(crate) fn announce<K: Key>(&self, _: &[K]) -> Ready<Result<AnnouncedKeys>> {
            ready(Ok(AnnouncedKeys {}))
        }
    }
}

impl AnnouncedKeys {
    /// Reports that the outcome of the write is known. Until then, a rebuild of the filter keeps the key,
    /// since its row may still appear.
    pub(crate) fn settle(self) {
        #[cfg(feature = "filters")]
        if let Some(announced) = self.announced {
            announced.settle();
        }
    }
}

impl std::fmt::Debug for OptionalFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        #[cfg(feature = "filters")]
        if let Some(filter) = &self.filter {
            return filter.membership.fmt(f);
        }
        f.write_str("None")
    }
}

#[cfg(feature = "filters")]
mod enabled {
    use std::{cell::RefCell, sync::Arc};

    use backends::Result;
    use filters::{Answer, DynMembership, KeyHasher};

    use super::{AnnouncedKeys, OptionalFilter};
    use crate::Key;

    type HashFn = dyn Fn(&[u8]) -> u64 + Send + Sync;

    #[derive(Clone)]
    pub(crate) struct Filter {
        pub(crate) membership: Arc<dyn DynMembership>,
        /// Identifies the hasher and its seed.
        fingerprint: u64,
        hash_bytes: Arc<HashFn>,
    }

    impl Filter {
        fn hash<K: Key>(&self, key: &K) -> u64 {
            thread_local! {
                static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
            }

            // The buffer is already borrowed if `Key::encode` itself reads a cache. That nested call gets a
            // new one.
            BUFFER.with(|buffer| match buffer.try_borrow_mut() {
                Ok(mut buffer) => self.hash_with_buffer(key, &mut buffer),
                Err(_) => self.hash_with_buffer(key, &mut Vec::new()),
            })
        }

        #[inline]
        fn hash_with_buffer<K: Key>(&self, key: &K, buffer: &mut Vec<u8>) -> u64 {
            buffer.clear();
            key.encode(buffer);
            (self.hash_bytes)(buffer)
        }
    }

    impl OptionalFilter {
        pub(crate) fn new(membership: Arc<dyn DynMembership>, hasher: impl KeyHasher) -> Self {
            let fingerprint = filters::fingerprint(&hasher);
            Self {
                filter: Some(Filter {
                    membership,
                    fingerprint,
                    hash_bytes: Arc::new(move |key| hasher.hash(key)),
                }),
            }
        }

        /// Returns whether there is a filter that other processes cannot add keys to.
        pub(crate) fn is_local(&self) -> bool {
            let filter = self.filter.as_ref();
            filter.is_some_and(|filter| !filter.membership.capability().shared)
        }

        /// Checks that the filter was built with this hasher.
        pub(crate) fn check_hasher(&self) -> Result<()> {
            match &self.filter {
                Some(filter) => filter.membership.check_hasher(filter.fingerprint),
                None => Ok(()),
            }
        }

        #[inline]
        pub(crate) const fn is_disabled(&self) -> bool {
            self.filter.is_none()
        }

        /// Returns which of `keys` certainly have no row in the database.
        pub(crate) async fn which_are_absent<K: Key>(&self, keys: &[K]) -> Result<Vec<bool>> {
            let Some(filter) = &self.filter else {
                return Ok(vec![false; keys.len()]);
            };

            let hashes: Vec<u64> = keys.iter().map(|key| filter.hash(key)).collect();
            let answers = filter.membership.check(&hashes).await?;
            Ok(answers
                .into_iter()
                .map(|answer| answer == Answer::Absent)
                .collect())
        }

        /// Returns whether `key` certainly has no row. Returns `None` if that takes a round trip, or if there
        /// is no filter.
        #[inline]
        pub(crate) fn is_absent_now<K: Key>(&self, key: &K) -> Option<bool> {
            let filter = self.filter.as_ref()?;
            let answer = filter.membership.try_check(filter.hash(key))?;
            Some(answer == Answer::Absent)
        }

        /// Adds keys whose rows are about to be written, or were written by another program.
        pub(crate) async fn announce<K: Key>(&self, keys: &[K]) -> Result<AnnouncedKeys> {
            let Some(filter) = &self.filter else {
                return Ok(AnnouncedKeys { announced: None });
            };

            let hashes: Vec<u64> = keys.iter().map(|key| filter.hash(key)).collect();
            Ok(AnnouncedKeys {
                announced: Some(filter.membership.announce(&hashes).await?),
            })
        }
    }
}
