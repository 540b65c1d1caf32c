//! The format of the records of a saga: a byte for the version, a byte for the kind, the time, and the fields
//! of that kind.
//!
//! A record is the stored form of an [`Event`]. `codec.rs` encodes its numbers and strings.
//!
//! ```text
//! Begun                             run, deadline (0 for none), plan, value
//! Done, Undone                      step, value (empty if unchanged)
//! Refused, Unknown, Stuck, Settled  step, reason
//! Halted                            step, reason
//! Turned                            1 if overdue or else 0, set of the called steps
//! Retried                           nothing
//! ```
//!
//! Times are microseconds since the Unix epoch. The *plan* is the names and the order of the steps, and the
//! *value* is the user's data that they work on.

use backends::__private::truncate;

use crate::{
    codec::{Reader, put_bytes, put_number},
    plan::Plan,
    rule::{Change, State},
    step_set::StepSet,
};

/// The version of the format. Version 1 is the same without `Halted`. A release that finds a later version leaves
/// the saga alone.
const VERSION: u8 = 2;

/// The byte that says what kind a record is. These values are stored, and must not change.
mod kind {
    pub(super) const BEGUN: u8 = 0;
    pub(super) const DONE: u8 = 1;
    pub(super) const REFUSED: u8 = 2;
    pub(super) const UNKNOWN: u8 = 3;
    pub(super) const UNDONE: u8 = 4;
    pub(super) const TURNED: u8 = 5;
    pub(super) const STUCK: u8 = 6;
    pub(super) const RETRIED: u8 = 7;
    pub(super) const SETTLED: u8 = 8;
    pub(super) const HALTED: u8 = 9;
}

/// The longest reason in bytes; the rest is cut off.
const MAX_REASON_LEN: usize = 1_000;

