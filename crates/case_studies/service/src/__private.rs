//! What other crates of this workspace use: the replay of traces, for example, reads a table line by line. None of it
//! is public API, and it may change in any release.

#[cfg(feature = "http")]
pub use crate::excerpt::json_reason;
#[cfg(any(feature = "http", feature = "table"))]
pub use crate::excerpt::shorten;
#[cfg(feature = "table")]
pub use crate::table::{
    encoding::encoding_of,
    error::list_choices,
    records::{is_padding, split_row},
    time::DateFormat,
};
