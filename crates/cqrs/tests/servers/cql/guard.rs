//! A proxy between a process and its nodes that decides on each request.

use std::sync::Arc;

use parking_lot::Mutex;
use testkit::Failed;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::mpsc,
};

/// What the proxy does with a request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fate {
    Pass,
    /// Executes the request, and drops its response.
    Mute,
    /// Drops the request.
    Lose,
    /// Returns the error for a missing right.
    Refuse,
}

/// Decides by the bytes of a request. Requests that execute a prepared statement have a 10 at [`KIND`].
pub(crate) type Judge = dyn Fn(&[u8]) -> Fate + Send + Sync;

pub(crate) const KIND: usize = 4;

/// Returns a URL that leads to the same servers through the proxy while the runtime exists.
pub(crate) async fn before(url: &str, judge: Arc<Judge>) -> Result<String, Failed> {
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
            if !is_muted.lock().iter().any(is_for) {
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

        match judge(&frame) {
            Fate::Lose => continue,
            Fate::Refuse => {
                let text = b"no CREATE permission";
                // An error with the code for a missing right.
                let body = [&[0, 0, 0x21, 0, 0, text.len() as u8][..], text].concat();
                let head = [0x84, 0, number[0], number[1], 0, 0, 0, 0, body.len() as u8];
                answer.send([&head[..], &body].concat()).await.ok()?;
                continue;
            }
            Fate::Mute => muted.lock().push(number),
            Fate::Pass => {}
        }

        to_server.write_all(&frame).await.ok()?;
    }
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
