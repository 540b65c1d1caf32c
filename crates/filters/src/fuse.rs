//! Binary fuse filters (Graf and Lemire, 2022): static filters in which the exclusive or of three table
//! entries gives the fingerprint of a key.
//!
//! The stored table begins with the two numbers of its [`Shape`], of 32 bits each, which say how it is
//! divided into segments. The fingerprints follow. All are little-endian.

use backends::{Error, ErrorKind, Result};

use crate::{
    Filter, Kind, Plan,
    format::{self, Header},
    plan::invalid,
};

mod table;

use table::{Shape, Table};

/// The maximum number of keys, because fingerprints are counted in 32 bits.
const MAX_KEYS: usize = 1 << 31;
/// The size of the stored [`Shape`].
const SHAPE_BYTES: usize = 8;

/// Declares a filter whose fingerprints have the given integer type.
macro_rules! fuse {
    ($(#[$doc:meta])* $name:ident $fingerprint:ident) => {
        $(#[$doc])*
        ///
        /// A look-up takes three independent reads. You cannot add keys after the filter is built. Duplicate hashes
        /// count once. Building needs about 25 bytes of memory per hash, and 8 more if there are duplicates.
        #[derive(Debug)]
        pub struct $name {
            table: Table<$fingerprint>,
            planned: u64,
            len: u64,
        }

        impl $name {
            const BITS: u16 = $fingerprint::BITS as u16;

            /// Builds a filter that contains `hashes`, which can be in any order. Only the number of keys is taken
            /// from `plan`, because this type has a fixed size per key and a fixed false-positive rate.
            /// [`AnyFilter::build`](crate::AnyFilter::build) rejects a plan that asks for a lower rate.
            ///
            /// # Errors
            ///
            /// [`Invalid`](ErrorKind::Invalid) for more than 2^31 hashes.
            /// [`Overloaded`](ErrorKind::Overloaded) if there is not enough memory.
            /// [`Conflict`](ErrorKind::Conflict) if construction fails with each of a thousand seeds, which happens
            /// only for maliciously chosen hashes.
            pub fn build(plan: Plan, hashes: &[u64]) -> Result<Self> {
                if hashes.len() > MAX_KEYS {
                    return Err(invalid(format!("{} hashes are too many for one fuse filter", hashes.len())));
                }

                let Some((table, len)) = Table::build(hashes)? else {
                    let message = format!("cannot build a filter from these {} hashes with any seed", hashes.len());
                    return Err(Error::new(ErrorKind::Conflict, "memory", "build", message));
                };

                Ok(Self { table, planned: plan.items().max(len), len })
            }

            /// Restores a filter from the output of [`Filter::encode`]. `hasher` is the
            /// [`fingerprint`](crate::fingerprint) of the hasher that you use.
            ///
            /// # Errors
            ///
            /// [`Corrupt`](ErrorKind::Corrupt) if the bytes are corrupt,
            /// [`Unsupported`](ErrorKind::Unsupported) if they have a newer format, and
            /// [`Invalid`](ErrorKind::Invalid) if the filter was built with a different hasher or seed.
            pub fn decode(bytes: &[u8], hasher: u64) -> Result<Self> {
                let (header, table) = Header::decode(bytes, hasher)?;
                let fingerprint_bytes = header.size.checked_mul(u64::from(Self::BITS / 8));
                let expected_len = fingerprint_bytes.and_then(|bytes| bytes.checked_add(SHAPE_BYTES as u64));
                header.check_table(Kind::$name, table, expected_len)?;

                let shape = decode_shape(table);
                // For this kind, the header's `positions` holds the bits of a fingerprint, and `size` their
                // number.
                let is_valid = header.positions == Self::BITS
                    && shape.is_valid(header.size)
                    && header.len <= header.planned;
                if !is_valid {
                    let message = concat!(stringify!($name), ": the stored header does not match the table's layout");
                    return Err(format::corrupt(message.to_owned()));
                }

                let (stored, _) = table[SHAPE_BYTES..].as_chunks();
                let mut fingerprints: Box<[$fingerprint]> = format::zeros(header.size)?;
                for (fingerprint, bytes) in fingerprints.iter_mut().zip(stored) {
                    *fingerprint = $fingerprint::from_le_bytes(*bytes);
                }

                let table = Table { seed: header.seed, shape, fingerprints };
                Ok(Self { table, planned: header.planned, len: header.len })
            }
        }

        impl Filter for $name {
            fn kind(&self) -> Kind {
                Kind::$name
            }

            #[inline]
            fn contains_hash(&self, hash: u64) -> bool {
                // Without keys, all fingerprints are 0, which would match some absent keys.
                self.len > 0 && self.table.contains(hash)
            }

            fn contains_hashes(&self, hashes: &[u64], found: &mut Vec<bool>) {
                // `&` instead of `&&` avoids a branch, so the CPU overlaps the reads of several keys.
                found.clear();
                found.extend(hashes.iter().map(|hash| self.table.contains(*hash) & (self.len > 0)));
            }

            fn len(&self) -> u64 {
                self.len
            }

            fn planned(&self) -> u64 {
                self.planned
            }

            fn size_bytes(&self) -> usize {
                size_of_val(&*self.table.fingerprints)
            }

            fn expected_rate(&self) -> f64 {
                if self.len == 0 { 0.0 } else { 0.5f64.powi(i32::from(Self::BITS)) }
            }

            fn encode(&self, hasher: u64) -> Vec<u8> {
                let Table { seed, shape, fingerprints } = &self.table;
                let size = fingerprints.len() as u64;
                let header = Header { seed: *seed, ..Header::of(self, hasher, Self::BITS, size) };

                header.encode_with(SHAPE_BYTES + self.size_bytes(), |out| {
                    out.extend_from_slice(&shape.segment_len.to_le_bytes());
                    out.extend_from_slice(&shape.start_slots.to_le_bytes());
                    for fingerprint in fingerprints {
                        out.extend_from_slice(&fingerprint.to_le_bytes());
                    }
                })
            }
        }
    };
}

fuse! {
    /// An immutable binary fuse filter (Graf and Lemire, 2022) with 9 bits per key and a false-positive rate of
    /// 0.39 %. It is the fastest filter to query, and smaller than a [`Bloom`](crate::Bloom) filter with the same
    /// rate. [`Ribbon`](crate::Ribbon) is smaller still, and supports other rates.
    ///
    /// ```
    /// use filters::{Filter, Fuse8, KeyHasher, Plan, Xxh3};
    ///
    /// let hashes = ["ann", "bob"].map(|name| Xxh3::default().hash(name.as_bytes()));
    /// let filter = Fuse8::build(Plan::for_rate(2, 0.01)?, &hashes)?;
    /// assert!(filter.contains_hash(hashes[0]));
    /// # Ok::<(), filters::Error>(())
    /// ```
    Fuse8 u8
}

fuse! {
    /// An immutable binary fuse filter (Graf and Lemire, 2022) with 18 bits per key and a false-positive rate of
    /// 0.0015 %.
    ///
    /// ```
    /// use filters::{Filter, Fuse16, KeyHasher, Plan, Xxh3};
    ///
    /// let hashes = ["ann", "bob"].map(|name| Xxh3::default().hash(name.as_bytes()));
    /// let filter = Fuse16::build(Plan::for_rate(2, 0.0001)?, &hashes)?;
    /// assert!(filter.contains_hash(hashes[0]));
    /// # Ok::<(), filters::Error>(())
    /// ```
    Fuse16 u16
}

/// Reads the shape at the start of a stored table.
fn decode_shape(table: &[u8]) -> Shape {
    // The caller has checked the length of the table, so the word exists.
    let first_word = format::words(table).next().unwrap_or_default();
    Shape {
        segment_len: first_word as u32,
        start_slots: (first_word >> 32) as u32,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_and_empty_filters_are_built_and_round_trip() {
        let plan = Plan::for_bits(10, 10.0).unwrap();
        for count in [0, 1, 2, 3, 5, 9, 17, 100] {
            // Each hash is given twice, and must count once.
            let hashes: Vec<u64> = (0..count).flat_map(|key| [key << 40, key << 40]).collect();
            let small = Fuse8::build(plan, &hashes).unwrap();
            let large = Fuse16::build(plan, &hashes).unwrap();
            assert_eq!((small.len(), large.len()), (count, count));

            assert!(
                hashes
                    .iter()
                    .all(|hash| small.contains_hash(*hash) && large.contains_hash(*hash))
            );

            if count == 0 {
                assert!((0..10_000).all(|hash| !small.contains_hash(hash) && !large.contains_hash(hash)));
            }

            let back = Fuse16::decode(&large.encode(1), 1).unwrap();
            assert!(hashes.iter().all(|hash| back.contains_hash(*hash)));
            assert_eq!(
                Fuse8::decode(&small.encode(1), 1).unwrap().encode(1),
                small.encode(1)
            );
        }
    }
}
