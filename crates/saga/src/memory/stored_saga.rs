//! A saga in memory, and the rule that changes it. All processes that share a log on Kafka apply this rule,
//! and must get the same result in every release. So a change of the rule needs a new version of that format.
//!
//! A saga is a *head* and a list of opaque *records*. The *epoch* in the head grows with each new owner, and
//! only appends of the current epoch are accepted. An append names its `index`, the number of records before
//! it.

use crate::{
    Head, Phase, SagaId,
    backend::{Append, Lease, Stored},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredSaga {
    head: Head,
    /// All records, each preceded by its length in four bytes.
    records: Vec<u8>,
}

impl StoredSaga {
    /// Begins a saga in epoch 1 with its first record.
    pub(crate) fn begin(saga: &SagaId, lease: &Lease, record: &[u8], at: u64) -> Self {
        let head = Head {
            saga: saga.clone(),
            phase: Phase::Running,
            epoch: 1,
            length: 0,
            lease: lease.clone(),
            is_cancelled: false,
            changed: at,
        };

        // Reserves space for further records.
        let mut stored = Self {
            head,
            records: Vec::with_capacity(2 * record.len() + 64),
        };
        stored.push_record(record);
        stored
    }

    /// Returns whether this is the first record of the saga.
    pub(crate) fn began_with(&self, record: &[u8]) -> bool {
        self.records().next() == Some(record)
    }

    /// Applies an append, and returns whether a cancel was requested. Returns `None` and changes nothing if
    /// the append is rejected: it has another epoch or the wrong place, or the saga has ended.
    pub(crate) fn append(&mut self, append: Append<'_>) -> Option<bool> {
        let Append {
            epoch,
            index,
            record,
            until,
            at,
            ..
        } = append;

        if self.head.epoch != epoch {
            return None;
        }

        let last_index = self.head.length.checked_sub(1);
        if record.is_some() && last_index == Some(index) {
            // A repeated append, whose response was lost.
            return Some(self.head.is_cancelled);
        }

        if self.head.length != index || self.head.phase == Phase::Ended {
            return None;
        }

        if let Some(record) = record {
            self.push_record(record);
        }

        // The phase that the append names, except that a record cannot end a cancelled saga: its owner may
        // still have to undo it.
        self.head.phase = append.resulting_phase(self.head.is_cancelled);
        self.head.changed = at;

        if let Some(until) = until {
            self.head.lease.until = until;
        }
        Some(self.head.is_cancelled)
    }

    /// Changes the owner if the epoch and the end of the lease are the given ones. Returns whether it did.
    pub(crate) fn claim(&mut self, epoch: u64, until: u64, lease: &Lease) -> bool {
        let head = &mut self.head;
        if head.epoch != epoch || head.lease.until != until || head.phase == Phase::Ended {
            return false;
        }

        head.epoch += 1;
        head.lease = lease.clone();
        true
    }

    /// Requests a cancel if the saga is running. Returns whether it is.
    pub(crate) fn cancel(&mut self) -> bool {
        let is_running = self.head.phase == Phase::Running;
        self.head.is_cancelled |= is_running;
        is_running
    }

    pub(crate) fn head(&self) -> &Head {
        &self.head
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = &[u8]> {
        let mut unread = self.records.as_slice();
        std::iter::from_fn(move || {
            let (length, after_length) = unread.split_first_chunk()?;
            let length = u32::from_le_bytes(*length) as usize;
            let (record, after_record) = after_length.split_at_checked(length)?;
            unread = after_record;
            Some(record)
        })
    }

    pub(crate) fn to_stored(&self) -> Stored {
        Stored {
            head: self.head.clone(),
            records: self.records().map(<[u8]>::to_vec).collect(),
        }
    }

    fn push_record(&mut self, record: &[u8]) {
        // The length fits: records are far smaller than 4 GiB.
        self.records
            .extend_from_slice(&(record.len() as u32).to_le_bytes());
        self.records.extend_from_slice(record);
        self.head.length += 1;
    }
}

/// For logs that also write the sagas to storage.
#[cfg(feature = "kafka")]
impl StoredSaga {
    /// A saga without records, for [`restore`](Self::restore).
    pub(crate) fn without_records(head: Head) -> Self {
        Self {
            head: Head { length: 0, ..head },
            records: Vec::new(),
        }
    }

    /// Adds the next record, and changes nothing else.
    pub(crate) fn restore(&mut self, record: &[u8]) {
        self.push_record(record);
    }

    /// The size of the records in bytes.
    pub(crate) fn size_in_bytes(&self) -> u64 {
        self.records.len() as u64
    }
}
