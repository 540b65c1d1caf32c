//! What this workspace's stores on disk need of the driver.

pub use rusqlite;

pub use super::disk_error;
