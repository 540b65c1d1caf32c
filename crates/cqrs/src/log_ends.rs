//! Finds the last event of each log of a feed.

use backends::{ErrorKind, Result};
use futures_util::future::try_join_all;

use crate::{Checkpoint, Position, backend::DynFeed, follower::BATCH_SIZE};

/// Returns the positions of the last events. The search begins at `known`, whose events must exist.
pub(crate) async fn find_ends(feed: &dyn DynFeed, known: &Checkpoint) -> Result<Checkpoint> {
    let shards = 0..feed.capability().shards;
    let ends = try_join_all(shards.map(|shard| find_end(feed, shard, known.at(shard)))).await?;
    Ok(ends.into_iter().collect())
}

/// Most feeds cannot be asked for the end, so it is searched: first by doubling, and then by bisection.
async fn find_end(feed: &dyn DynFeed, shard: u32, known: u64) -> Result<Position> {
    if let Some(number) = feed.known_end(shard) {
        return Ok(Position { shard, number });
    }

    // The log has the event `found`, unless that is 0, and lacks the event `missing`.
    let mut found = known;
    let mut missing = u64::MAX;

    while missing - found > 1 {
        let doubled = found.saturating_add(found - known);
        let probe = doubled.clamp(found + 1, found.midpoint(missing));
        match feed.read_shard(shard, probe - 1, 1).await {
            Ok(batch) if batch.is_empty() => missing = probe,
            Ok(_) => found = probe,
            // Some stores take a read beyond the end for a sign of lost events.
            Err(error) if error.kind() == ErrorKind::Corrupt => missing = probe,
            Err(error) => return Err(error),
        }
    }

    // If that error had another cause, the log goes on, or these reads return it.
    loop {
        let batch = feed.read_shard(shard, found, BATCH_SIZE).await?;
        found = batch.last().map_or(found, |last| last.position().number);
        if batch.is_end() || batch.is_empty() {
            return Ok(Position { shard, number: found });
        }
    }
}
