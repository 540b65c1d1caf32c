//! What other crates of this workspace use. None of it is public API, and it may change in any release.

#[cfg(feature = "log")]
pub use crate::log::{
    Format, Hints, Log, LogError,
    access_log::{is_status, parse_address},
    lines::Line,
};
pub use crate::{
    error::list_choices,
    records::{Cells, trim},
    time::{
        DateFormat,
        format::{TimeFormat, is_time_suffix},
        unit::{Unit, parse_decimal},
    },
};
