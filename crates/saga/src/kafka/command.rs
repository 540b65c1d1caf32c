//! Encodes and decodes the records of the topic. Each is a [`Command`] that all processes apply in order.
//!
//! A record of the topic has the version of the format, the [`Ticket`] of its writer, a byte for the kind,
//! and the fields of that kind; `kafka.rs` has the table. A field named `record` is something else: the
//! opaque bytes that are added to the log of one saga.
//!
//! `Mark`, `Part` and `Complete` are for compaction: they are the start, the pieces and the end of a snapshot
//! of all sagas. The field `mark` is the offset of the `Mark`.

use crate::{
    Phase, SagaId,
    backend::{Append, Lease},
    codec::{Reader, put_bytes, put_number},
    record::Unreadable,
};

/// The version of the format.
const VERSION: u8 = 1;

/// The byte that says what kind a record is. These values are stored, and must not change.
mod kind {
    pub(super) const BEGIN: u8 = 0;
    pub(super) const APPEND: u8 = 1;
    pub(super) const APPEND_WITHOUT_RECORD: u8 = 2;
    pub(super) const CLAIM: u8 = 3;
    pub(super) const CANCEL: u8 = 4;
    pub(super) const FORGET: u8 = 5;
    pub(super) const MARK: u8 = 6;
    pub(super) const PART: u8 = 7;
    pub(super) const COMPLETE: u8 = 8;
}

// The byte of an append that says whether it changes the lease.
const LEASE_UNCHANGED: u8 = 0;
const LEASE_END_FOLLOWS: u8 = 1;

/// A command about sagas, or a part of a snapshot for readers that start there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Command<'a> {
    Begin {
        saga: SagaId,
        lease: Lease,
        at: u64,
        record: &'a [u8],
    },
    Append {
        saga: SagaId,
        append: Append<'a>,
    },
    Claim {
        saga: SagaId,
        epoch: u64,
        /// The end of the old lease. The claim succeeds only if the saga still has this and `epoch`.
        until: u64,
        lease: Lease,
    },
    Cancel {
        saga: SagaId,
    },
    /// Forgets the sagas in the list that ended before this time.
    Forget {
        before: u64,
        sagas: Vec<SagaId>,
    },
    /// A snapshot of all sagas at this offset follows.
    Mark,
    /// Sagas in their state at the mark: see [`snapshot`](super::snapshot).
    Part {
        mark: u64,
        sagas: &'a [u8],
    },
    /// The snapshot for this mark is complete, and contains this number of sagas.
    Complete {
        mark: u64,
        saga_count: u64,
    },
}

/// Identifies a command by its writer, which waits for the response, and by its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ticket {
    pub(super) writer: u64,
    pub(super) number: u64,
}

impl<'a> Command<'a> {
    pub(super) fn write(&self, ticket: Ticket) -> Vec<u8> {
        let mut encoded = vec![VERSION];
        let out = &mut encoded;
        out.extend_from_slice(&ticket.writer.to_le_bytes());
        put_number(out, ticket.number);

        match self {
            Self::Begin {
                saga,
                lease,
                at,
                record,
            } => {
                out.push(kind::BEGIN);
                put_id(out, saga);
                put_lease(out, lease);
                put_number(out, *at);
                out.extend_from_slice(record);
            }
            Self::Append { saga, append } => {
                out.push(if append.record.is_some() {
                    kind::APPEND
                } else {
                    kind::APPEND_WITHOUT_RECORD
                });
                put_id(out, saga);
                put_append(out, append);
            }
            Self::Claim {
                saga,
                epoch,
                until,
                lease,
            } => {
                out.push(kind::CLAIM);
                put_id(out, saga);
                put_number(out, *epoch);
                put_number(out, *until);
                put_lease(out, lease);
            }
            Self::Cancel { saga } => {
                out.push(kind::CANCEL);
                put_id(out, saga);
            }
            Self::Forget { before, sagas } => {
                out.push(kind::FORGET);
                put_number(out, *before);
                for saga in sagas {
                    put_id(out, saga);
                }
            }
            Self::Mark => out.push(kind::MARK),
            Self::Part { mark, sagas } => {
                out.push(kind::PART);
                put_number(out, *mark);
                out.extend_from_slice(sagas);
            }
            Self::Complete { mark, saga_count } => {
                out.push(kind::COMPLETE);
                put_number(out, *mark);
                put_number(out, *saga_count);
            }
        }

        encoded
    }

