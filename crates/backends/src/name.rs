//! The names under which patterns are opened.

use std::borrow::Cow;

use crate::{__private::quote, Error, ErrorKind, Result, text::check_name};

/// The maximum length of a name, in bytes.
const MAX_LEN: usize = 200;
/// How many characters of a name are kept in its substitute. Together with the hash, the substitute has up to
/// 48 characters, which is the limit for a CQL table name.
const PREFIX_LEN: usize = 14;
const HASH_DIGITS: usize = 32;

/// A valid name to open a pattern under: 1 to 200 bytes, without control characters.
///
/// The same names are valid for every pattern on every storage, and different names have separate data. If a
/// storage does not allow the name in its keys, topics or tables, it uses a hashed
/// [substitute](Self::or_substitute). Opening can still fail if two names would collide, such as a new Redis
/// stream `orders:0` next to `orders`. Stick to lower-case letters, digits and dashes to make your data easy to
/// find on the server.
///
/// Some collisions are not detected. On CQL, a rate limiter escapes its name to get the name of its table, so
/// `shop-api` and `shop_2dapi` share their quotas. On Redis, a `Cache` named `shop` can share keys with one named
/// `shop:eu` in another process.
///
/// ```
/// use backends::Name;
///
/// assert_eq!(Name::new("shop.eu")?.portable(), "shop.eu");
/// assert!(Name::new("My Shop")?.portable().starts_with("xmyshop_"));
/// assert!(Name::new("").is_err());
/// # Ok::<(), backends::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name<'a>(&'a str);

impl<'a> Name<'a> {
    /// Validates `name`.
    ///
    /// # Errors
    ///
    /// Returns [`Invalid`](crate::ErrorKind::Invalid) if the name is empty, is longer than 200 bytes, or
    /// contains a control character.
    pub fn new(name: &'a str) -> Result<Self> {
        if (1..=MAX_LEN).contains(&name.len()) && !name.contains(char::is_control) {
            return Ok(Self(name));
        }

        let text = format!(
            "{} is not a valid name: use 1 to {MAX_LEN} bytes without control characters",
            quote(name)
        );
        Err(Error::new(ErrorKind::Invalid, "backends", "open", text))
    }

    /// Returns the name unchanged, for a storage that accepts any string.
    #[must_use]
    pub const fn as_str(self) -> &'a str {
        self.0
    }

    /// Returns the name if it contains only ASCII letters, digits, dots, dashes, colons and underscores, and a
    /// hashed [substitute](Self::or_substitute) otherwise.
    #[must_use]
    pub fn portable(self) -> Cow<'a, str> {
        self.or_substitute(|name| check_name("data", name).is_ok())
    }

    /// Like [`portable`](Self::portable), for a storage that does not allow colons, such as Kafka.
    #[must_use]
    pub fn portable_without_colons(self) -> Cow<'a, str> {
        self.or_substitute(|name| check_name("data", name).is_ok() && !name.contains(':'))
    }

    /// Returns the name if `is_accepted` returns `true` for it, and otherwise a substitute that every storage
    /// accepts.
    ///
    /// The substitute consists of `x`, the name's first letters and digits in lower case, `_`, and a hash of 32
    /// hex digits. It is stable across versions. A name that already has this form is always replaced, so that
    /// it cannot collide with another name's substitute.
    #[must_use]
    pub fn or_substitute(self, is_accepted: impl FnOnce(&str) -> bool) -> Cow<'a, str> {
        // A name that looks like a substitute could collide with another name's substitute.
        if is_accepted(self.0) && !is_substitute(self.0) {
            return Cow::Borrowed(self.0);
        }

        let prefix: String = self
            .0
            .chars()
            .filter(char::is_ascii_alphanumeric)
            .take(PREFIX_LEN)
            .collect();
        Cow::Owned(format!("x{}_{:032x}", prefix.to_ascii_lowercase(), fnv1a(self.0)))
    }
}

fn is_substitute(name: &str) -> bool {
    let Some((prefix, hash)) = name.strip_prefix('x').and_then(|rest| rest.split_once('_')) else {
        return false;
    };
    let is_hash = hash.len() == HASH_DIGITS && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    prefix.len() <= PREFIX_LEN && is_hash
}

/// Computes the 128-bit FNV-1a hash. It is implemented here to avoid a dependency.
fn fnv1a(text: &str) -> u128 {
    const OFFSET_BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = (1 << 88) + 0x13b;

    text.bytes().fold(OFFSET_BASIS, |hash, byte| {
        (hash ^ u128::from(byte)).wrapping_mul(PRIME)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn substitute(name: &str) -> String {
        Name::new(name).unwrap().or_substitute(|_| false).into_owned()
    }

    /// Stored data is found by it.
    #[test]
    fn a_substitute_never_changes() {
        assert_eq!(substitute("a"), "xa_d228cb696f1a8caf78912b704e4a8964");
    }

    #[test]
    fn a_substitute_fits_every_storage_and_belongs_to_one_name() {
        for name in ["My Shop", "é", "{}", &"A".repeat(200)] {
            let first = substitute(name);
            assert!(first.len() <= 48, "{first}");

            assert!(
                first
                    .bytes()
                    .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_')),
                "{first}"
            );

            // A name that equals a substitute is replaced too, so it cannot share the data of the original.
            assert_ne!(Name::new(&first).unwrap().portable(), first);
        }

        assert_ne!(substitute("my shop"), substitute("My Shop"));
    }
}
