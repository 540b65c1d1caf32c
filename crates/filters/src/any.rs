//! A filter whose kind is chosen at run time.

use backends::{Error, ErrorKind, Result};

use crate::{
    Blocked, Bloom, Counting, Filter, Fuse8, Fuse16, Insert, Kind, Plan, RFilter, Ribbon, Split,
    format::{Header, KIND_OFFSET},
};

/// Declares [`AnyFilter`] with a variant for each kind, and the macro `dispatch!`, which evaluates an
/// expression with the concrete filter.
macro_rules! declare_any_filter {
    ($($kind:ident)*) => {
        /// A filter whose kind you choose at run time.
        ///
        /// ```
        /// use filters::{AnyFilter, Filter, KeyHasher, Kind, Plan, Xxh3};
        ///
        /// let hashes = ["ann", "bob"].map(|name| Xxh3::default().hash(name.as_bytes()));
        /// let filter = AnyFilter::build(Kind::Ribbon, Plan::for_rate(2, 0.01)?, &hashes)?;
        /// assert!(filter.contains_hash(hashes[0]));
        /// # Ok::<(), filters::Error>(())
        /// ```
        #[derive(Debug)]
        #[non_exhaustive]
        pub enum AnyFilter {
            $(
                #[doc = concat!("A [`", stringify!($kind), "`](crate::", stringify!($kind), ").")]
                $kind($kind),
            )*
        }

        impl AnyFilter {
            /// Restores a filter of any kind from the output of [`Filter::encode`]. `hasher` is the
            /// [`fingerprint`](crate::fingerprint) of the hasher that you use. This needs no more memory than the
            /// length of `bytes`.
            ///
            /// Invalid bytes never cause a panic.
            ///
            /// # Errors
            ///
            /// [`Corrupt`](ErrorKind::Corrupt) if the bytes are corrupt or not a filter,
            /// [`Unsupported`](ErrorKind::Unsupported) if they have a newer format, and
            /// [`Invalid`](ErrorKind::Invalid) if the filter was built with a hasher whose fingerprint is not
            /// `hasher`.
            pub fn decode(bytes: &[u8], hasher: u64) -> Result<Self> {
                // The kind selects the decoder, which checks the whole header.
                match bytes.get(KIND_OFFSET) {
                    $(Some(code) if *code == Kind::$kind.code() => Ok(Self::$kind($kind::decode(bytes, hasher)?)),)*
                    _ => {
                        // The kind is unknown or missing. Damage is reported in preference to a kind of a
                        // newer release.
                        Header::decode(bytes, hasher)?;
                        let message = "the stored filter is of a kind that this version of the crate does not support";
                        Err(Error::new(ErrorKind::Unsupported, "memory", "decode", message))
                    }
                }
            }
        }

        macro_rules! dispatch {
            ($any:expr, $filter:ident => $result:expr) => {
                match $any {
                    $(AnyFilter::$kind($filter) => $result,)*
                }
            };
        }
    };
}

declare_any_filter!(Bloom Blocked Split Counting Fuse8 Fuse16 Ribbon RFilter);

/// An operation that is generic over the filter type. Pass it to [`AnyFilter::visit`] to run it on the concrete
/// filter inside an [`AnyFilter`].
pub trait Visitor {
    /// The result of the operation.
    type Output;

    /// Runs the operation.
    fn visit<F: Filter>(self, filter: F) -> Self::Output;
}

impl AnyFilter {
    /// Calls `visitor` with the concrete filter, so that its calls do not have to dispatch on the kind each
    /// time.
    pub fn visit<V: Visitor>(self, visitor: V) -> V::Output {
        dispatch!(self, filter => visitor.visit(filter))
    }

