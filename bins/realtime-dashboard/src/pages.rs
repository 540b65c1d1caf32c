//! Opens pages as browsers do, to measure when updates arrive there.

use std::{net::SocketAddr, sync::Arc};

use anyhow::Context;
use leaderboard::Score;
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
};

use crate::watch::WatcherState;

/// Follows the feed of the page until it has the last board; returns the leaders that the page shows then.
pub(crate) async fn read(address: SocketAddr, seen: Arc<WatcherState>) -> anyhow::Result<Vec<Score>> {
    let mut lines = BufReader::new(ask(address).await?).lines();
    let mut leaders = Vec::new();
    let mut is_change = false;
    let mut number = None;

    let mut last = seen.last.subscribe();
    loop {
        let line = tokio::select! {
            line = lines.next_line() => line?.context("the feed ended")?,
            has_it = last.wait_for(|last| last.is_some() && number >= *last) => {
                has_it?;
                return Ok(leaders);
            }
        };

        if let Some(event) = line.strip_prefix("event: ") {
            is_change = event == "change";
        }

        let Some(data) = line.strip_prefix("data: ") else {
            continue;
        };

        let shown: Value = serde_json::from_str(data)?;
        if !std::mem::take(&mut is_change) {
            leaders.clear();
        }

        for entry in shown["entries"].as_array().into_iter().flatten() {
            let number = |name: &str| entry[name].as_u64().unwrap_or_default();
            let score = Score {
                points: number("points") as u32,
                participant: number("participant") as u32,
            };

            match leaders.get_mut(number("place") as usize) {
                Some(place) => *place = score,
                None => leaders.push(score),
            }
        }

        number = seen.arrived(&shown["figures"]);
    }
}

/// Opens the feed. If the connection is not read, the page is a stalled one.
pub(crate) async fn ask(address: SocketAddr) -> anyhow::Result<TcpStream> {
    let mut stream = TcpStream::connect(address).await?;
    stream
        .write_all(format!("GET /events HTTP/1.0\r\nhost: {address}\r\n\r\n").as_bytes())
        .await?;
    Ok(stream)
}
