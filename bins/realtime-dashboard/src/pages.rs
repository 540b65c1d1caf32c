//! Opens pages as browsers do, to measure when updates arrive there.
//!
//! A page reads server-sent events, the *feed*. Each event is a numbered list of leaders, a *board*: either
//! whole, or as the `change` from the previous one.

use std::{net::SocketAddr, sync::Arc};

use anyhow::Context;
use leaderboard::Score;
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
};

use crate::page_times::PageTimes;

/// Follows the event stream of the page until it has the last board of the run; returns the leaders that the
/// page shows then.
pub(crate) async fn read(address: SocketAddr, times: Arc<PageTimes>) -> anyhow::Result<Vec<Score>> {
    let mut lines = BufReader::new(open_feed(address).await?).lines();
    let mut leaders = Vec::new();
    let mut is_change = false;
    let mut board_number = None;

    // The number of the last board is set when the run is over.
    let mut last_board = times.last_board.subscribe();
    loop {
        let has_last_board = |last: &Option<u64>| last.is_some() && board_number >= *last;
        let line = tokio::select! {
            line = lines.next_line() => line?.context("the feed was closed")?,
            result = last_board.wait_for(has_last_board) => {
                result?;
                return Ok(leaders);
            }
        };

        if let Some(event) = line.strip_prefix("event: ") {
            is_change = event == "change";
        }

        let Some(data) = line.strip_prefix("data: ") else {
            continue;
        };

        let board: Value = serde_json::from_str(data)?;
        // An event that is not a change has all leaders.
        if !is_change {
            leaders.clear();
        }
        is_change = false;

        for entry in board["entries"].as_array().into_iter().flatten() {
            apply_entry(&mut leaders, entry);
        }
        // The number of the board is one of the figures above the leaders.
        board_number = times.record_arrival(&board["figures"]);
    }
}

/// Opens the feed. If the connection is not read, the page is a stalled one.
pub(crate) async fn open_feed(address: SocketAddr) -> anyhow::Result<TcpStream> {
    let mut stream = TcpStream::connect(address).await?;
    stream
        // With HTTP/1.0, the response is not chunked, so it can be read as plain lines.
        .write_all(format!("GET /events HTTP/1.0\r\nhost: {address}\r\n\r\n").as_bytes())
        .await?;
    Ok(stream)
}

/// Puts a leader of an event at its place in the list, which counts from 0.
fn apply_entry(leaders: &mut Vec<Score>, entry: &Value) {
    let member = |name: &str| entry[name].as_u64().unwrap_or_default();
    let score = Score {
        points: member("points") as u32,
        participant: member("participant") as u32,
    };

    match leaders.get_mut(member("place") as usize) {
        Some(leader) => *leader = score,
        None => leaders.push(score),
    }
}