    /// Builds a filter of the given `kind` that contains `hashes`.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if this kind of filter cannot reach the plan's [rate](Plan::for_rate),
    /// and [`Overloaded`](ErrorKind::Overloaded) if there is not enough memory. For an immutable kind such as
    /// `Fuse8`, this also returns the errors of that type's `build`.
    pub fn build(kind: Kind, plan: Plan, hashes: &[u64]) -> Result<Self> {
        // Some kinds have a fixed rate. Refuse a plan that asks them for a lower one.
        plan.check_fixed_rate(kind)?;

        match kind {
            Kind::Bloom => {
                let mut filter = Bloom::new(plan)?;
                filter.extend(hashes.iter().copied());
                Ok(Self::Bloom(filter))
            }
            Kind::Blocked => {
                let mut filter = Blocked::new(plan)?;
                filter.extend(hashes.iter().copied());
                Ok(Self::Blocked(filter))
            }
            Kind::Split => {
                let mut filter = Split::new(plan)?;
                filter.add_all(hashes);
                Ok(Self::Split(filter))
            }
            Kind::Counting => {
                let mut filter = Counting::new(plan)?;
                filter.extend(hashes.iter().copied());
                Ok(Self::Counting(filter))
            }
            Kind::RFilter => {
                let mut filter = RFilter::new(plan)?;
                filter.extend(hashes.iter().copied());
                Ok(Self::RFilter(filter))
            }
            Kind::Fuse8 => Fuse8::build(plan, hashes).map(Self::Fuse8),
            Kind::Fuse16 => Fuse16::build(plan, hashes).map(Self::Fuse16),
            Kind::Ribbon => Ribbon::build(plan, hashes).map(Self::Ribbon),
        }
    }

    /// Returns a reference through which you can insert keys, or `None` if this kind of filter is immutable.
    #[must_use]
    pub fn as_insert(&self) -> Option<&dyn Insert> {
        match self {
            Self::Bloom(filter) => Some(filter),
            Self::Blocked(filter) => Some(filter),
            Self::Split(filter) => Some(filter),
            Self::Counting(filter) => Some(filter),
            Self::RFilter(filter) => Some(filter),
            Self::Fuse8(_) | Self::Fuse16(_) | Self::Ribbon(_) => None,
        }
    }
}

impl Filter for AnyFilter {
    fn kind(&self) -> Kind {
        dispatch!(self, filter => filter.kind())
    }

    #[inline]
    fn contains_hash(&self, hash: u64) -> bool {
        dispatch!(self, filter => filter.contains_hash(hash))
    }

    fn contains_hashes(&self, hashes: &[u64], found: &mut Vec<bool>) {
        dispatch!(self, filter => filter.contains_hashes(hashes, found));
    }

    fn len(&self) -> u64 {
        dispatch!(self, filter => filter.len())
    }

    fn planned(&self) -> u64 {
        dispatch!(self, filter => filter.planned())
    }

    fn size_bytes(&self) -> usize {
        dispatch!(self, filter => filter.size_bytes())
    }

    fn expected_rate(&self) -> f64 {
        dispatch!(self, filter => filter.expected_rate())
    }

    fn encode(&self, hasher: u64) -> Vec<u8> {
        dispatch!(self, filter => filter.encode(hasher))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_format_is_distinguished_from_damage() {
        // A valid filter of a kind that this release does not know.
        let header = Header {
            kind: 200,
            positions: 1,
            hasher: 7,
            planned: 1,
            len: 1,
            size: 1,
            seed: 0,
        };

        let new_kind = header.encode(&[crate::sync::AtomicU64::new(0)]);
        let mut new_format = new_kind.clone();
        // Byte 4 is the version of the format.
        new_format[4] += 1;

        let mut damaged = new_kind.clone();
        // A flipped bit in the header no longer matches the checksum. `PFLT` below is a header that is cut
        // off after its magic bytes.
        damaged[16] ^= 1;
        let kind = |bytes: &[u8]| AnyFilter::decode(bytes, 7).unwrap_err().kind();
        assert_eq!([kind(&new_kind), kind(&new_format)], [ErrorKind::Unsupported; 2]);
        assert_eq!([kind(&damaged), kind(b"PFLT")], [ErrorKind::Corrupt; 2]);
    }
}
