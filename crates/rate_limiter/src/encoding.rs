//! The byte encoding of a key's state, for stores that do not interpret it.
//!
//! The first byte is the version. Each state is then a letter and big-endian numbers. A limit of several
//! *parts* (quotas) has a list of states. A named limit has a list of *slots*: states with the id of their
//! part, so that releases with different parts can share the key.
//!
//! | letter | state | numbers, 8 bytes each |
//! |---|---|---|
//! | `-` | none | |
//! | `b` | bucket | `whole_at`, `spare` |
//! | `f` | fixed window | `end`, `taken` |
//! | `c` | sliding window counter | `end`; `before` and `taken` in one; `period_log2` |
//! | `l` | sliding window log | its expiry, the number of entries; then each entry: its time, and 4 bytes of cost |
//! | `a` | several parts | their number; then their states |
//! | `p` | slots | their number; then for each its period, its variant and its state |

use crate::{
    BucketState, LimitState, State as _,
    fixed_window::WindowState,
    limit::{AnyState, PartId, Slot},
    sliding_window_counter::CounterState,
    sliding_window_log::LogState,
};

const VERSION: u8 = 1;

pub(crate) fn encode(state: &LimitState) -> Vec<u8> {
    let mut out = vec![VERSION];
    write_state(&mut out, state.inner());
    out
}

/// Decodes the bytes of [`encode`]; `None` for any others.
pub(crate) fn decode(bytes: &[u8]) -> Option<LimitState> {
    let [VERSION, rest @ ..] = bytes else { return None };
    let mut rest = rest;
    // A list may be at the top, but not inside another list.
    let state = read_state(&mut rest, 1)?;
    rest.is_empty().then(|| LimitState::from_inner(state))
}

fn write_state(out: &mut Vec<u8>, state: &AnyState) {
    match state {
        AnyState::Fresh => write_fields(out, b'-', &[]),
        AnyState::Bucket(BucketState { whole_at, spare }) => write_fields(out, b'b', &[*whole_at, *spare]),
        AnyState::Window(WindowState { end, taken }) => write_fields(out, b'f', &[*end, *taken]),
        AnyState::Counter(CounterState {
            end,
            before,
            taken,
            period_log2,
        }) => {
            let counts = u64::from(*before) << 32 | u64::from(*taken);
            write_fields(out, b'c', &[*end, counts, u64::from(*period_log2)]);
        }
        AnyState::Log(log) => {
            write_fields(out, b'l', &[log.expires_at(), log.entries().count() as u64]);
            for (at, cost) in log.entries() {
                out.extend(at.to_be_bytes());
                out.extend(cost.to_be_bytes());
            }
        }
        AnyState::All(states) => {
            write_fields(out, b'a', &[states.len() as u64]);
            for state in states {
                write_state(out, state);
            }
        }
        AnyState::Slots(slots) => {
            write_fields(out, b'p', &[slots.len() as u64]);
            for Slot { id, state } in slots {
                out.extend(id.period.to_be_bytes());
                out.extend(id.variant.to_be_bytes());
                write_state(out, state);
            }
        }
    }
}

fn write_fields(out: &mut Vec<u8>, letter: u8, numbers: &[u64]) {
    out.push(letter);
    for number in numbers {
        out.extend(number.to_be_bytes());
    }
}

/// Reads a state from the front of `bytes`. Lists may be nested `depth` times.
fn read_state(bytes: &mut &[u8], depth: usize) -> Option<AnyState> {
    let letter = *bytes.split_off_first()?;
    Some(match letter {
        b'-' => AnyState::Fresh,
        b'b' => AnyState::Bucket(BucketState {
            whole_at: read_number(bytes)?,
            spare: read_number(bytes)?,
        }),
        b'f' => AnyState::Window(WindowState {
            end: read_number(bytes)?,
            taken: read_number(bytes)?,
        }),
        b'c' => {
            let end = read_number(bytes)?;
            let counts = read_number(bytes)?;
            let before = (counts >> 32) as u32;
            let taken = counts as u32;

            AnyState::Counter(CounterState {
                end,
                before,
                taken,
                period_log2: read_number(bytes)?.try_into().ok()?,
            })
        }
        b'l' => AnyState::Log(Box::new(read_log(bytes)?)),
        b'a' if depth > 0 => {
            let states = (0..read_count(bytes)?).map(|_| read_state(bytes, depth - 1));
            AnyState::All(states.collect::<Option<_>>()?)
        }
        b'p' if depth > 0 => {
            let slots = (0..read_count(bytes)?).map(|_| read_slot(bytes));
            AnyState::Slots(slots.collect::<Option<_>>()?)
        }
        _ => return None,
    })
}

fn read_log(bytes: &mut &[u8]) -> Option<LogState> {
    const ENTRY_LEN: usize = 12;

    let expires_at = read_number(bytes)?;
    let len = read_count(bytes)?.checked_mul(ENTRY_LEN)?;

    let mut entries = Vec::new();
    for entry in bytes.split_off(..len)?.as_chunks::<ENTRY_LEN>().0 {
        let (at, cost) = entry.split_first_chunk()?;
        entries.push((u64::from_be_bytes(*at), u32::from_be_bytes(cost.try_into().ok()?)));
    }

    LogState::from_entries(expires_at, entries)
}

/// Reads the length of a list. Each item takes at least one byte, so a larger number is damaged.
fn read_count(bytes: &mut &[u8]) -> Option<usize> {
    let count = usize::try_from(read_number(bytes)?).ok()?;
    (count <= bytes.len()).then_some(count)
}

fn read_slot(bytes: &mut &[u8]) -> Option<Slot> {
    let id = PartId {
        period: read_number(bytes)?,
        variant: read_number(bytes)?,
    };
    Some(Slot {
        id,
        state: read_state(bytes, 0)?,
    })
}

fn read_number(bytes: &mut &[u8]) -> Option<u64> {
    bytes
        .split_off(..8)
        .and_then(|number| number.try_into().ok())
        .map(u64::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Algorithm, Limit, Rule};

    #[test]
    fn every_state_round_trips() {
        let limits: Vec<Limit> = Algorithm::ALL
            .into_iter()
            .map(|algorithm| Limit::new(algorithm, "9999/7s".parse().unwrap()).unwrap())
            .collect();

        let all = Limit::all_of(limits.iter().cloned()).unwrap();
        for limit in limits.iter().chain([&all, &all.clone().named("api")]) {
            let mut state = LimitState::default();
            for step in 0..40_u32 {
                let bytes = encode(&state);
                assert_eq!(decode(&bytes).as_ref(), Some(&state));

                for cut in 0..bytes.len() {
                    assert_eq!(decode(&bytes[..cut]), None);
                }

                // Take more tokens every 0.3 s, so that each step encodes another state.
                let now = 1_700_000_000_000_000 + u64::from(step) * 300_001;
                let _ = limit.change_stored(&mut state, now, |state| limit.take(state, now, 1 + step * 20));
            }
        }
    }

    #[test]
    fn foreign_bytes_are_no_state() {
        for bytes in [
            &b""[..],
            // A later version.
            b"\x02b",
            // An unknown letter.
            b"\x01x",
            // An entry of a log without tokens.
            b"\x01l\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x05\0\0\0\0",
            // A list and a log whose counts exceed the bytes that follow.
            b"\x01a\xff\xff\xff\xff\xff\xff\xff\xff",
            b"\x01l\0\0\0\0\0\0\0\0\xff\xff\xff\xff\xff\xff\xff\xff",
        ] {
            assert_eq!(decode(bytes), None);
        }
    }
}
