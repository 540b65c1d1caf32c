//! Keys of a [`BloomFilter`](crate::BloomFilter).

/// A key for a [`BloomFilter`](crate::BloomFilter). Its bytes are the same on every platform and in every version,
/// which [`Hash`](std::hash::Hash) does not guarantee.
///
/// A string and its UTF-8 bytes are the same key, and so are equal integers of different types.
///
/// ```
/// use filters::{BloomFilter, BloomKey};
///
/// struct UserId(u64);
///
/// impl BloomKey for UserId {
///     fn key_bytes(&self) -> impl AsRef<[u8]> {
///         self.0.to_le_bytes()
///     }
/// }
///
/// let users = BloomFilter::new(1_000, 0.01)?;
/// users.insert(UserId(7));
/// assert!(users.contains(UserId(7)));
/// # Ok::<(), filters::Error>(())
/// ```
pub trait BloomKey {
    /// Returns the bytes that are hashed. Different keys should have different bytes.
    fn key_bytes(&self) -> impl AsRef<[u8]>;
}

impl<K: BloomKey + ?Sized> BloomKey for &K {
    #[inline]
    fn key_bytes(&self) -> impl AsRef<[u8]> {
        (**self).key_bytes()
    }
}

impl<const N: usize> BloomKey for [u8; N] {
    #[inline]
    fn key_bytes(&self) -> impl AsRef<[u8]> {
        self
    }
}

macro_rules! impl_for_byte_strings {
    ($($type:ty),*) => {$(
        impl BloomKey for $type {
            #[inline]
            fn key_bytes(&self) -> impl AsRef<[u8]> {
                self
            }
        }
    )*};
}

impl_for_byte_strings!(str, String, [u8], Vec<u8>);

macro_rules! impl_for_integers {
    ($($type:ty),*) => {$(
        /// Hashed as 16 bytes in little-endian order.
        impl BloomKey for $type {
            #[inline]
            #[allow(clippy::cast_lossless, reason = "not every integer converts by `From`")]
            fn key_bytes(&self) -> impl AsRef<[u8]> {
                (*self as i128).to_le_bytes()
            }
        }
    )*};
}

impl_for_integers!(u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize);
