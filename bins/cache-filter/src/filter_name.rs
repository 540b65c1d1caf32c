//! The names of filters in flags.

use std::{fmt, str::FromStr};

use bench::__private::format::is_name;
use filters::Kind;

/// The filter in front of the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FilterName {
    None,
    /// A filter in memory.
    Local(Kind),
    /// A filter on the server that stores the entries.
    Hosted,
}

impl FilterName {
    /// Whether `--bits` and `--memory` determine the size of the filter.
    pub(crate) const fn has_bits(self) -> bool {
        !matches!(self, Self::Local(Kind::Fuse8 | Kind::Fuse16))
    }

    /// Whether `--positions` determines the number of bits for each key.
    pub(crate) const fn has_positions(self) -> bool {
        !matches!(
            self,
            Self::Local(Kind::Split | Kind::Fuse8 | Kind::Fuse16 | Kind::Ribbon | Kind::RFilter)
        )
    }
}

impl FromStr for FilterName {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name {
            _ if is_name(name, "none") => Ok(Self::None),
            _ if is_name(name, "hosted") => Ok(Self::Hosted),
            _ => name.parse().map(Self::Local).map_err(|_| {
                let kinds: Vec<_> = Kind::all().iter().map(|kind| kind.as_str()).collect();
                format!("use none, {} or hosted", kinds.join(", "))
            }),
        }
    }
}

impl fmt::Display for FilterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("none"),
            Self::Local(kind) => kind.fmt(f),
            Self::Hosted => f.write_str("hosted"),
        }
    }
}
