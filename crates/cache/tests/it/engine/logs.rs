//! What a cache logs while its store fails.

use parking_lot::Mutex;
use tracing::{Dispatch, Event, Level, Metadata, Subscriber, span};

use super::*;

/// Collects the level of each event.
#[derive(Default)]
struct Levels(Mutex<Vec<Level>>);

impl Subscriber for Levels {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event()
    }

    fn event(&self, event: &Event<'_>) {
        self.0.lock().push(*event.metadata().level());
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_logged_when_it_starts_and_ends_and_not_for_each_write() {
    // With only one subscriber, a test on another thread could disable the events for this one.
    let _second = Dispatch::new(Levels::default());
    let levels = Arc::new(Levels::default());
    let _logging = tracing::subscriber::set_default(Arc::clone(&levels));

    let store = Arc::new(Unreliable::new(local().1));
    let builder = Cache::builder(Rows::new(), Arc::clone(&store));
    let cache: Client<_> = builder.max_pending(5).build().unwrap();

    store.fail_invalidations(true);
    for key in 0..10 {
        cache.write(&key, "new".to_owned()).await.unwrap_err();
    }
    settle().await;
    assert_eq!(*levels.0.lock(), [Level::WARN, Level::ERROR]);
    assert_eq!(cache.stats().invalidations_dropped, 5);

    store.fail_invalidations(false);
    tokio::time::advance(Duration::from_secs(5)).await;
    settle().await;
    assert_eq!(levels.0.lock()[2..], [Level::INFO]);
}
