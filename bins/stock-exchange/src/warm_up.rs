//! Uses each topic of the exchange once before a load run.
//!
//! On Kafka, the first message creates its topic, and a subscriber then has to find that topic. This takes
//! seconds, which would otherwise count as the latency of the first orders.

use std::time::Duration;

use backends::Result;
use exchange::{Action, Gateway, Venue};
use pubsub::{Bus, Message, Topic};
use tokio::time::timeout;

use crate::exchange_task::EXCHANGE_NAME;

/// After this time, the run starts anyway.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns when a trader has got a response over the bus. Executes no command, so the exchange and its
/// journal stay as they are. Call it before any trader has a handle.
pub(crate) async fn warm_up<B: Bus>(bus: &B, venue: &mut Venue<B>, gateway: &Gateway) {
    // A failure is ignored, as it is during the run: traders repeat their orders until the bus works.
    let _ = timeout(TIMEOUT, use_topics(bus, venue, gateway)).await;
}

async fn use_topics<B: Bus>(bus: &B, venue: &mut Venue<B>, gateway: &Gateway) -> Result<()> {
    let include_unchanged = true;
    venue.publish_quotes(include_unchanged).await?;

    // All topics of trades share a Kafka topic. A load run has no subscriber of them.
    let trades = Topic::parse(&format!("{EXCHANGE_NAME}-trades.warm-up"))?;
    bus.publish(Message::new(&trades, Vec::new())).await?;

    // `Resume` only asks for the trader's last response.
    let mut trader = gateway.trader(0)?;
    tokio::select! {
        response = trader.send(0, Action::Resume) => response.map(drop),
        result = respond(venue) => result,
    }
}

/// Responds to commands until the bus is closed.
async fn respond(venue: &mut Venue<impl Bus>) -> Result<()> {
    while let Some(batch) = venue.receive().await {
        venue.publish(batch).await?;
    }
    Ok(())
}
