//! Measures the *ceiling* of a saga log, a throughput that sagas cannot exceed: the four writes of a saga
//! with three steps, without an engine or steps.

use bench::Rng;
use binkit::Part;
use saga::{
    Phase, SagaId, SagaLog,
    backend::{Append, Lease},
};

pub(crate) struct Writes<L> {
    pub(crate) log: L,
}

const STEPS: u64 = 3;
/// About as long as the record of an order.
const RECORD: [u8; 100] = [b'x'; 100];

impl<L: SagaLog> Part for Writes<L> {
    type Input = u64;

    fn input(&self, rng: &mut Rng) -> u64 {
        rng.next_u64()
    }

    async fn op(&self, id: &u64) -> bool {
        let id = SagaId::from(*id);
        // The lease and the times are placeholders, since nothing recovers these sagas.
        let lease = Lease {
            owner: "floor".into(),
            until: 1,
        };

        let mut succeeded = self.log.begin(&id, &lease, &RECORD, 1).await.unwrap_or_default();
        // The first record has index 0, and each step appends one.
        for index in 1..=STEPS {
            let phase = if index == STEPS {
                Phase::Ended
            } else {
                Phase::Running
            };
            let append = Append {
                epoch: 1,
                place: index,
                record: Some(&RECORD),
                phase,
                until: None,
                at: 1,
            };

            succeeded &= self.log.append(&id, append).await.is_ok();
        }

        succeeded
    }
}
