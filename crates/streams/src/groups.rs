//! The consumer groups of a stream as an operator sees them, and the health check for a group that keeps too
//! many records.

use backends::{__private::excerpt, Error, ErrorKind, Result, Retry};

use crate::Stream;

/// A consumer group of a stream, as returned by [`Stream::groups`](crate::Stream::groups).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Group {
    /// The name of the group.
    pub name: String,
    /// How many records the group has not handled yet.
    pub waiting: u64,
    /// The number of consumers in the group.
    pub consumers: usize,
}

/// The capacity, in records, that the health check assumes for a stream without one.
pub(crate) const CAPACITY: usize = 1 << 20;

impl Group {
    /// Creates the description of a group. You need this only to implement [`Stream`](crate::Stream).
    #[must_use]
    pub fn new(name: impl Into<String>, waiting: u64, consumers: usize) -> Self {
        Self {
            name: name.into(),
            waiting,
            consumers,
        }
    }
}

/// Returns an error if half of `capacity` or more records are kept that nobody reads: for a group without
/// consumers, which the error names, or in a stream without any group.
pub(crate) async fn check_backlog(stream: &impl Stream, capacity: usize) -> Result<()> {
    let groups = stream.groups().await?;
    let threshold = (capacity as u64).div_ceil(2);

    let text = if groups.is_empty() {
        // For a group that does not exist, `waiting` counts all records.
        let waiting = stream.waiting("").await?;
        (waiting >= threshold)
            .then(|| format!("{waiting} records are kept, and no group reads them: start a consumer"))
    } else {
        let unused = groups
            .into_iter()
            .filter(|group| group.consumers == 0 && group.waiting >= threshold);
        let largest = unused.max_by_key(|group| group.waiting);
        largest.map(|Group { name, waiting, .. }| {
            format!("{waiting} records are kept for the group {}, which has no consumers: start a consumer, or remove the group", excerpt(name))
        })
    };

    let Some(text) = text else { return Ok(()) };
    let error = Error::new(ErrorKind::Overloaded, stream.capability().backend, "health", text);
    Err(error.with_retry(Retry::Never))
}

/// The error of a group that does not exist. It names those that do, because the cause is usually a typo.
pub(crate) fn missing(stream: &impl Stream, op: &'static str, group: &str, existing: &[Group]) -> Error {
    // Other programs can create groups with any characters in their names.
    let names: Vec<_> = existing
        .iter()
        .map(|known| excerpt(&known.name).escape_debug().to_string())
        .collect();

    let (name, group) = (excerpt(stream.name()), excerpt(group));
    let group = group.escape_debug();
    let text = if names.is_empty() {
        format!("the stream {name} has no group {group}, nor any other")
    } else {
        format!(
            "the stream {name} has no group {group}, only {}",
            names.join(", ")
        )
    };
    Error::new(ErrorKind::Invalid, stream.capability().backend, op, text)
}

/// The error of a group that is in use.
pub(crate) fn in_use(backend: &'static str, name: &str) -> Error {
    let text = format!(
        "cannot remove the group {} while it has consumers: stop them first",
        excerpt(name)
    );
    Error::new(ErrorKind::Conflict, backend, "remove_group", text)
}

/// The error of a member whose group is gone.
pub(crate) fn removed(backend: &'static str, op: &'static str) -> Error {
    Error::new(ErrorKind::Closed, backend, op, "the group was removed")
}
