use std::sync::{Arc, Mutex};

use backends::{Channel, ChannelSink, Channels, Error, ErrorKind, Redis};
use redis::cmd;
use testkit::{Failed, unique};
use tokio::time::Instant;

use super::{LONG, connect, look_again};

/// The events, in their order.
#[derive(Clone, Default)]
pub(super) struct Log(Arc<Mutex<Vec<String>>>);

impl ChannelSink for Log {
    fn message(&mut self, number: u64, channel: &[u8], payload: bytes::Bytes) {
        // Removes the prefix that is unique to the test.
        let channel = String::from_utf8_lossy(channel)
            .rsplit(':')
            .next()
            .unwrap()
            .to_owned();

        self.add(format!(
            "{number} {channel} {}",
            String::from_utf8_lossy(&payload)
        ));
    }

    fn lost(&mut self, numbers: &[u64], why: Option<Error>) {
        self.add(format!("lost {numbers:?} {why:?}"));
    }

    fn linked(&mut self, numbers: &[u64]) {
        self.add(format!("linked {numbers:?}"));
    }
}

impl Log {
    fn add(&self, line: String) {
        self.0.lock().unwrap().push(line);
    }

    /// The next `count` events.
    async fn next(&self, count: usize) -> Vec<String> {
        let deadline = Instant::now() + LONG;
        while self.0.lock().unwrap().len() < count {
            assert!(Instant::now() < deadline, "{:?}", self.0);
            look_again().await;
        }
        std::mem::take(&mut *self.0.lock().unwrap())
    }
}

async fn publish(redis: &Redis, command: &str, channel: &str, payload: &str) -> Result<u64, Failed> {
    Ok(cmd(command)
        .arg(channel)
        .arg(payload)
        .query_async(&mut redis.connection()?)
        .await?)
}

pub(super) async fn follow(channels: &Channels, channel: &Channel, number: u64) -> Result<(), Error> {
    channels.subscribe(vec![(channel.clone(), number)]).await
}

pub(crate) async fn channels_change_while_messages_come(url: &str) -> Result<(), Failed> {
    let redis = connect(url).await?;
    let prefix = unique("backends");
    let name = |name: &str| format!("{prefix}:{name}");

    let (log, one, glob, sharded) = (
        Log::default(),
        Channel::named(name("one")),
        Channel::pattern(name("o*")),
        Channel::sharded(name("one")),
    );

    let channels = redis.channels(log.clone())?;
    follow(&channels, &one, 1).await?;
    publish(&redis, "PUBLISH", &name("one"), "a").await?;
    assert_eq!(log.next(2).await, ["linked [1]", "1 one a"]);

    // Once by the channel and once by the pattern; the sharded channel is separate.
    follow(&channels, &glob, 2).await?;
    follow(&channels, &sharded, 3).await?;
    assert_eq!(log.next(2).await, ["linked [2]", "linked [3]"]);
    publish(&redis, "PUBLISH", &name("one"), "b").await?;
    assert_eq!(log.next(2).await, ["1 one b", "2 one b"]);
    publish(&redis, "SPUBLISH", &name("one"), "c").await?;
    assert_eq!(log.next(1).await, ["3 one c"]);

    // Unsubscribing and subscribing again at once loses no messages.
    follow(&channels, &one, 1).await?;
    channels.unsubscribe(vec![one.clone()]);
    follow(&channels, &one, 4).await?;
    assert_eq!(log.next(1).await, ["linked [4]"]);
    channels.unsubscribe(vec![glob, sharded]);

    let deadline = Instant::now() + LONG;
    while publish(&redis, "SPUBLISH", &name("one"), "d").await? > 0 {
        assert!(Instant::now() < deadline, "it is still subscribed to");
        look_again().await;
    }

    log.next(0).await;
    publish(&redis, "PUBLISH", &name("one"), "e").await?;
    assert_eq!(log.next(1).await, ["4 one e"]);

    channels.close();
    assert_eq!(
        follow(&channels, &one, 1).await.unwrap_err().kind(),
        ErrorKind::Closed
    );
    redis.close().await;
    assert_eq!(redis.channels(log).unwrap_err().kind(), ErrorKind::Closed);
    Ok(())
}
