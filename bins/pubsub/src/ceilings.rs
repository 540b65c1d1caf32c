//! The *ceiling* for the bus in memory, a throughput to compare it with: that of a broadcast channel of
//! tokio, which sends everything to all receivers, without topics.

use bench::{Amount, BoxError, Class, ClassKind, Config, Label, Outcome, Rng, Workload};
use binkit::{CEILING_TIME, Ceiling};
use bytes::Bytes;
use tokio::sync::broadcast::{self, error::RecvError};

struct Broadcast {
    sender: broadcast::Sender<Bytes>,
    receivers: usize,
    payload: usize,
}

/// Measures single messages for [`CEILING_TIME`], for a run whose operations are `batch` messages each.
pub(crate) fn measure(
    config: &Config,
    receivers: usize,
    capacity: usize,
    payload: usize,
    batch: usize,
) -> Result<Ceiling, BoxError> {
    let config = config.alone(Amount::Duration(CEILING_TIME));
    let broadcast = Broadcast {
        sender: broadcast::Sender::new(capacity),
        receivers,
        payload,
    };

    let run = bench::run(broadcast, &config)?;
    let label = Label::new("broadcast", "tokio::sync::broadcast to *, which may lose any");
    Ok(Ceiling::new(label, run.ops_per_s() / batch as f64).filled_with(receivers))
}

/// Receives and discards messages until the channel closes. Messages that are lost by lagging are ignored.
async fn receive(mut receiver: broadcast::Receiver<Bytes>) {
    while !matches!(receiver.recv().await, Err(RecvError::Closed)) {}
}

impl Workload for Broadcast {
    type Worker = ();
    type Input = ();
    type Output = ();

    fn classes(&self) -> &'static [Class] {
        &[Class {
            name: "sent",
            kind: ClassKind::Success,
        }]
    }

    async fn worker(&self, id: usize) -> Result<(), BoxError> {
        // The first worker starts the receivers for all.
        if id == 0 {
            for _ in 0..self.receivers {
                binkit::spawn(receive(self.sender.subscribe()));
            }
        }
        Ok(())
    }

    fn input(&self, _index: u64, _rng: &mut Rng) {}

    async fn op(&self, (): &mut (), (): &()) {
        // Sending fails if there are no receivers.
        let _ = self.sender.send(vec![0; self.payload].into());
    }

    fn settle(&self, (): &mut (), (): (), (): ()) -> Outcome {
        Outcome::Class(0)
    }
}
