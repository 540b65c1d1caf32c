//! Which events keep their old ids when a reactor takes over from release 0.1.2 or an earlier one.
//!
//! Those releases derive ids from the position alone, even for an event whose stamp has the mark. If one has
//! begun such an event, a retry needs the same ids. That exception is stored with the progress, so a reactor
//! that later starts with an empty progress does not know it. It is therefore made only if the earlier
//! release has run next to an upgraded writer. Otherwise, the ids depend on nothing but the event.

use backends::{ErrorKind, Result};

use crate::{Checkpoint, backend::DynFeed, follower::BATCH_SIZE, log_ends::find_ends, stamp::marked_stamp};

/// Returns the events that keep ids without a stamp. `seen` is the checkpoint of the earlier release.
pub(super) async fn find_inherited(feed: &dyn DynFeed, seen: &Checkpoint) -> Result<Checkpoint> {
    if has_seen_marked_event(feed, seen).await? {
        find_ends(feed, &Checkpoint::default()).await
    } else {
        // A marked event from before the searched batches may still be parked.
        Ok(seen.clone())
    }
}

/// Searches the last batch before `seen` in each shard, because old and upgraded writers take turns.
async fn has_seen_marked_event(feed: &dyn DynFeed, seen: &Checkpoint) -> Result<bool> {
    for end in seen.positions() {
        let mut after = end.number.saturating_sub(BATCH_SIZE as u64);

        while after < end.number {
            let limit = (end.number - after) as usize;
            let batch = match feed.read_shard(end.shard, after, limit).await {
                // The events were deleted or lost, so nothing rules it out.
                Err(error) if error.kind() == ErrorKind::Corrupt => return Ok(true),
                batch => batch?,
            };

            if batch.iter().any(|event| marked_stamp(&event).is_some()) {
                return Ok(true);
            }
            after = batch.last().map_or(end.number, |last| last.position().number);
        }
    }
    Ok(false)
}
