//! Opens the streams that store *hints*, the requests for a target that is down, on the chosen backend.

use std::sync::Arc;

use backends::{Disk, Redis};
use binkit::{Backend, servers};
use streams::{DiskStream, DynStream, RedisStream};

use crate::Args;

/// The hints of a target are replayed by one consumer, in one order.
const PARTITIONS: u16 = 1;

/// The streams of the hints, one for each target.
#[derive(Default)]
pub(crate) struct HintStreams {
    pub(crate) streams: Vec<Arc<dyn DynStream>>,
    /// Those among them that are on a server, and are removed from it after the run.
    remote: Vec<RemoteStream>,
}

enum RemoteStream {
    Redis(RedisStream),
    #[cfg(feature = "kafka")]
    Kafka(streams::KafkaStream),
    #[cfg(feature = "postgres")]
    Postgres(streams::PostgresStream),
}

impl HintStreams {
    /// Opens a stream for each of `targets` in a directory.
    pub(crate) async fn on_disk(disk: &Disk, targets: usize) -> anyhow::Result<Self> {
        let mut hints = Self::default();
        for target in 0..targets {
            let stream = DiskStream::open(disk.clone(), &format!("target-{target}")).await?;
            hints.streams.push(Arc::new(stream));
        }
        Ok(hints)
    }

    /// Opens a stream for each of `targets` on the server of `args`. Their names start with `prefix`.
    pub(crate) async fn on_server(args: &Args, prefix: &str, targets: usize) -> anyhow::Result<Self> {
        let url = args.url.as_deref().unwrap_or_else(|| args.backend.url());
        let config = servers::config("--url", url)?;
        let names: Vec<String> = (0..targets).map(|target| format!("{prefix}:{target}")).collect();

        let mut hints = Self::default();
        match args.backend {
            Backend::Redis | Backend::RedisCluster => {
                let redis = Arc::new(Redis::connect(&config).await?);
                for name in &names {
                    let stream =
                        RedisStream::open_with_partitions(Arc::clone(&redis), name, PARTITIONS.into())
                            .await?;
                    hints.remote.push(RemoteStream::Redis(stream.clone()));
                    hints.streams.push(Arc::new(stream));
                }
            }
            #[cfg(feature = "kafka")]
            Backend::Kafka | Backend::KafkaCluster => {
                for stream in crate::kafka::open(config, &names, PARTITIONS).await? {
                    hints.remote.push(RemoteStream::Kafka(stream.clone()));
                    hints.streams.push(Arc::new(stream));
                }
            }
            #[cfg(feature = "postgres")]
            Backend::Postgres => {
                let postgres = backends::Postgres::connect(&config).await?;
                for name in &names {
                    let stream = streams::PostgresStream::open_with_partitions(
                        postgres.clone(),
                        name,
                        PARTITIONS.into(),
                    )
                    .await?;
                    hints.remote.push(RemoteStream::Postgres(stream.clone()));
                    hints.streams.push(Arc::new(stream));
                }
            }
            _ => unreachable!("`Args::check` refuses a server that is not built in"),
        }

        Ok(hints)
    }

    /// Removes the streams from their server. Those in a directory stay.
    pub(crate) async fn remove_from_server(&self) -> anyhow::Result<()> {
        for stream in &self.remote {
            match stream {
                RemoteStream::Redis(stream) => stream.remove().await?,
                #[cfg(feature = "kafka")]
                RemoteStream::Kafka(stream) => stream.remove().await?,
                #[cfg(feature = "postgres")]
                RemoteStream::Postgres(stream) => stream.remove().await?,
            }
        }
        Ok(())
    }
}
