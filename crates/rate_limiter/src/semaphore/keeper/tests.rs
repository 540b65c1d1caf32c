//! The order of requests, on a server that is far too slow for its polls.

use std::{sync::Arc, time::Duration};

use backends::{BoxFuture, Error, ErrorKind, Result};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{Batching, Keeper, Lane, Request, Server, Terms, Ticket};
use crate::semaphore::server::Action;

const TERMS: Terms = Terms {
    limit: 2,
    lease: Duration::from_secs(2),
};
const ROUND_TRIP: Duration = Duration::from_millis(100);
const MINUTE: Duration = Duration::from_mins(1);

/// Grants a permit to each caller that does not wait, and none to waiters.
struct SlowServer {
    /// Whether polls time out, like those that get no connection.
    starves_polls: bool,
}

impl Server for SlowServer {
    fn backend(&self) -> &'static str {
        "test"
    }

    fn batching(&self) -> Batching {
        Batching {
            max_requests: 8,
            max_in_flight: 8,
        }
    }

    fn exchange<'a>(&'a self, lane: Lane, requests: &'a [Request]) -> BoxFuture<'a, Vec<Result<Vec<u32>>>> {
        let reply = |request: &Request| {
            let places = request.changes.iter().map(|change| match change.action {
                Action::Leave => 0,
                Action::Renew | Action::Take => 1,
                Action::Join => 3,
            });
            Ok([2].into_iter().chain(places).collect())
        };

        Box::pin(async move {
            let mut changes = requests.iter().flat_map(|request| &request.changes);
            if self.starves_polls
                && lane == Lane::Others
                && changes.any(|change| change.action == Action::Join)
            {
                sleep(5 * TERMS.lease).await;
                return vec![
                    Err(Error::new(
                        ErrorKind::Overloaded,
                        "test",
                        "semaphore",
                        "no connection"
                    ));
                    requests.len()
                ];
            }

            sleep(ROUND_TRIP).await;
            requests.iter().map(reply).collect()
        })
    }
}

/// Takes permits for the first `held` keys, and then starts a waiter on each of 5,000 keys.
async fn hold_beside_waiters(server: SlowServer, held: u32) -> (Vec<Ticket>, JoinSet<()>) {
    let keeper = Keeper::new(server);
    let mut permits = Vec::new();
    for key in 0..held {
        permits.push(
            keeper
                .acquire(&key.to_be_bytes(), TERMS, Duration::ZERO)
                .await
                .unwrap(),
        );
    }

    let mut waiters = JoinSet::new();
    for key in 0..5_000_u32 {
        let keeper = Arc::clone(&keeper);
        waiters.spawn(async move { drop(keeper.acquire(&key.to_be_bytes(), TERMS, Duration::MAX).await) });
    }
    (permits, waiters)
}

fn count_lost(permits: &[Ticket]) -> usize {
    permits
        .iter()
        .filter(|permit| !permit.status.borrow().is_held())
        .count()
}

#[tokio::test(start_paused = true)]
async fn renewals_and_releases_go_before_polls() {
    // One round of polls takes four leases, and the renewals need more than the room of their own lane.
    let (mut permits, mut waiters) = hold_beside_waiters(SlowServer { starves_polls: false }, 200).await;

    assert!(timeout(MINUTE, waiters.join_next()).await.is_err());
    assert_eq!(count_lost(&permits), 0);
    timeout(5 * ROUND_TRIP, permits.remove(0).release())
        .await
        .unwrap()
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn polls_that_hang_and_fail_hold_up_no_renewal_even_of_their_own_key() {
    let (permits, waiters) = hold_beside_waiters(SlowServer { starves_polls: true }, 16).await;

    timeout(MINUTE, waiters.join_all()).await.unwrap();
    assert_eq!(count_lost(&permits), 0);
}

#[tokio::test(start_paused = true)]
async fn a_steady_stream_of_releases_starves_no_other_call() {
    let keeper = Keeper::new(SlowServer { starves_polls: false });

    // Each release shares its request with the next call for its key, whose permit is released in turn.
    let mut busy = JoinSet::new();
    for key in 0..200_u32 {
        let keeper = Arc::clone(&keeper);
        busy.spawn(async move {
            while keeper
                .acquire(&key.to_be_bytes(), TERMS, Duration::ZERO)
                .await
                .is_ok()
            {}
        });
    }
    assert!(timeout(MINUTE, busy.join_next()).await.is_err());

    let free = timeout(10 * ROUND_TRIP, keeper.acquire(b"free", TERMS, Duration::ZERO));
    assert!(free.await.unwrap().is_ok());
}
