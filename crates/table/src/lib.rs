#![doc = include_str!("../README.md")]

#[doc(hidden)]
pub mod __private;
mod choice;
mod column;
mod encoding;
mod error;
mod formula;
mod header;
#[cfg(feature = "log")]
mod log;
mod number;
mod reader;
mod records;
mod separator;
mod size;
mod time;
mod writer;

pub use choice::ColumnChoice;
pub use column::Column;
pub use error::{Errors, LineError};
pub use number::Decimal;
pub use reader::{NULLS, Row, Table};
pub use time::DateOrder;
pub use writer::Writer;
