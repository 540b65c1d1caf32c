//! Blocks of IP addresses in CIDR notation, for the list of trusted proxies.

use std::net::IpAddr;

use backends::__private::quote;

/// A block of addresses, such as `10.0.0.0/8` or `2001:db8::/32`, or a single address.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cidr {
    base: IpAddr,
    /// How many leading bits all addresses of the block share.
    prefix: u8,
}

impl Cidr {
    /// Parses a block. The error is a message for the author of the list.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let quoted = quote(text);
        let malformed = || format!("{quoted} is not a valid CIDR block; write it like 10.0.0.0/8");
        let (address, prefix) = match text.split_once('/') {
            Some((address, prefix)) => (address, Some(prefix)),
            None => (text, None),
        };

        let base: IpAddr = address.parse().map_err(|_| malformed())?;
        let prefix = match prefix {
            // Refuse the signs and leading zeros that `parse` accepts.
            Some("0") => 0,
            Some(digits) if digits.starts_with(|c: char| c.is_ascii_digit() && c != '0') => {
                digits.parse().map_err(|_| malformed())?
            }
            Some(_) => return Err(malformed()),
            None => bit_len(base),
        };

        if prefix > bit_len(base) {
            return Err(malformed());
        }

        if base.to_canonical() != base {
            return Err(format!(
                "{quoted} is an IPv4 address in IPv6 form: write it as IPv4"
            ));
        }

        if masked(base, prefix) != base {
            let meant = masked(base, prefix);
            return Err(format!(
                "{quoted} has bits set after its prefix: did you mean {meant}/{prefix}?"
            ));
        }

        Ok(Self { base, prefix })
    }

    /// Whether the block contains `address`, which must be in canonical form.
    pub(super) fn contains(&self, address: IpAddr) -> bool {
        masked(address, self.prefix) == self.base
    }
}

const fn bit_len(address: IpAddr) -> u8 {
    match address {
        IpAddr::V4(_) => 32,
        IpAddr::V6(_) => 128,
    }
}

/// The first `prefix` bits of an address, or all of them if it has no more.
pub(super) fn masked(address: IpAddr, prefix: u8) -> IpAddr {
    match address {
        IpAddr::V4(v4) => {
            // For a prefix of 0, the shift by all bits overflows, and the mask is empty.
            let mask = u32::MAX
                .checked_shl(32_u32.saturating_sub(prefix.into()))
                .unwrap_or(0);
            IpAddr::V4((v4.to_bits() & mask).into())
        }
        IpAddr::V6(v6) => {
            let mask = u128::MAX
                .checked_shl(128_u32.saturating_sub(prefix.into()))
                .unwrap_or(0);
            IpAddr::V6((v6.to_bits() & mask).into())
        }
    }
}
