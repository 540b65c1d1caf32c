//! Keys as text. The database takes several spellings for the same key, and the cache must have one entry for
//! all of them.

use std::borrow::Cow;

/// How the values of a key column are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyType {
    /// Each key has one spelling.
    Text,
    /// `char(n)`: trailing spaces do not count.
    Padded,
    /// `citext`
    CaseInsensitive,
    Integer,
    Uuid,
    /// Only the database knows which spellings are equal.
    Other,
}

impl KeyType {
    /// Returns the key type for the name of a base type.
    pub(super) fn from_type_name(name: &str) -> Self {
        match name {
            "text" | "varchar" => Self::Text,
            "bpchar" => Self::Padded,
            "citext" => Self::CaseInsensitive,
            "int2" | "int4" | "int8" => Self::Integer,
            "uuid" => Self::Uuid,
            _ => Self::Other,
        }
    }

    /// The key as it is written to the table, or `None` if no row can have it.
    pub(super) fn literal(self, key: &str) -> Option<Cow<'_, str>> {
        // A text in PostgreSQL cannot contain a zero byte.
        if key.contains('\0') {
            return None;
        }

        match self {
            Self::Text | Self::CaseInsensitive | Self::Other => Some(key.into()),
            Self::Padded => Some(key.trim_end_matches(' ').into()),
            Self::Integer => canonical_integer(key),
            Self::Uuid => canonical_uuid(key),
        }
    }

    /// The spelling under which the key is cached, if it is not `key` itself.
    pub(super) fn canonical(self, key: &str) -> Option<String> {
        match self {
            Self::Text | Self::Other => None,
            Self::CaseInsensitive => {
                let has_upper_case = key.bytes().any(|byte| byte.is_ascii_uppercase());
                has_upper_case.then(|| key.to_ascii_lowercase())
            }
            Self::Padded | Self::Integer | Self::Uuid => {
                let literal = self.literal(key)?;
                (literal != key).then(|| literal.into_owned())
            }
        }
    }

    /// Whether `key` may have spellings that [`canonical`](Self::canonical) does not know.
    pub(super) fn has_unknown_spellings(self, key: &str) -> bool {
        // The locale of the database decides about the case of other letters.
        self == Self::Other || (self == Self::CaseInsensitive && !key.is_ascii())
    }
}

/// Returns the number without spaces, a plus sign or leading zeros, or `None` if it is not a `bigint`.
fn canonical_integer(key: &str) -> Option<Cow<'_, str>> {
    let number: i64 = key.trim_ascii().parse().ok()?;
    let is_canonical = !key.starts_with('0') && key.bytes().all(|byte| byte.is_ascii_digit());
    Some(if is_canonical {
        key.into()
    } else {
        number.to_string().into()
    })
}

/// Returns the UUID in lower case with four hyphens, or `None` if it is invalid. PostgreSQL also accepts
/// upper case, braces, and a hyphen after any group of four digits.
fn canonical_uuid(key: &str) -> Option<Cow<'_, str>> {
    let is_canonical = key.len() == 36
        && key.bytes().enumerate().all(|(index, byte)| match index {
            8 | 13 | 18 | 23 => byte == b'-',
            _ => matches!(byte, b'0'..=b'9' | b'a'..=b'f'),
        });

    if is_canonical {
        return Some(key.into());
    }

    let without_braces = key
        .strip_prefix('{')
        .and_then(|rest| rest.strip_suffix('}'))
        .unwrap_or(key);
    let mut digits = without_braces.replace('-', "").to_ascii_lowercase();
    let has_valid_hyphens = without_braces
        .split('-')
        .all(|group| !group.is_empty() && group.len() % 4 == 0);

    let has_32_hex_digits = digits.len() == 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !has_valid_hyphens || !has_32_hex_digits {
        return None;
    }

    // Insert from the right, so that the remaining indices stay valid.
    for index in [20, 16, 12, 8] {
        digits.insert(index, '-');
    }
    Some(digits.into())
}
