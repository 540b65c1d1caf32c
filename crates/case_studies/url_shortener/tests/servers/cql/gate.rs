//! A proxy in front of a CQL server that can cut a process off between two statements.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::Notify,
};

/// Forwards the traffic of clients and servers until it is told to stop.
pub(crate) struct Gate {
    url: String,
    way: Arc<Way>,
}

#[derive(Default)]
struct Way {
    /// The number of statements received.
    count: AtomicU64,
    /// This statement and later ones do not reach the server; 0 for no limit.
    last: AtomicU64,
    stopped: Notify,
    /// The server receives this statement, and its connection breaks before the response.
    lost: AtomicU64,
    has_created: AtomicBool,
}

impl Gate {
    /// Creates a proxy for every node of a URL with a keyspace.
    pub(crate) async fn new(url: &str) -> Self {
        let (nodes, keyspace) = url
            .strip_prefix("scylla://")
            .and_then(|url| url.split_once('/'))
            .unwrap();
        let way = Arc::new(Way::default());
        let mut own: Vec<String> = Vec::new();

        let mut port = 0;
        for node in nodes.split(',') {
            // The driver expects all nodes at the same port.
            let host = node.split(':').next().unwrap();
            let listener = TcpListener::bind((host, port)).await.unwrap();
            port = listener.local_addr().unwrap().port();
            own.push(format!("{host}:{port}"));

            let way = Arc::clone(&way);
            let node = node.to_owned();

            tokio::spawn(async move {
                while let Ok((client, _)) = listener.accept().await {
                    tokio::spawn(pass_on(client, node.clone(), Arc::clone(&way)));
                }
            });
        }

        Self {
            url: format!("scylla://{}/{keyspace}", own.join(",")),
            way,
        }
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// The output of `deed`, or `None` if it sends more than this many statements: it is then dropped before
    /// the next one.
    pub(crate) async fn die_after<T>(&self, statements: u64, deed: impl Future<Output = T>) -> Option<T> {
        self.way
            .last
            .store(self.way.count.load(SeqCst) + statements + 1, SeqCst);

        tokio::select! {
            done = deed => {
                self.way.last.store(0, SeqCst);
                Some(done)
            }
            // Statements from before the drop may still be in flight, so the gate stays closed.
            () = self.way.stopped.notified() => None,
        }
    }

    /// Breaks the connection that the response to the statement after this many would use.
    pub(crate) fn lose_answer_after(&self, statements: u64) {
        self.way
            .lost
            .store(self.way.count.load(SeqCst) + statements + 1, SeqCst);
    }

    /// Whether a client has sent a statement that creates a table.
    pub(crate) fn has_created(&self) -> bool {
        self.way.has_created.load(SeqCst)
    }
}

async fn pass_on(client: TcpStream, server: String, way: Arc<Way>) -> io::Result<()> {
    let (mut questions, mut to_client) = client.into_split();
    let (mut answers, mut to_server) = TcpStream::connect(server).await?.into_split();
    let is_lost = Arc::new(AtomicBool::new(false));
    let is_broken = Arc::clone(&is_lost);

    let back = async move {
        let mut bytes = vec![0; 1 << 16];
        loop {
            let count = answers.read(&mut bytes).await?;
            if count == 0 || is_broken.load(SeqCst) {
                return io::Result::Ok(());
            }
            to_client.write_all(&bytes[..count]).await?;
        }
    };

    let forth = async move {
        loop {
            // The header has nine bytes: the fifth is the opcode, and the last four are the length of the
            // body.
            let mut frame = vec![0; 9];
            questions.read_exact(&mut frame).await?;
            let length = u32::from_be_bytes([frame[5], frame[6], frame[7], frame[8]]);
            frame.resize(9 + length as usize, 0);
            questions.read_exact(&mut frame[9..]).await?;

            if frame.windows(12).any(|part| part == b"CREATE TABLE") {
                way.has_created.store(true, SeqCst);
            }

            const EXECUTE: u8 = 0x0a;
            const BATCH: u8 = 0x0d;

            if matches!(frame[4], EXECUTE | BATCH) {
                let number = way.count.fetch_add(1, SeqCst) + 1;
                let last = way.last.load(SeqCst);
                if last != 0 && number >= last {
                    if number == last {
                        way.stopped.notify_one();
                    }
                    continue;
                }

                if number == way.lost.load(SeqCst) {
                    is_lost.store(true, SeqCst);
                }
            }

            to_server.write_all(&frame).await?;
        }
    };

    tokio::select! {
        ended = back => ended,
        ended = forth => ended,
    }
}
