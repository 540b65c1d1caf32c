//! Blocks of IP addresses in CIDR notation, for the list of trusted proxies.

use std::net::IpAddr;

use backends::__private::quote;
use ipnet::IpNet;

/// Parses a block such as `10.0.0.0/8` or `2001:db8::/32`, or a single address. The error is a message for the
/// author of the list.
pub(super) fn parse(text: &str) -> Result<IpNet, String> {
    let quoted = quote(text);
    let block = parse_strictly(text)
        .ok_or_else(|| format!("{quoted} is not a valid CIDR block; write it like 10.0.0.0/8"))?;

    if block.addr().to_canonical() != block.addr() {
        return Err(format!(
            "{quoted} is an IPv4 address in IPv6 form: write it as IPv4"
        ));
    }

    let meant = block.trunc();
    if meant != block {
        return Err(format!(
            "{quoted} has bits set after its prefix: did you mean {meant}?"
        ));
    }
    Ok(block)
}

/// Refuses leading zeros, which other programs read as octal. `IpNet::from_str` accepts them in the prefix, and
/// in its older versions also in the address.
fn parse_strictly(text: &str) -> Option<IpNet> {
    let Some((address, digits)) = text.split_once('/') else {
        return text.parse::<IpAddr>().ok().map(IpNet::from);
    };

    let prefix = digits
        .parse::<u8>()
        .ok()
        .filter(|prefix| prefix.to_string() == digits)?;
    IpNet::new(address.parse().ok()?, prefix).ok()
}
