//! The header of a journal: a line that names the format, and then the setup of the exchange.

use crate::{
    engine::Setup,
    wire::{DecodeError, Wire, read_text, write_text},
};

/// The first bytes of every journal.
const MAGIC: &[u8] = b"exchange journal 1\n";

/// The beginning of a journal: the name of its format, and the setup.
#[must_use]
pub fn header(setup: &Setup) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    setup.traders.write(&mut out);
    setup.max_price.write(&mut out);
    setup.cash.write(&mut out);
    setup.shares.write(&mut out);
    (setup.symbols.len() as u64).write(&mut out);

    for symbol in &setup.symbols {
        write_text(symbol, &mut out);
    }
    out
}

/// Reads what [`header`] has written.
pub(super) fn read_header(input: &mut &[u8]) -> Result<Setup, DecodeError> {
    // A part of the first line is a journal that was cut off; anything else is another file.
    let common = input.len().min(MAGIC.len());
    if input[..common] != MAGIC[..common] {
        return Err(DecodeError::Malformed);
    }

    *input = input.get(MAGIC.len()..).ok_or(DecodeError::Truncated)?;
    let traders = u32::read(input)?;
    let max_price = u32::read(input)?;
    let cash = u64::read(input)?;
    let shares = u64::read(input)?;
    let symbols = (0..u64::read(input)?).map(|_| read_text(input).map(str::to_owned));

    Ok(Setup {
        symbols: symbols.collect::<Result<_, _>>()?,
        traders,
        max_price,
        cash,
        shares,
    })
}
