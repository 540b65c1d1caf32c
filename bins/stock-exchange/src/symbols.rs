//! The flag `--symbols`: a list of names, or a number of symbols that get made-up names.

use std::str::FromStr;

use bench::__private::format::parse_count;

/// The symbols that are traded.
#[derive(Clone, Debug)]
pub(crate) struct Symbols(pub(crate) Vec<String>);

const NAMES: [&str; 16] = [
    "OAK", "ELM", "ASH", "FIR", "YEW", "BAY", "FIG", "IVY", "PINE", "TEAK", "PALM", "PLUM", "LIME", "PEAR",
    "ROSE", "REED",
];

impl Symbols {
    /// Names for this many symbols.
    pub(crate) fn first(count: usize) -> Self {
        Self((0..count).map(generated_name).collect())
    }
}

/// `OAK` to `REED`, then `OAK2` to `REED2`, and so on.
fn generated_name(index: usize) -> String {
    let name = NAMES[index % NAMES.len()];
    match index / NAMES.len() {
        0 => name.to_owned(),
        round => format!("{name}{}", round + 1),
    }
}

impl FromStr for Symbols {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match parse_count(text) {
            Ok(count @ 1..=1_000) => Ok(Self::first(count as usize)),
            Ok(count) => Err(format!("{count}: use 1 to 1000")),
            Err(_) => Ok(Self(text.split(',').map(|name| name.trim().to_owned()).collect())),
        }
    }
}
