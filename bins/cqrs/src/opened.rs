//! The result of opening a backend.

/// An event store in a directory or on a server, and the ceiling of that storage.
pub(crate) type Opened = (cqrs::SharedStore, binkit::Ceiling);
