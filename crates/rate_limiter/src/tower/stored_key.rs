//! The bytes under which a store keeps the key of a request.

use std::{borrow::Cow, net::IpAddr, sync::Arc};

use http::HeaderValue;

/// A key that a [`SharedLimiter`](crate::SharedLimiter) or a semaphore can store.
///
/// Text and bytes are stored as they are. Addresses and integers are stored as text, such as `203.0.113.9` or `42`,
/// so `limiter.allow("42")` uses the same quota.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be stored as a key",
    note = "return text, bytes, an integer or an IP address from the key function, or implement `StoredKey`"
)]
pub trait StoredKey {
    /// Returns the bytes under which the key is stored. If they change between two releases, the key's quota restarts.
    fn to_bytes(&self) -> Cow<'_, [u8]>;
}

macro_rules! stored_as_bytes {
    ($($key:ty),*) => {$(
        impl StoredKey for $key {
            fn to_bytes(&self) -> Cow<'_, [u8]> {
                Cow::Borrowed(self.as_ref())
            }
        }
    )*};
}

macro_rules! stored_as_text {
    ($($key:ty),*) => {$(
        impl StoredKey for $key {
            fn to_bytes(&self) -> Cow<'_, [u8]> {
                self.to_string().into_bytes().into()
            }
        }
    )*};
}

macro_rules! stored_as_target {
    ($($pointer:ty),*) => {$(
        impl<K: StoredKey + ?Sized> StoredKey for $pointer {
            fn to_bytes(&self) -> Cow<'_, [u8]> {
                K::to_bytes(self)
            }
        }
    )*};
}

stored_as_bytes!(str, String, [u8], Vec<u8>, HeaderValue);
stored_as_text!(i16, i32, i64, i128, u16, u32, u64, u128, usize);
stored_as_target!(&K, Box<K>, Arc<K>);

impl StoredKey for IpAddr {
    fn to_bytes(&self) -> Cow<'_, [u8]> {
        let Self::V4(address) = self else {
            return self.to_string().into_bytes().into();
        };

        // This is the usual key, and `to_string` would take longer than its decision.
        let mut text = Vec::with_capacity("255.255.255.255.".len());
        for octet in address.octets() {
            itoa::Buffer::new()
                .format(octet)
                .bytes()
                .for_each(|digit| text.push(digit));
            text.push(b'.');
        }
        text.pop();
        text.into()
    }
}

impl<K: StoredKey + ToOwned + ?Sized> StoredKey for Cow<'_, K> {
    fn to_bytes(&self) -> Cow<'_, [u8]> {
        K::to_bytes(self)
    }
}

impl<const N: usize> StoredKey for [u8; N] {
    fn to_bytes(&self) -> Cow<'_, [u8]> {
        Cow::Borrowed(self)
    }
}

#[test]
fn an_address_is_stored_as_its_text() {
    for text in [
        "0.0.0.0",
        "9.10.99.100",
        "255.255.255.255",
        "2001:db8::",
        "::ffff:10.0.0.1",
    ] {
        let address: IpAddr = text.parse().unwrap();
        assert_eq!(address.to_bytes(), text.as_bytes());
    }
}
