use std::sync::Arc;

use bench::BoxError;
use bytes::Bytes;
use pubsub::{Bus, Event, KafkaBus, Message, Options, Overflow, Start, Topic};

use crate::{Args, Measured, Watch};

/// Publishes several batches concurrently.
pub(crate) async fn publish(args: &Args, bus: &Arc<KafkaBus>) -> Result<Measured, BoxError> {
    let payload = Bytes::from(vec![b'x'; args.payload]);
    let topics: Vec<Topic> = (0..64)
        .map(|n| format!("ours.topic-{n}").parse())
        .collect::<Result<_, _>>()?;
    let topics: Arc<[Topic]> = topics.into();
    let tasks = u64::from(args.in_flight) / args.batch;
    let each = args.messages / tasks;
    let watch = Watch::start();
    let tasks: Vec<_> = (0..tasks)
        .map(|task| {
            let (bus, topics, payload, batch) =
                (Arc::clone(bus), Arc::clone(&topics), payload.clone(), args.batch);
            tokio::spawn(async move {
                for from in (0..each).step_by(batch as usize) {
                    let message =
                        |n| Message::new(&topics[(task + n) as usize % topics.len()], payload.clone());
                    let messages = (from..each.min(from + batch)).map(message).collect();
                    for result in bus.publish_batch(messages).await {
                        result?;
                    }
                }
                Ok::<(), pubsub::Error>(())
            })
        })
        .collect();
    let count = tasks.len() as u64 * each;
    for task in tasks {
        task.await??;
    }
    Ok(watch.stop(count))
}

/// Reads all published messages from the beginning. Fails if one is lost.
pub(crate) async fn consume(args: &Args, bus: &KafkaBus) -> Result<Measured, BoxError> {
    let options = Options::new()
        .start(Start::Beginning)
        .overflow(Overflow::Block)
        .capacity(10_000);
    let mut subscription = bus.subscribe(&"ours.>".parse()?, options).await?;
    let count = args.messages / 2;
    let reading = tokio::spawn(async move {
        subscription.next().await;
        let watch = Watch::start();
        let mut bytes = 0;
        for _ in 1..count {
            match subscription.next().await {
                Some(Event::Message(message)) => bytes += message.payload().len(),
                other => return Err(format!("expected a message, got {other:?}")),
            }
        }
        Ok((watch.stop(count), bytes))
    });
    let (measured, bytes) = reading.await??;
    if bytes != (count as usize - 1) * args.payload {
        return Err(format!("{count} messages had {bytes} bytes").into());
    }
    Ok(measured)
}
