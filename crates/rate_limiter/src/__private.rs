//! Internals that other crates of this workspace use. They may change in any release.

#[cfg(feature = "tower")]
pub use crate::tower::client_ip::identify;
