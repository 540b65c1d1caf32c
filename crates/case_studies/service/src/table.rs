//! Reads and writes tables in CSV, as people, spreadsheets and databases save them. Feature `table`.
//!
//! | | What is read |
//! |---|---|
//! | encodings | UTF-8 and UTF-16, with or without a byte order mark, and Windows-1252 |
//! | separators | comma, semicolon, tab and pipe, or the one that a first line `sep=;` names |
//! | layout | titles above the header, columns in any order, empty rows, padded cells |
//! | numbers | `1,234.5`, `1.234,5`, `1 234`, `1'234`, `1.2E+3`, `(5)` |
//! | times | ISO 8601, Unix time, `25.06.2021 8:30`, `6/25/21 8:30 PM`, `25 Jun 2021`, serial days |
//!
//! A value with two readings, such as `1,234` or `01/02/2021`, is read as the other values of its column
//! show. If they show nothing, the error names the line, the value and the remedy. If several columns may hold
//! the same thing, the error lists the [`ColumnChoice`] for each of them.
//!
//! ```
//! use service::table::{Column, ColumnChoice, Table};
//!
//! const COLUMNS: &[Column] = &[Column::new("id", &["player"]), Column::new("points", &["score"])];
//!
//! let file = b"Results of May\n\nScore;Player;Level\n1.204;ann;7\n";
//! let table = Table::read(file, COLUMNS, &ColumnChoice::default())?;
//! assert_eq!(table.ignored(), ["Level"]);
//!
//! for row in table.rows() {
//!     let row = row?;
//!     assert_eq!((row.line(), row.get("id"), row.integer("points")?), (4, "ann", Some(1204)));
//! }
//! # Ok::<(), service::table::LineError>(())
//! ```
//!
//! Tables are read from memory. A file that is not UTF-8 is copied first. A line has at most 1 MiB.

mod choice;
mod column;
pub(crate) mod encoding;
pub(crate) mod error;
mod formula;
mod layout;
mod number;
mod reader;
pub(crate) mod records;
mod size;
pub(crate) mod time;
mod writer;

pub use choice::ColumnChoice;
pub use column::Column;
pub use error::{Errors, LineError};
pub use number::Decimal;
pub use reader::{NULLS, Row, Table};
pub use size::count_lines;
pub use time::DateOrder;
pub use writer::Writer;
