//! The longest possible duration, which is often used to disable a timeout.

use std::time::Duration;

use streams::{Backoff, Consumer, Memory, Options, Record, Stream};
use tokio::time::timeout;

#[tokio::test]
async fn as_long_as_it_takes_is_written_as_the_longest_time() {
    // The first value is 0 in 64 bits of nanoseconds.
    for longest in [
        Duration::from_nanos(u64::MAX) + Duration::from_nanos(1),
        Duration::MAX,
    ] {
        let stream = Memory::new("orders");
        for appended in stream.append(vec![Record::new("a"), Record::new("b")]).await {
            appended.unwrap();
        }

        let options = Options::new().lease(longest).drain(longest).linger(longest);
        let options = options
            .ack_timeout(longest)
            .retry(Backoff::times(100).first(longest).max_delay(longest));
        let consumer = Consumer::join(&stream, "group", options).await.unwrap();

        for _ in 0..2 {
            let taken = timeout(Duration::from_secs(30), consumer.take(1)).await;
            assert!(
                consumer.ack(&taken.expect("nothing is handed out").unwrap()[0]),
                "{longest:?}"
            );
        }

        timeout(Duration::from_secs(30), consumer.close())
            .await
            .expect("it does not end")
            .unwrap();
        assert_eq!(stream.waiting("group").await.unwrap(), 0);
    }
}
