//! A proxy that cuts off a client after some requests, refuses it the right to create tables, and has some
//! statements executed twice.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
};

use testkit::Failed;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::mpsc,
    task::JoinSet,
};

/// The opcodes of `EXECUTE` and `BATCH`.
const WORK: [u8; 2] = [0x0a, 0x0d];
/// The opcode of the request that opens a connection.
const STARTUP: u8 = 0x01;
/// The opcode of the response to a statement that has not failed.
const RESULT: u8 = 0x08;

/// A statement with this text in its values is executed twice. The client gets the second response.
pub(crate) const TWICE: &str = "executed-twice";

/// A proxy between clients and one node.
pub(crate) struct Proxy {
    addr: SocketAddr,
    left: Arc<AtomicI64>,
}

impl Proxy {
    /// Starts a proxy that cuts off its clients after `requests` statements, not counting prepare requests.
    pub(crate) async fn start(url: &str, requests: i64) -> Result<Self, Failed> {
        let server = url
            .trim_start_matches("scylla://")
            .split('/')
            .next()
            .unwrap_or_default()
            .to_owned();

        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let addr = listener.local_addr()?;
        let left = Arc::new(AtomicI64::new(requests));
        let counter = Arc::clone(&left);

        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                if counter.load(Ordering::SeqCst) >= 0 {
                    tokio::spawn(serve(client, server.clone(), Arc::clone(&counter)));
                }
            }
        });

        Ok(Self { addr, left })
    }

    pub(crate) fn is_over(&self) -> bool {
        self.left.load(Ordering::SeqCst) < 0
    }

    /// Returns the URL of the same keyspace through the proxy.
    pub(crate) fn url(&self, url: &str) -> String {
        let keyspace = url.rsplit('/').next().unwrap_or_default();
        format!("scylla://{}/{keyspace}", self.addr)
    }
}

/// Forwards in both directions until the client is cut off.
async fn serve(client: TcpStream, server: String, left: Arc<AtomicI64>) -> io::Result<()> {
    let (mut asks, mut hears) = client.into_split();
    let (mut answers, mut gets) = TcpStream::connect(&server).await?.into_split();
    let (says, mut said) = mpsc::channel::<Vec<u8>>(16);
    let node = says.clone();

    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        let mut part = vec![0; 1 << 16];
        while let Ok(length @ 1..) = answers.read(&mut part).await {
            let _ = node.send(part[..length].to_vec()).await;
        }
    });

    tasks.spawn(async move {
        while let Some(part) = said.recv().await {
            let _ = hears.write_all(&part).await;
        }
    });

    let mut startup = Vec::new();
    loop {
        let frame = read_frame(&mut asks).await?;
        if frame[4] == STARTUP {
            startup.clone_from(&frame);
        }

        if WORK.contains(&frame[4]) && left.fetch_sub(1, Ordering::SeqCst) <= 0 {
            return Ok(());
        }

        if frame.windows(TWICE.len()).any(|part| part == TWICE.as_bytes()) {
            execute_aside(&server, &startup, &frame).await?;
        }

        if frame.windows(12).any(|part| part == b"CREATE TABLE") {
            // The error for a missing right, as a response to this request.
            let refusal = [
                0x84, 0, frame[2], frame[3], 0, 0, 0, 0, 8, 0, 0, 0x21, 0, 0, 2, b'n', b'o',
            ];
            let _ = says.send(refusal.to_vec()).await;
        } else {
            gets.write_all(&frame).await?;
        }
    }
}

/// Executes a statement on a connection of its own, and discards the response.
async fn execute_aside(server: &str, startup: &[u8], statement: &[u8]) -> io::Result<()> {
    let mut node = TcpStream::connect(server).await?;
    node.write_all(startup).await?;
    read_frame(&mut node).await?;

    node.write_all(statement).await?;
    let response = read_frame(&mut node).await?;
    assert_eq!(response[4], RESULT, "the first execution failed");
    Ok(())
}

async fn read_frame(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    // The last four bytes of the header are the length of the frame.
    let mut frame = vec![0; 9];
    from.read_exact(&mut frame).await?;
    let length = frame[5..]
        .iter()
        .fold(0, |length, byte| length << 8 | usize::from(*byte));

    frame.resize(9 + length, 0);
    from.read_exact(&mut frame[9..]).await?;
    Ok(frame)
}