    pub(super) fn read(record: &'a [u8]) -> Result<(Ticket, Self), Unreadable> {
        match record.split_first() {
            Some((&VERSION, body)) => Self::parse(body).ok_or(Unreadable::Damaged),
            // A higher version comes from a later release. A printable first character is no version, but
            // text that another program has written.
            Some((&version, _)) if version > VERSION && version < b' ' => Err(Unreadable::Newer(version)),
            _ => Err(Unreadable::Damaged),
        }
    }

    fn parse(record: &'a [u8]) -> Option<(Ticket, Self)> {
        let (writer, fields) = record.split_first_chunk()?;
        let mut reader = Reader::new(fields);
        let ticket = Ticket {
            writer: u64::from_le_bytes(*writer),
            number: reader.number()?,
        };

        let kind = reader.byte()?;
        let command = match kind {
            kind::BEGIN => {
                let saga = read_id(&mut reader)?;
                let lease = read_lease(&mut reader)?;
                let at = reader.number()?;

                Self::Begin {
                    saga,
                    lease,
                    at,
                    record: reader.take_remaining(),
                }
            }
            kind::APPEND | kind::APPEND_WITHOUT_RECORD => Self::Append {
                saga: read_id(&mut reader)?,
                append: read_append(&mut reader, kind)?,
            },
            kind::CLAIM => {
                let saga = read_id(&mut reader)?;
                let epoch = reader.number()?;
                let until = reader.number()?;

                Self::Claim {
                    saga,
                    epoch,
                    until,
                    lease: read_lease(&mut reader)?,
                }
            }
            kind::CANCEL => Self::Cancel {
                saga: read_id(&mut reader)?,
            },
            kind::FORGET => {
                let before = reader.number()?;
                let mut sagas = Vec::new();
                while !reader.is_empty() {
                    sagas.push(read_id(&mut reader)?);
                }
                Self::Forget { before, sagas }
            }
            kind::MARK => Self::Mark,
            kind::PART => Self::Part {
                mark: reader.number()?,
                sagas: reader.take_remaining(),
            },
            kind::COMPLETE => Self::Complete {
                mark: reader.number()?,
                saga_count: reader.number()?,
            },
            _ => return None,
        };

        // Bytes that are left over mean that the record is damaged.
        reader.is_empty().then_some((ticket, command))
    }
}

fn put_append(out: &mut Vec<u8>, append: &Append<'_>) {
    put_number(out, append.epoch);
    put_number(out, append.index);
    out.push(append.phase.number());
    put_number(out, append.at);

    match append.until {
        None => out.push(LEASE_UNCHANGED),
        Some(until) => {
            out.push(LEASE_END_FOLLOWS);
            put_number(out, until);
        }
    }

    out.extend_from_slice(append.record.unwrap_or_default());
}

fn read_append<'a>(reader: &mut Reader<'a>, kind: u8) -> Option<Append<'a>> {
    let epoch = reader.number()?;
    let index = reader.number()?;
    let phase = read_phase(reader)?;
    let at = reader.number()?;

    let until = match reader.byte()? {
        LEASE_UNCHANGED => None,
        LEASE_END_FOLLOWS => Some(reader.number()?),
        _ => return None,
    };
    let record = if kind == kind::APPEND {
        Some(reader.take_remaining())
    } else {
        None
    };

    Some(Append {
        epoch,
        index,
        record,
        phase,
        until,
        at,
    })
}

fn put_id(out: &mut Vec<u8>, saga: &SagaId) {
    put_bytes(out, saga.as_str().as_bytes());
}

pub(super) fn put_lease(out: &mut Vec<u8>, lease: &Lease) {
    put_bytes(out, lease.owner.as_bytes());
    put_number(out, lease.until);
}

