//! What processes send to each other: frames of pub/sub, and the messages of buses and caches on Redis.

use std::sync::{Arc, Mutex};

use backends::{Ack, Channel, ChannelSink};
use bytes::Bytes;
use cache::{Floor, RedisStore, Store, Version};
use pubsub::{
    Bus, Event, Headers, Memory, Message, Options, Position, RedisBus, Subscription, backend::frame,
};
use tokio::time::timeout;

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::{DEADLINE, MILLENNIUM, until},
};

/// Has the channel and the payload of each message on Redis, each after its length in four bytes.
const PUBLISHED_FILE: &str = "published";

const PAYLOADS: [&str; 2] = [r#"{"id": 7}"#, "plain"];
const OFFSETS: [(&str, u64); 2] = [("orders-0", 7), ("orders-1", 1 << 40)];
const INVALIDATED: [&str; 2] = ["floor", "floor-leased"];

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind::new("frames", "760baa3", &[Medium::Files], check_frames).written_by(write_frames),
        Kind::new("published_messages", "760baa3", &[Medium::Redis], check_published)
            .written_by(write_published),
    ]
}

fn messages() -> Result<[Message; 2]> {
    let topic = "orders.eu.created".parse()?;
    let full = Message::new(&topic, PAYLOADS[0])
        .with_key("order-7")
        .with_id("id-1")
        .with_header("content-type", "application/json")
        .with_header("trace", [0, 255]);
    Ok([full, Message::new(&topic, PAYLOADS[1])])
}

async fn next_message(subscription: &mut Subscription) -> Result<Message> {
    match timeout(DEADLINE, subscription.next()).await? {
        Some(Event::Message(message)) => Ok(message),
        other => Err(format!("expected a message, got {other:?}").into()),
    }
}

fn encode(message: &Message) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::encode(message, &mut bytes);
    bytes
}

async fn write_frames(location: &Location) -> Result {
    // A message gets its origin when it is published.
    let bus = Memory::new();
    let mut subscription = bus.subscribe(&">".parse()?, Options::new()).await?;
    for (name, message) in ["full", "plain"].into_iter().zip(messages()?) {
        bus.publish(message).await?;
        let message = next_message(&mut subscription).await?;
        location.write(&format!("frames/{name}.frame"), encode(&message))?;
        location.write(&format!("frames/{name}.headers"), message.headers().encoded())?;
    }

    let position: Position = OFFSETS.into_iter().collect();
    location.write("frames/position", position.to_string())
}

fn read_frame(location: &Location, name: &str) -> Result<Message> {
    let bytes = Bytes::from(location.read(&format!("frames/{name}.frame"))?);
    let message = frame::decode(bytes.clone()).ok_or_else(|| format!("the frame {name} is unreadable"))?;
    assert_eq!(
        encode(&message),
        bytes,
        "that release may not read the frame {name}"
    );

    let headers = Headers::decode(location.read(&format!("frames/{name}.headers"))?.into());
    assert_eq!(headers.as_ref(), Some(message.headers()), "{name}");
    Ok(message)
}

async fn check_frames(location: &Location) -> Result {
    let full = read_frame(location, "full")?;
    assert_eq!(full.topic().as_str(), "orders.eu.created");
    assert_eq!(full.payload(), PAYLOADS[0]);
    assert_eq!(full.key().map(|key| &key[..]), Some(&b"order-7"[..]));
    assert_eq!(full.id().as_str(), "id-1");
    assert_eq!(full.header("content-type"), Some(&b"application/json"[..]));
    assert_eq!(full.header("trace"), Some(&[0, 255][..]));
    assert_eq!(full.headers().iter().count(), 2);

    let plain = read_frame(location, "plain")?;
    assert_eq!(plain.payload(), PAYLOADS[1]);
    assert!(plain.key().is_none() && plain.headers().is_empty());

    let (first, second) = (full.origin(), plain.origin());
    assert!(first.publisher != 0 && first.publisher == second.publisher);
    assert_eq!((first.sequence, second.sequence), (1, 2));

    let position: Position = location.read_text("frames/position")?.parse()?;
    assert_eq!(position.iter().collect::<Vec<_>>(), OFFSETS);
    Ok(())
}

/// Collects messages in the format of [`PUBLISHED_FILE`].
#[derive(Clone, Default)]
struct Recorder(Arc<Mutex<Vec<u8>>>);

impl ChannelSink for Recorder {
    fn message(&mut self, _number: u64, channel: &[u8], payload: Bytes) {
        let mut file = self.0.lock().unwrap();
        for part in [channel, &payload] {
            file.extend(u32::try_from(part.len()).unwrap().to_be_bytes());
            file.extend(part);
        }
    }

    fn lost(&mut self, _numbers: &[u64], _cause: Option<backends::Error>) {}

    fn linked(&mut self, _numbers: &[u64]) {}
}

async fn write_published(location: &Location) -> Result {
    let recorder = Recorder::default();
    let channels = location.redis().channels(recorder.clone())?;
    channels.subscribe(vec![(Channel::pattern("*"), 1)]).await?;

    let store = RedisStore::<String, String>::new(location.redis());
    let floor = Floor::at(Version::new(9).unwrap());
    for key in INVALIDATED {
        store
            .invalidate(&key.to_owned(), floor, MILLENNIUM, Ack::None)
            .await?;
    }

    let bus = RedisBus::new(location.redis())?;
    for message in messages()? {
        bus.publish(message).await?;
    }

    let recorded = || recorder.0.lock().unwrap().clone();
    until("the last message has arrived", async || {
        recorded().ends_with(PAYLOADS[1].as_bytes())
    })
    .await?;
    location.write(PUBLISHED_FILE, recorded())
}

async fn check_published(location: &Location) -> Result {
    let file = location.read(PUBLISHED_FILE)?;
    let (mut rest, mut parts) = (&file[..], Vec::new());
    while let Some((length, after)) = rest.split_first_chunk() {
        let (part, after) = after.split_at(u32::from_be_bytes(*length) as usize);
        parts.push(part);
        rest = after;
    }

    let bus = RedisBus::new(location.redis())?;
    let mut orders = bus.subscribe(&"orders.>".parse()?, Options::new()).await?;
    let mut connection = location.redis().connection()?;

    let (mut invalidated, mut payloads) = (Vec::new(), Vec::new());
    for pair in parts.chunks(2) {
        let (channel, payload) = (pair[0], pair[1]);
        if channel == b"cache:invalidated" {
            let decoded = cache::redis::decode_invalidation::<String>(payload);
            let (key, floor) = decoded.ok_or("an invalidation is unreadable")?;
            invalidated.push((key, floor.version().get()));
        } else if channel.starts_with(b"pubsub:") {
            let mut publish = redis::cmd("PUBLISH");
            let receivers: u64 = publish
                .arg(channel)
                .arg(payload)
                .query_async(&mut connection)
                .await?;
            assert_eq!(receivers, 1, "the subscribers of {}", channel.escape_ascii());
            payloads.push(next_message(&mut orders).await?.payload().clone());
        }
    }

    assert_eq!(invalidated, INVALIDATED.map(|key| (key.to_owned(), 9)));
    assert_eq!(payloads, PAYLOADS);
    Ok(())
}
