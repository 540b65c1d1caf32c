//! The byte encoding of a key's state, for stores that do not interpret it.
//!
//! A version, followed by a letter and big-endian numbers for each state. Several limits on one key are a
//! list, and so are the slots of a named limit.

use crate::{
    BucketState, LimitState, State as _,
    fixed_window::WindowState,
    limit::{
        AnyState,
        stored::{PartId, Slot},
    },
    sliding_window_counter::CounterState,
    sliding_window_log::LogState,
};

const VERSION: u8 = 1;

pub(crate) fn encode(state: &LimitState) -> Vec<u8> {
    let mut out = vec![VERSION];
    put(&mut out, state.inner());
    out
}

/// Decodes the bytes of [`encode`]; `None` for any others.
pub(crate) fn decode(bytes: &[u8]) -> Option<LimitState> {
    let [VERSION, rest @ ..] = bytes else { return None };
    let mut rest = rest;
    let state = take(&mut rest, 1)?;
    rest.is_empty().then(|| LimitState::from_inner(state))
}

fn put(out: &mut Vec<u8>, state: &AnyState) {
    let mut numbers = |letter: u8, numbers: &[u64]| {
        out.push(letter);
        numbers.iter().for_each(|number| out.extend(number.to_be_bytes()));
    };

    match state {
        AnyState::Fresh => numbers(b'-', &[]),
        AnyState::Bucket(BucketState { whole_at, spare }) => numbers(b'b', &[*whole_at, *spare]),
        AnyState::Window(WindowState { end, taken }) => numbers(b'f', &[*end, *taken]),
        AnyState::Counter(CounterState {
            end,
            before,
            taken,
            period_log2,
        }) => {
            numbers(
                b'c',
                &[
                    *end,
                    u64::from(*before) << 32 | u64::from(*taken),
                    u64::from(*period_log2),
                ],
            );
        }
        AnyState::Log(log) => {
            numbers(b'l', &[log.fresh_at(), log.entries().count() as u64]);
            for (at, cost) in log.entries() {
                out.extend(at.to_be_bytes());
                out.extend(cost.to_be_bytes());
            }
        }
        AnyState::All(states) => {
            numbers(b'a', &[states.len() as u64]);
            states.iter().for_each(|state| put(out, state));
        }
        AnyState::Slots(slots) => {
            numbers(b'p', &[slots.len() as u64]);
            for Slot { id, state } in slots {
                out.extend(id.period.to_be_bytes());
                out.extend(id.variant.to_be_bytes());
                put(out, state);
            }
        }
    }
}

fn take(bytes: &mut &[u8], depth: usize) -> Option<AnyState> {
    let letter = *bytes.split_off_first()?;
    Some(match letter {
        b'-' => AnyState::Fresh,
        b'b' => AnyState::Bucket(BucketState {
            whole_at: number(bytes)?,
            spare: number(bytes)?,
        }),
        b'f' => AnyState::Window(WindowState {
            end: number(bytes)?,
            taken: number(bytes)?,
        }),
        b'c' => {
            let end = number(bytes)?;
            let counts = number(bytes)?;
            let before = (counts >> 32) as u32;
            let taken = counts as u32;

            AnyState::Counter(CounterState {
                end,
                before,
                taken,
                period_log2: number(bytes)?.try_into().ok()?,
            })
        }
        b'l' => {
            let fresh_at = number(bytes)?;
            let count = number(bytes)?;

            let entries = bytes.split_off(..usize::try_from(count).ok()?.checked_mul(12)?)?;
            let entries = entries.chunks_exact(12).map(|entry| {
                let (at, cost) = entry.split_at(8);
                Some((
                    u64::from_be_bytes(at.try_into().ok()?),
                    u32::from_be_bytes(cost.try_into().ok()?),
                ))
            });

            AnyState::Log(Box::new(LogState::from_entries(
                fresh_at,
                entries.collect::<Option<Vec<_>>>()?,
            )?))
        }
        b'a' if depth > 0 => {
            let count = usize::try_from(number(bytes)?)
                .ok()
                .filter(|count| *count <= bytes.len())?;
            let states = (0..count).map(|_| take(bytes, depth - 1));
            AnyState::All(states.collect::<Option<_>>()?)
        }
        b'p' if depth > 0 => {
            let count = usize::try_from(number(bytes)?)
                .ok()
                .filter(|count| *count <= bytes.len())?;
            AnyState::Slots((0..count).map(|_| slot(bytes)).collect::<Option<_>>()?)
        }
        _ => return None,
    })
}

fn slot(bytes: &mut &[u8]) -> Option<Slot> {
    let id = PartId {
        period: number(bytes)?,
        variant: number(bytes)?,
    };
    Some(Slot {
        id,
        state: take(bytes, 0)?,
    })
}

fn number(bytes: &mut &[u8]) -> Option<u64> {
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
    fn every_state_comes_back() {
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

                let now = 1_700_000_000_000_000 + u64::from(step) * 300_001;
                limit.change_stored(&mut state, now, |state| limit.take(state, now, 1 + step * 20));
            }
        }
    }

    #[test]
    fn foreign_bytes_are_no_state() {
        for bytes in [
            &b""[..],
            b"\x02b",
            b"\x01x",
            // An entry of a log without tokens.
            b"\x01l\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x05\0\0\0\0",
            b"\x01a\xff\xff\xff\xff\xff\xff\xff\xff",
            b"\x01l\0\0\0\0\0\0\0\0\xff\xff\xff\xff\xff\xff\xff\xff",
        ] {
            assert_eq!(decode(bytes), None);
        }
    }
}
