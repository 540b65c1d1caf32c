//! What a cache logs while its store fails.

use testkit::Log;
use tracing::Level;

use super::*;

#[tokio::test(start_paused = true)]
async fn an_outage_is_logged_when_it_starts_and_ends_and_not_for_each_write() {
    let log = Log::at(Level::TRACE);

    let store = Arc::new(Unreliable::new(local().1));
    let builder = Cache::builder(Rows::new(), Arc::clone(&store));
    let cache: Client<_> = builder.max_pending(5).build().unwrap();

    store.fail_invalidations(true);
    for key in 0..10 {
        cache.write(&key, "new".to_owned()).await.unwrap_err();
    }
    settle().await;
    assert_eq!(log.levels(""), ["WARN", "ERROR"]);
    assert_eq!(cache.stats().invalidations_dropped, 5);

    store.fail_invalidations(false);
    tokio::time::advance(Duration::from_secs(5)).await;
    settle().await;
    assert_eq!(log.levels("")[2..], ["INFO"]);
}
