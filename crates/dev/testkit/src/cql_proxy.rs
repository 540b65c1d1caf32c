//! A proxy between a process and its CQL nodes that decides on each request.

use std::sync::Arc;

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::{Mutex, mpsc},
};

use crate::Failed;

/// What the proxy does with a request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fate {
    /// Forwards the request and its response.
    Pass,
    /// Executes the request, and drops its response.
    Mute,
    /// Drops the request.
    Lose,
    /// Returns the error for a missing right.
    Refuse,
    /// Returns the timeout of a transaction that has collided with another.
    TimeOut,
    /// Returns one row with this text.
    Reply(&'static str),
}

/// Decides by the bytes of a request. Requests that execute a prepared statement have [`EXECUTE`] at [`KIND`].
pub type Judge = dyn Fn(&[u8]) -> Fate + Send + Sync;

/// The position of the opcode in a frame.
pub const KIND: usize = 4;
/// The opcode of a request that executes a prepared statement.
pub const EXECUTE: u8 = 0x0a;
/// The opcode of a batch.
pub const BATCH: u8 = 0x0d;

const ERROR: u8 = 0x00;
const RESULT: u8 = 0x08;
const UNAUTHORIZED: &[u8] = b"\0\0\x21\0\0\x0dno permission";
/// A write timeout at `SERIAL`, with one of two replies.
const CAS_TIMEOUT: &[u8] = b"\0\0\x11\0\0\x07timeout\0\x08\0\0\0\x01\0\0\0\x02\0\x03CAS";
/// The start of a result that has one column of text, `k.t.c`, and one row.
const ONE_TEXT: &[u8] = b"\0\0\0\x02\0\0\0\x01\0\0\0\x01\0\x01k\0\x01t\0\x01c\0\x0d\0\0\0\x01";

/// Returns whether a request has these bytes, for example a text or the id of a prepared statement.
#[must_use]
pub fn contains(frame: &[u8], bytes: impl AsRef<[u8]>) -> bool {
    frame
        .windows(bytes.as_ref().len())
        .any(|part| part == bytes.as_ref())
}

/// Makes any server look like a ScyllaDB that answers the query for its commit log with `commit_log`.
#[must_use]
pub fn as_scylladb(frame: &[u8], commit_log: Fate) -> Fate {
    if contains(frame, "SELECT supported_features") {
        Fate::Reply("LWT")
    } else if contains(frame, "system.config") {
        commit_log
    } else {
        Fate::Pass
    }
}

/// Returns a URL that leads to the same servers through the proxy while the runtime exists.
///
/// # Errors
///
/// Fails if the URL has no keyspace, or if a port is taken.
pub async fn before(url: &str, judge: Arc<Judge>) -> Result<String, Failed> {
    let (nodes, keyspace) = url
        .trim_start_matches("scylla://")
        .split_once('/')
        .ok_or("no keyspace")?;

    let mut own: Vec<String> = Vec::new();
    for node in nodes.split(',').map(str::to_owned) {
        // The driver expects all nodes on the same port.
        let port = own
            .first()
            .and_then(|first| first.rsplit_once(':'))
            .map_or("0", |(_, port)| port);
        let host = node.split(':').next().unwrap_or_default();
        let listener = TcpListener::bind(format!("{host}:{port}")).await?;
        own.push(listener.local_addr()?.to_string());

        let judge = Arc::clone(&judge);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serve(client, node.clone(), Arc::clone(&judge)));
            }
        });
    }

    Ok(format!("scylla://{}/{keyspace}", own.join(",")))
}

async fn serve(client: TcpStream, node: String, judge: Arc<Judge>) -> Option<()> {
    let (mut requests, mut to_client) = client.into_split();
    let (mut answers, mut to_server) = TcpStream::connect(node).await.ok()?.into_split();
    let (answer, mut answered) = mpsc::channel::<Vec<u8>>(64);

    // The stream ids of requests whose responses are dropped.
    let muted = Arc::new(Mutex::new(Vec::new()));
    let is_muted = Arc::clone(&muted);
    let from_server = answer.clone();

    tokio::spawn(async move {
        while let Some(frame) = frame(&mut answers).await {
            let is_for = |number: &[u8; 2]| frame[2..4] == number[..];
            if !is_muted.lock().await.iter().any(is_for) {
                from_server.send(frame).await.ok()?;
            }
        }

        Some(())
    });

    tokio::spawn(async move {
        while let Some(frame) = answered.recv().await {
            to_client.write_all(&frame).await.ok()?;
        }
        Some(())
    });

    loop {
        let frame = frame(&mut requests).await?;
        let number = [frame[2], frame[3]];

        let response = |kind, body: &[u8]| [&[0x84, 0][..], &number, &[kind], &with_length(body)].concat();

        match judge(&frame) {
            Fate::Pass => to_server.write_all(&frame).await.ok()?,
            Fate::Mute => {
                muted.lock().await.push(number);
                to_server.write_all(&frame).await.ok()?;
            }
            Fate::Lose => {}
            Fate::Refuse => answer.send(response(ERROR, UNAUTHORIZED)).await.ok()?,
            Fate::TimeOut => answer.send(response(ERROR, CAS_TIMEOUT)).await.ok()?,
            Fate::Reply(text) => {
                let rows = [ONE_TEXT, &with_length(text.as_bytes())].concat();
                answer.send(response(RESULT, &rows)).await.ok()?;
            }
        }
    }
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

/// Reads a frame of the protocol: the last four bytes of its header of nine are the length of the body.
async fn frame(from: &mut (impl AsyncRead + Unpin)) -> Option<Vec<u8>> {
    let mut frame = vec![0; 9];
    from.read_exact(&mut frame).await.ok()?;
    let length = u32::from_be_bytes(*frame.last_chunk()?);
    frame.resize(9 + length as usize, 0);
    from.read_exact(&mut frame[9..]).await.ok()?;
    Some(frame)
}