/// Something that happened to a saga. `step` is an index into its plan, and `value` is JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event<'a> {
    /// The first record. It also starts the first steps.
    Begun {
        /// Numbers the sagas of an engine, so that two calls with the same id have different first records.
        run: u64,
        deadline: Option<u64>,
        plan: &'a [u8],
        value: &'a [u8],
    },
    /// The step is done. It has the value if that has changed. The record also starts the steps that can
    /// begin now.
    Done { step: usize, value: Option<&'a [u8]> },
    /// The step had no effect, because it refused or its request was never sent.
    Refused { step: usize, why: &'a str },
    /// The step may or may not have had an effect.
    Unknown { step: usize, why: &'a str },
    /// The step was compensated.
    Undone { step: usize, value: Option<&'a [u8]> },
    /// The saga began to undo its steps because of a cancel, or because its deadline had passed. `called` is
    /// the steps that may have been called, one bit for each.
    Turned { is_overdue: bool, called: StepSet },
    /// The step or compensation failed for good, and waits for an operator.
    Stuck { step: usize, why: &'a str },
    /// A step before the pivot waits for an operator, and the saga has not turned back.
    Halted { step: usize, why: &'a str },
    /// An operator lets the stuck steps be called again.
    Retried,
    /// An operator completed a stuck step by hand.
    Settled { step: usize, why: &'a str },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unreadable {
    /// Written by a later release, in this version of the format.
    Newer(u8),
    Damaged,
}

impl<'a> Event<'a> {
    /// The event that parks a saga in `state` at `step`, or at its compensation.
    pub(crate) const fn parking(state: &State, plan: &Plan, step: usize, why: &'a str) -> Self {
        if state.is_undoing || plan.forward.contains(step) {
            Self::Stuck { step, why }
        } else {
            Self::Halted { step, why }
        }
    }

    /// Writes the record to `out`, and replaces its content.
    pub(crate) fn write(&self, at: u64, out: &mut Vec<u8>) {
        out.clear();
        out.push(VERSION);
        out.push(self.kind());
        put_number(out, at);

        match *self {
            Self::Begun {
                run,
                deadline,
                plan,
                value,
            } => {
                put_number(out, run);
                // Zero stands for no deadline.
                put_number(out, deadline.unwrap_or(0));
                put_bytes(out, plan);
                put_bytes(out, value);
            }
            Self::Done { step, value } | Self::Undone { step, value } => {
                put_number(out, step as u64);
                // An empty value stands for `None`: JSON has at least one byte.
                put_bytes(out, value.unwrap_or_default());
            }
            Self::Refused { step, why }
            | Self::Unknown { step, why }
            | Self::Stuck { step, why }
            | Self::Halted { step, why }
            | Self::Settled { step, why } => {
                put_number(out, step as u64);
                put_bytes(out, truncate(why, MAX_REASON_LEN).as_bytes());
            }
            Self::Turned { is_overdue, called } => {
                out.push(u8::from(is_overdue));
                put_number(out, called.bits());
            }
            Self::Retried => {}
        }
    }

    const fn kind(&self) -> u8 {
        match self {
            Self::Begun { .. } => kind::BEGUN,
            Self::Done { .. } => kind::DONE,
            Self::Refused { .. } => kind::REFUSED,
            Self::Unknown { .. } => kind::UNKNOWN,
            Self::Undone { .. } => kind::UNDONE,
            Self::Turned { .. } => kind::TURNED,
            Self::Stuck { .. } => kind::STUCK,
            Self::Halted { .. } => kind::HALTED,
            Self::Retried => kind::RETRIED,
            Self::Settled { .. } => kind::SETTLED,
        }
    }

    /// Returns the time and the event.
    pub(crate) fn read(record: &'a [u8]) -> Result<(u64, Self), Unreadable> {
        match record.first() {
            Some(1..=VERSION) => Self::parse(Reader::new(&record[1..])).ok_or(Unreadable::Damaged),
            Some(&version) if version > VERSION => Err(Unreadable::Newer(version)),
            _ => Err(Unreadable::Damaged),
        }
    }

    fn parse(mut reader: Reader<'a>) -> Option<(u64, Self)> {
        let kind = reader.byte()?;
        let at = reader.number()?;
        let non_empty = |value: &'a [u8]| (!value.is_empty()).then_some(value);

        let event = match kind {
            kind::BEGUN => Self::Begun {
                run: reader.number()?,
                deadline: Some(reader.number()?).filter(|deadline| *deadline > 0),
                plan: reader.bytes()?,
                value: reader.bytes()?,
            },
            kind::DONE => Self::Done {
                step: reader.index()?,
                value: non_empty(reader.bytes()?),
            },
            kind::REFUSED => Self::Refused {
                step: reader.index()?,
                why: reader.text()?,
            },
            kind::UNKNOWN => Self::Unknown {
                step: reader.index()?,
                why: reader.text()?,
            },
            kind::UNDONE => Self::Undone {
                step: reader.index()?,
                value: non_empty(reader.bytes()?),
            },
            kind::TURNED => Self::Turned {
                is_overdue: reader.byte()? != 0,
                called: StepSet::from_bits(reader.number()?),
            },
            kind::STUCK => Self::Stuck {
                step: reader.index()?,
                why: reader.text()?,
            },
            kind::HALTED => Self::Halted {
                step: reader.index()?,
                why: reader.text()?,
            },
            kind::RETRIED => Self::Retried,
            kind::SETTLED => Self::Settled {
                step: reader.index()?,
                why: reader.text()?,
            },
            _ => return None,
        };

        // Bytes that are left over mean that the record is damaged.
        reader.is_empty().then_some((at, event))
    }

    /// How the event changes the progress of the saga, without its reason and value; `None` for the first
    /// record.
    pub(crate) const fn change(&self) -> Option<Change> {
        Some(match *self {
            Self::Begun { .. } => return None,
            Self::Done { step, .. } => Change::Done(step),
            Self::Refused { step, .. } => Change::Refused(step),
            Self::Unknown { step, .. } => Change::Unknown(step),
            Self::Undone { step, .. } => Change::Undone(step),
            Self::Turned { called, .. } => Change::Turned(called),
            Self::Stuck { step, .. } => Change::Stuck(step),
            Self::Halted { step, .. } => Change::Halted(step),
            Self::Retried => Change::Retried,
            Self::Settled { step, .. } => Change::Settled(step),
        })
    }

    /// The new value, if the event changes it.
    pub(crate) const fn value(&self) -> Option<&'a [u8]> {
        match *self {
            Self::Begun { value, .. } => Some(value),
            Self::Done { value, .. } | Self::Undone { value, .. } => value,
            _ => None,
        }
    }
}

#[test]
fn records_round_trip_and_truncated_ones_are_damaged() {
    let long = "ü".repeat(900);
    let events = [
        Event::Begun {
            run: 7,
            deadline: None,
            plan: b"plan",
            value: b"{}",
        },
        Event::Begun {
            run: u64::MAX,
            deadline: Some(5),
            plan: b"",
            value: b"1",
        },
        Event::Done {
            step: 63,
            value: None,
        },
        Event::Undone {
            step: 0,
            value: Some(b"[1]"),
        },
        Event::Refused {
            step: 1,
            why: "sold out",
        },
        Event::Unknown { step: 2, why: "" },
        Event::Turned {
            is_overdue: true,
            called: StepSet::from_bits(u64::MAX),
        },
        Event::Stuck {
            step: 3,
            why: "no answer",
        },
        Event::Settled {
            step: 3,
            why: "paid by hand",
        },
        Event::Halted { step: 0, why: "gone" },
        Event::Retried,
    ];

    let mut record = Vec::new();
    for event in events {
        event.write(1_700_000_000_000_000, &mut record);
        assert_eq!(Event::read(&record), Ok((1_700_000_000_000_000, event)));

        for end in 0..record.len() {
            assert_eq!(
                Event::read(&record[..end]),
                Err(Unreadable::Damaged),
                "{event:?} cut at {end}"
            );
        }

        // The first byte is the version. Release 0.2.0 reads none above 2, and wrote 1 for most kinds.
        assert_eq!(record[0], 2);
        record[0] = 1;
        assert_eq!(Event::read(&record), Ok((1_700_000_000_000_000, event)));
        record[0] = 9;
        assert_eq!(Event::read(&record), Err(Unreadable::Newer(9)));
    }

    // A reason that is too long is cut.
    Event::Refused { step: 0, why: &long }.write(1, &mut record);
    let (_, event) = Event::read(&record).unwrap();

    assert_eq!(
        event,
        Event::Refused {
            step: 0,
            why: &long[..MAX_REASON_LEN]
        }
    );
}