pub(super) fn read_lease(reader: &mut Reader<'_>) -> Option<Lease> {
    Some(Lease {
        owner: reader.text()?.into(),
        until: reader.number()?,
    })
}

pub(super) fn read_id(reader: &mut Reader<'_>) -> Option<SagaId> {
    reader.text().map(SagaId::from)
}

pub(super) fn read_phase(reader: &mut Reader<'_>) -> Option<Phase> {
    Phase::from_number(reader.byte()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICKET: Ticket = Ticket {
        writer: u64::MAX - 1,
        number: 300,
    };

    /// Every kind of command. The appends have a record, an empty record, and none.
    fn commands() -> Vec<Command<'static>> {
        let saga = SagaId::from("order 7");
        let lease = Lease {
            owner: "me".into(),
            until: 1 << 53,
        };

        let append = Append {
            epoch: 2,
            index: 200,
            record: Some(b"r"),
            phase: Phase::Ended,
            until: Some(0),
            at: 5,
        };

        let renewal = Append {
            record: None,
            phase: Phase::Parked,
            until: None,
            ..append
        };

        vec![
            Command::Begin {
                saga: saga.clone(),
                lease: lease.clone(),
                at: 1,
                record: b"",
            },
            Command::Append {
                saga: saga.clone(),
                append,
            },
            Command::Append {
                saga: saga.clone(),
                append: Append {
                    record: Some(b""),
                    ..renewal
                },
            },
            Command::Append {
                saga: saga.clone(),
                append: renewal,
            },
            Command::Claim {
                saga: saga.clone(),
                epoch: 3,
                until: 4,
                lease,
            },
            Command::Cancel { saga: saga.clone() },
            Command::Forget {
                before: 9,
                sagas: vec![saga, "b".into()],
            },
            Command::Mark,
            Command::Part {
                mark: 9,
                sagas: b"all",
            },
            Command::Complete {
                mark: 9,
                saga_count: 2,
            },
        ]
    }

    #[test]
    fn commands_round_trip_and_unknown_versions_are_refused() {
        for command in commands() {
            let mut record = command.write(TICKET);
            assert_eq!(Command::read(&record), Ok((TICKET, command.clone())));

            // A truncated record is damaged, or happens to be another valid one. So this only checks that
            // reading it does not panic.
            for end in 0..record.len() {
                drop(Command::read(&record[..end]));
            }
            // The first byte is the version.
            record[0] = 2;
            assert_eq!(Command::read(&record), Err(Unreadable::Newer(2)));
            record[0] = 0;
            assert_eq!(Command::read(&record), Err(Unreadable::Damaged));
        }

        assert_eq!(Command::read(b""), Err(Unreadable::Damaged));
    }

    #[test]
    fn any_record_is_refused_or_written_again_without_a_change() {
        let samples: Vec<_> = commands().iter().map(|command| command.write(TICKET)).collect();
        testkit::check_mutations(&samples, crate::fuzz::command);
    }

    /// Existing logs must open in every later release.
    #[test]
    fn the_format_is_the_one_of_the_first_release() {
        let records: Vec<_> = commands()
            .iter()
            // The first 11 bytes are the version and the ticket, which are checked below.
            .map(|command| command.write(TICKET)[11..].to_vec())
            .collect();

        let expected: [&[u8]; 10] = [
            b"\x00\x07order 7\x02me\x80\x80\x80\x80\x80\x80\x80\x10\x01",
            b"\x01\x07order 7\x02\xc8\x01\x02\x05\x01\x00r",
            b"\x01\x07order 7\x02\xc8\x01\x01\x05\x00",
            b"\x02\x07order 7\x02\xc8\x01\x01\x05\x00",
            b"\x03\x07order 7\x03\x04\x02me\x80\x80\x80\x80\x80\x80\x80\x10",
            b"\x04\x07order 7",
            b"\x05\x09\x07order 7\x01b",
            b"\x06",
            b"\x07\x09all",
            b"\x08\x09\x02",
        ];

        assert_eq!(records, expected);
        assert_eq!(
            Command::Mark.write(TICKET)[..11],
            *b"\x01\xfe\xff\xff\xff\xff\xff\xff\xff\xac\x02"
        );
    }
}
