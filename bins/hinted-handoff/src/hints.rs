//! Opens the streams that store *hints*, the requests for a target that is down, on the chosen backend.

use std::path::Path;

use backends::{Scheme, Storage};
use binkit::{KAFKA_TIMEOUT, Target, TargetBuilder};
use streams::SharedStream;

use crate::Args;

/// The hints of a target are replayed by one consumer, in one order.
const PARTITIONS: u16 = 1;

/// Where hints are stored: under `name` on the server of `args`, or else in `directory`.
pub(crate) fn storage<'a>(args: &'a Args, directory: &'a Path, name: String) -> TargetBuilder<'a> {
    Target::builder("hinted-handoff", args.backend, args.url.as_deref())
        .directory(Some(directory))
        .name(name)
        .timeout(Scheme::Kafka, KAFKA_TIMEOUT)
}

/// Opens the stream of the target with this number. It stays after the run only in a directory.
pub(crate) fn open(storage: &Target, number: usize) -> anyhow::Result<SharedStream> {
    if let Storage::Disk(_) = storage.storage() {
        let name = format!("target-{number}");
        return Ok(storage.block_on(streams::open(storage.backend(), &name))?);
    }
    storage.open_stream(&format!(":{number}"), PARTITIONS)
}
