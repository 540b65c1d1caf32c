//! The Lua scripts that make decisions on a Redis server, with functions to choose a script, build its
//! arguments and parse its reply.
//!
//! A limit consists of one or more *parts*, each a quota with its algorithm. A script receives one key,
//! `KEYS[1]`, and these arguments as decimal integers:
//!
//! | `ARGV` | meaning |
//! |---|---|
//! | 1 | The operation: 1 take, 2 take up to, 3 peek, 4 refund, 5 charge (only for several parts). For a named limit, the operation is the last digit, and the digits before it are the length of the key's prefix plus 1. The script uses this to find the key that the limit had before it was named. |
//! | 2 | The cost, in tokens. |
//! | 3 | The current time in microseconds, for tests, or 0 to use the server's clock. |
//! | 4 | For a refund, the time at which the tokens were taken. Otherwise usually 0. For a limit with several parts, 1 appends each part's `remaining` and `reset_after` to a grant, and 2 appends them to a denial as well. |
//! | 5, .. | For each part of the limit, an algorithm code followed by its parameters: 1 for a bucket (five parameters), 2 for a queue (five), 3 for a fixed window (two), 4 for a sliding window counter (three), 5 for a sliding window log (two). |
//!
//! It replies with integers: `{0, 0, at, retry_after}` for a denial,
//! `{1, taken, at, remaining, reset_after, delay}` for a grant, `{2, 0, at, burst}` for a cost that exceeds
//! the burst, and `{3, 0, at}` for a refund. If it replies with an error, nothing was changed: [`NEWER`],
//! [`DAMAGED`], or `WRONGTYPE` if the key holds another type.
//!
//! The [scripts for many keys](Script::text_for_many) receive one or more keys, and the same arguments. They
//! reply with one list of integers, which [`parse_responses`] parses.
//!
//! For a [named](Limit::named) limit, [`RedisStore`](super::RedisStore) runs different, private scripts, which
//! keep a state for each part.
//!
//! The scripts are assembled from the files in `lua`. See `lua/complete/token_bucket.lua` for an assembled one.
//!
//! Waiting times of more than 2^53 microseconds (285 years) are reported as 2^53.

use std::{iter, time::Duration};

use crate::{
    Algorithm, Decision, Error, ErrorKind, Limit, Part, Request, Response, Result, limit::PartId,
    store::no_cost,
};

/// The error code that a script returns if the key's value was written by a newer version of this crate.
pub const NEWER: &str = "RLFORMAT";
/// The error code that a script returns if the key's value is corrupt.
pub const DAMAGED: &str = "RLCORRUPT";

/// Numbers from here on are not exact in Lua.
const LUA_EXACT_LIMIT: u64 = 1 << 53;
/// The maximum number of tokens in a window. With more, adding a cost could exceed `LUA_EXACT_LIMIT`.
const MAX_TOKENS: u64 = 1 << 52;
/// The state has one byte for the number of parts.
const MAX_PARTS: usize = 255;

const BACKEND: &str = "redis";

// The first argument of a script.
const TAKE: u64 = 1;
const TAKE_UP_TO: u64 = 2;
const PEEK: u64 = 3;
const REFUND: u64 = 4;
const CHARGE: u64 = 5;

/// The fourth argument, to have a grant or a denial report each part.
pub(super) const REPORT_PARTS: u64 = 2;

// The first argument of each part of a limit.
const BUCKET: u64 = 1;
const QUEUE: u64 = 2;
const FIXED_WINDOW: u64 = 3;
const SLIDING_COUNTER: u64 = 4;
const SLIDING_LOG: u64 = 5;

// The first number of a reply.
const DENIED: i64 = 0;
const ALLOWED: i64 = 1;
const NEVER_FITS: i64 = 2;
const REFUNDED: i64 = 3;

/// One of the Lua scripts that decide requests on the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Script {
    /// The script for token bucket, GCRA and both kinds of leaky bucket.
    Bucket,
    /// The script for a fixed window.
    Window,
    /// The script for a sliding window counter.
    Counter,
    /// The script for a sliding window log.
    Log,
    /// The script for a limit that combines several quotas.
    All,
}

/// Concatenates files of the directory `lua`. Each file closes the blocks that it opens.
macro_rules! lua {
    ($($file:literal)+) => {
        concat!($(include_str!(concat!("lua/", $file, ".lua"))),+)
    };
}

/// Builds a script from the steps of its function `main`, which typically read the state (`get`), run an
/// algorithm, write the state (`set`) and reply. The helpers are arguments of `main`, so that they can follow it.
macro_rules! script {
    ($($step:expr),+) => {
        concat!(
            lua!("header"),
            "local function main(holds_state, ignore_foreign, wide_arithmetic)\n",
            lua!("prelude"),
            $($step,)+
            "end\n",
            lua!("helpers" "wide"),
            "\nreturn main(holds_state, ignore_foreign, wide_arithmetic)\n",
        )
    };
}

/// Runs these files for each key. After an error, the reply has the decisions on the keys before it.
macro_rules! for_each_key {
    ($($file:literal)+) => {
        concat!(
            lua!("each_key"),
            "pcall(function()\nfor n = 1, #KEYS do\nkey, cost = KEYS[n], asked\n",
            lua!($($file)+ "reply_each"),
            "end\nend)\nreturn replies\n",
        )
    };
}

/// Declares the first two bytes of the state of a limit with one part: the version, and the algorithm.
macro_rules! state_format {
    ($format:literal) => {
        concat!("local FORMAT = '", $format, "'\n")
    };
}

/// Wraps the file of an algorithm in a Lua function of the same name, for limits of several parts (quotas).
macro_rules! algorithm_function {
    ($file:literal) => {
        concat!(
            "local function ",
            $file,
            "(arg, op, cost, value, offset, ring)\n",
            "local status, left, reset, delay, state, ttl_micros, new_ring, new_slot, new_entries = REFUNDED, 0, 0, 0\n",
            lua!($file),
            "return status, cost, left, reset, delay, state, ttl_micros, new_ring, new_slot, new_entries\nend\n\n",
        )
    };
}

/// The functions of all algorithms. `$id_args` is the number of arguments that identify a part: 2 for a named
/// limit, and otherwise 0.
macro_rules! algorithm_functions {
    ($id_args:literal) => {
        concat!(
            lua!("log_entries"),
            "local id_args = ",
            $id_args,
            "\n",
            algorithm_function!("token_bucket"),
            algorithm_function!("fixed_window"),
            algorithm_function!("sliding_window_counter"),
            algorithm_function!("sliding_window_log"),
        )
    };
}

/// The scripts of a named limit, which store the state of each part together with its `PartId`.
macro_rules! named_scripts {
    (is_plan: $is_plan:literal) => {
        SourcePair::new(
            script!(
                algorithm_functions!(2),
                lua!("one_named"),
                concat!("if has_one_slot then\n", lua!("one_slot" "set" "reply"), "end\n"),
                concat!("local IS_PLAN = ", $is_plan, "\n"),
                lua!("parts" "get_named" "all" "set_named" "reply_parts" "reply")
            ),
            script!(
                lua!("numbers"),
                algorithm_functions!(2),
                concat!("local IS_PLAN = ", $is_plan, "\n"),
                lua!("parts"),
                for_each_key!("get_named" "all" "set_named")
            ),
        )
    };
}

/// The text of a script, and the hash by which servers know it.
pub(super) struct Source {
    pub(super) text: &'static str,
    pub(super) hash: String,
}

/// All scripts of a store.
pub(super) struct Sources {
    /// In the order of [`Script::ALL`].
    unnamed: [SourcePair; Script::ALL.len()],
    named: SourcePair,
    plan: SourcePair,
}

/// The script for one key, and its twin for many.
struct SourcePair {
    for_one: Source,
    for_many: Source,
}

impl Sources {
    pub(super) fn new() -> Self {
        Self {
            unnamed: Script::ALL.map(|script| SourcePair::new(script.text(), script.text_for_many())),
            named: named_scripts!(is_plan: false),
            plan: named_scripts!(is_plan: true),
        }
    }

    pub(super) fn for_one(&self, limit: &Limit) -> &Source {
        &self.pair_for(limit).for_one
    }

    pub(super) fn for_many(&self, limit: &Limit) -> &Source {
        &self.pair_for(limit).for_many
    }

    fn pair_for(&self, limit: &Limit) -> &SourcePair {
        // Only a limit that the user has named stores an id with each part.
        if !limit.has_slots() {
            &self.unnamed[Script::of(limit) as usize]
        } else if limit.is_counted() {
            &self.plan
        } else {
            &self.named
        }
    }
}

impl SourcePair {
    fn new(text_for_one: &'static str, text_for_many: &'static str) -> Self {
        Self {
            for_one: Source::new(text_for_one),
            for_many: Source::new(text_for_many),
        }
    }
}

impl Source {
    fn new(text: &'static str) -> Self {
        Self {
            text,
            hash: ::redis::Script::new(text).get_hash().to_owned(),
        }
    }
}

impl Script {
    /// All scripts.
    pub const ALL: [Self; 5] = [Self::Bucket, Self::Window, Self::Counter, Self::Log, Self::All];

    /// Returns the script that enforces `limit`.
    #[must_use]
    pub fn of(limit: &Limit) -> Self {
        let mut parts = limit.parts();
        let (Some(only_part), None) = (parts.next(), parts.next()) else {
            return Self::All;
        };

        match only_part.algorithm() {
            Algorithm::FixedWindow => Self::Window,
            Algorithm::SlidingWindowCounter => Self::Counter,
            Algorithm::SlidingWindowLog => Self::Log,
            // A token bucket, GCRA, or a leaky bucket as a meter or as a queue.
            _ => Self::Bucket,
        }
    }

    /// Returns the Lua source of the script, in the variant that handles one key.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Bucket => script!(state_format!("1b"), lua!("get" "token_bucket" "set" "reply")),
            Self::Window => script!(state_format!("1f"), lua!("get" "fixed_window" "set" "reply")),
            Self::Counter => script!(
                state_format!("1c"),
                lua!("get" "sliding_window_counter" "set" "reply")
            ),
            Self::Log => script!(
                state_format!("1l"),
                lua!("log_entries" "get_log" "sliding_window_log" "set_log" "reply")
            ),
            Self::All => script!(
                algorithm_functions!(0),
                lua!("parts" "get_all" "all" "set_all" "reply_parts" "reply")
            ),
        }
    }

    /// Returns the Lua source of the script, in the variant that applies one request to many keys. It stores
    /// the same state as the [single-key variant](Self::text).
    ///
    /// If a key causes an error, the script stops there. It returns the results for the earlier keys, and
    /// leaves the remaining keys unchanged.
    #[must_use]
    pub const fn text_for_many(self) -> &'static str {
        match self {
            Self::Bucket => script!(
                state_format!("1b"),
                lua!("numbers"),
                for_each_key!("get" "token_bucket" "set")
            ),
            Self::Window => script!(
                state_format!("1f"),
                lua!("numbers"),
                for_each_key!("get" "fixed_window" "set")
            ),
            Self::Counter => script!(
                state_format!("1c"),
                lua!("numbers"),
                for_each_key!("get" "sliding_window_counter" "set")
            ),
            Self::Log => script!(
                state_format!("1l"),
                lua!("numbers" "log_entries"),
                for_each_key!("get_log" "sliding_window_log" "set_log")
            ),
            Self::All => script!(
                lua!("numbers"),
                algorithm_functions!(0),
                lua!("parts"),
                for_each_key!("get_all" "all" "set_all")
            ),
        }
    }
}

/// The operation that a script should perform.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Decides a request for tokens.
    Ask(Request),
    /// Refunds `cost` tokens that were taken at `taken_at`.
    Refund {
        /// The number of tokens to refund.
        cost: u32,
        /// The time at which the tokens were taken, from [`Response::at`].
        taken_at: u64,
    },
}

/// Returns the script arguments (`ARGV`) for `operation` under `limit`. In tests, pass `now` to override the
/// server's clock.
///
/// # Errors
///
/// [`Invalid`](crate::ErrorKind::Invalid) if the cost is zero, [`Config`](crate::ErrorKind::Config) if the
/// limit's numbers are too large for Lua to compute with exactly.
pub fn arguments(limit: &Limit, operation: Operation, now: Option<u64>) -> Result<Vec<u64>> {
    arguments_with_ids(limit, operation, now, iter::empty())
}

/// The numbers in `ARGV`. Each of `ids` follows the numbers of its part, as the scripts for a named limit
/// need.
pub(super) fn arguments_with_ids(
    limit: &Limit,
    operation: Operation,
    now: Option<u64>,
    mut ids: impl Iterator<Item = PartId>,
) -> Result<Vec<u64>> {
    let (op, cost, taken_at) = match operation {
        Operation::Ask(Request::Take(cost)) => (TAKE, cost, 0),
        Operation::Ask(Request::TakeUpTo(cost)) => (TAKE_UP_TO, cost, 0),
        Operation::Ask(Request::Peek(cost)) => (PEEK, cost, 0),
        // With one quota, there is no difference, so only the scripts for several know a charge.
        Operation::Ask(Request::Charge(cost)) if limit.parts().len() == 1 => (TAKE_UP_TO, cost, 0),
        Operation::Ask(Request::Charge(cost)) => (CHARGE, cost, 0),
        // The cap keeps the time exact in Lua.
        Operation::Refund { cost, taken_at } => (REFUND, cost, taken_at.min(MAX_TOKENS)),
    };

    if cost == 0 {
        return Err(no_cost(BACKEND));
    }

    let parts = limit.parts();
    if parts.len() > MAX_PARTS {
        return Err(uncountable(format!(
            "the limit has {} quotas, but at most {MAX_PARTS} are supported",
            parts.len()
        )));
    }

    // A part has at most 8 arguments: its code, five numbers, and two for its id.
    let mut arguments = Vec::with_capacity(4 + 8 * parts.len());
    arguments.extend([op, u64::from(cost), now.unwrap_or(0), taken_at]);

    for part in parts {
        push_part(&mut arguments, part)?;
        if let Some(id) = ids.next() {
            arguments.extend([id.period, id.variant]);
        }
    }

    Ok(arguments)
}

/// Appends the code of the algorithm of `part`, and its numbers.
fn push_part(arguments: &mut Vec<u64>, part: &Part) -> Result<()> {
    // The algorithm uses only the first `count` of the five numbers.
    let (numbers, count) = part.numbers();
    let code = match part.algorithm() {
        Algorithm::TokenBucket | Algorithm::Gcra | Algorithm::LeakyBucket => BUCKET,
        Algorithm::LeakyBucketQueue => QUEUE,
        Algorithm::FixedWindow => FIXED_WINDOW,
        Algorithm::SlidingWindowCounter => SLIDING_COUNTER,
        Algorithm::SlidingWindowLog => SLIDING_LOG,
    };

    let is_exact_in_lua = match code {
        BUCKET | QUEUE => is_bucket_exact(numbers),
        FIXED_WINDOW | SLIDING_LOG => {
            let [tokens, ..] = numbers;
            tokens <= MAX_TOKENS
        }
        // A sliding counter.
        _ => true,
    };

    if !is_exact_in_lua {
        let message = format!(
            "the quota {} is too large for the Redis script to count exactly; use fewer tokens",
            part.quota()
        );
        return Err(uncountable(message));
    }

    arguments.push(code);
    arguments.extend(&numbers[..count]);
    Ok(())
}

/// Whether Lua counts the times of a bucket exactly. A bucket counts tokens in units, and time in ticks.
fn is_bucket_exact(numbers: [u64; 5]) -> bool {
    let [
        burst,
        units_per_token,
        units_per_tick,
        _micros_per_tick,
        ticks_per_period,
    ] = numbers;
    let ticks_to_fill = (burst * units_per_token).div_ceil(units_per_tick);

    // Concurrent calls may put a state ahead by up to one period.
    ticks_to_fill + ticks_per_period < LUA_EXACT_LIMIT
}

/// Parses a script's reply to a [`Request`].
///
/// # Errors
///
/// [`Corrupt`](crate::ErrorKind::Corrupt) if the reply does not have the expected format.
pub fn parse_response(reply: &[i64]) -> Result<Response> {
    let unsigned = |number| u64::try_from(number).map_err(|_| unexpected_reply(reply));
    let micros = |number| unsigned(number).map(Duration::from_micros);

    let (decision, taken, at) = match *reply {
        [DENIED, taken, at, retry_after] => {
            let retry_after = micros(retry_after)?;
            (Decision::Denied { retry_after }, taken, at)
        }
        [ALLOWED, taken, at, remaining, reset_after, delay] => {
            let decision = Decision::Allowed {
                remaining: unsigned(remaining)?,
                reset_after: micros(reset_after)?,
                delay: micros(delay)?,
            };
            (decision, taken, at)
        }
        [NEVER_FITS, taken, at, burst] => {
            let burst = unsigned(burst)?;
            (Decision::NeverFits { burst }, taken, at)
        }
        _ => return Err(unexpected_reply(reply)),
    };

    Ok(Response {
        decision,
        taken: u32::try_from(taken).map_err(|_| unexpected_reply(reply))?,
        at: unsigned(at)?,
    })
}

/// Splits a reply into the response, and the two numbers for each part that may follow it.
pub(super) fn split_off_parts(reply: &[i64]) -> (&[i64], &[i64]) {
    let response_len = if reply.first() == Some(&ALLOWED) { 6 } else { 4 };
    reply.split_at(reply.len().min(response_len))
}

/// Parses the reply of a [script for many keys](Script::text_for_many). Returns one response per key. If a key
/// caused an error, the responses stop before that key.
///
/// # Errors
///
/// [`Corrupt`](crate::ErrorKind::Corrupt) if the reply does not have the expected format.
pub fn parse_responses(reply: &[i64]) -> Result<Vec<Response>> {
    // The reply begins with the time, which all keys share. Each key then has 5 numbers for a grant, or else 2.
    let Some((&at, mut unread)) = reply.split_first() else {
        return Err(unexpected_reply(reply));
    };

    let mut responses = Vec::with_capacity(unread.len() / 2);
    while !unread.is_empty() {
        let (response, after_response) = match *unread {
            [ALLOWED, taken, remaining, reset, delay, ..] => (
                parse_response(&[ALLOWED, taken, at, remaining, reset, delay])?,
                &unread[5..],
            ),
            // A denial with its waiting time, or a cost that never fits with the burst.
            [status, value, ..] => (parse_response(&[status, 0, at, value])?, &unread[2..]),
            _ => return Err(unexpected_reply(reply)),
        };

        responses.push(response);
        unread = after_response;
    }

    Ok(responses)
}

/// Parses a script's reply to an [`Operation::Refund`].
///
/// # Errors
///
/// [`Corrupt`](crate::ErrorKind::Corrupt) if the reply does not have the expected format.
pub fn parse_refund(reply: &[i64]) -> Result<()> {
    match reply {
        [REFUNDED, 0, _] => Ok(()),
        _ => Err(unexpected_reply(reply)),
    }
}

#[cold]
fn unexpected_reply(reply: &[i64]) -> Error {
    let shown = &reply[..reply.len().min(8)];
    Error::new(
        ErrorKind::Corrupt,
        BACKEND,
        "acquire",
        format!("unexpected script reply: {shown:?}"),
    )
}

#[cold]
fn uncountable(message: String) -> Error {
    Error::new(ErrorKind::Config, BACKEND, "acquire", message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(algorithm: Algorithm, quota: &str) -> Limit {
        Limit::new(algorithm, quota.parse().unwrap()).unwrap()
    }

    #[test]
    fn the_complete_token_bucket_script_is_the_one_that_runs() {
        let expected = Script::Bucket.text();
        assert!(
            include_str!("lua/complete/token_bucket.lua") == expected,
            "replace src/redis/lua/complete/token_bucket.lua with:\n{expected}"
        );
    }

    #[test]
    fn a_reply_is_parsed() {
        let us = Duration::from_micros;
        let decision = Decision::Allowed {
            remaining: 7,
            reset_after: us(8),
            delay: us(9),
        };

        assert_eq!(
            parse_response(&[1, 3, 5, 7, 8, 9]).unwrap(),
            Response {
                decision,
                taken: 3,
                at: 5
            }
        );

        let decision = Decision::Denied { retry_after: us(7) };
        assert_eq!(
            parse_response(&[0, 0, 5, 7]).unwrap(),
            Response {
                decision,
                taken: 0,
                at: 5
            }
        );

        let decision = Decision::NeverFits { burst: 7 };
        assert_eq!(
            parse_response(&[2, 0, 5, 7]).unwrap(),
            Response {
                decision,
                taken: 0,
                at: 5
            }
        );

        parse_refund(&[3, 0, 5]).unwrap();
    }

    #[test]
    fn a_reply_for_many_keys_has_a_response_for_each() {
        // The replies of four single calls at the time 5: a grant, a denial, a cost that never fits, and a
        // grant. The combined reply below has that time once, at its start.
        let one_by_one = [
            &[1, 3, 5, 7, 8, 9][..],
            &[0, 0, 5, 7],
            &[2, 0, 5, 6],
            &[1, 1, 5, 0, 1, 0],
        ];

        let expected: Vec<_> = one_by_one
            .iter()
            .map(|reply| parse_response(reply).unwrap())
            .collect();
        assert_eq!(
            parse_responses(&[5, 1, 3, 7, 8, 9, 0, 7, 2, 6, 1, 1, 0, 1, 0]).unwrap(),
            expected
        );
        assert_eq!(parse_responses(&[5]).unwrap(), [], "an error on the first key");

        for reply in [
            &[][..],
            // Two replies that are cut off, two with an unknown status, and a negative time.
            &[5, 0],
            &[5, 1, 3, 7, 8],
            &[5, 3, 0],
            &[5, 0, 7, 4, 1],
            &[-5, 0, 7],
        ] {
            assert_eq!(
                parse_responses(reply).unwrap_err().kind(),
                ErrorKind::Corrupt,
                "{reply:?}"
            );
        }
    }

    #[test]
    fn any_other_reply_is_corrupt() {
        // Three that are too short, the reply to a refund, two unknown statuses, a negative time, more tokens
        // than a `u32` holds, and one that is too long.
        let malformed: [&[i64]; 9] = [
            &[],
            &[1],
            &[0, 0, 5],
            &[3, 0, 5],
            &[4, 0, 5, 7],
            &[-1, 0, 5, 7],
            &[0, 0, -5, 7],
            &[1, 1 << 32, 5, 7, 8, 9],
            &[1, 3, 5, 7, 8, 9, 10],
        ];

        for reply in malformed {
            assert_eq!(
                parse_response(reply).unwrap_err().kind(),
                ErrorKind::Corrupt,
                "{reply:?}"
            );
        }
        assert_eq!(parse_refund(&[1, 0, 5]).unwrap_err().kind(), ErrorKind::Corrupt);
    }

    #[test]
    fn arguments_are_the_request_and_the_numbers_of_each_part() {
        // Each list begins with the operation, the cost and the two times. The code of the algorithm and its
        // numbers follow, as in the table at the top of this file.
        let take = Operation::Ask(Request::Take(3));
        let of = |algorithm, quota| arguments(&limit(algorithm, quota), take, None).unwrap();
        assert_eq!(
            of(Algorithm::Gcra, "10/s burst 20"),
            [1, 3, 0, 0, 1, 20, 100_000, 1, 1, 1_000_000]
        );
        assert_eq!(of(Algorithm::FixedWindow, "10/s"), [1, 3, 0, 0, 3, 10, 1_000_000]);
        assert_eq!(
            of(Algorithm::SlidingWindowCounter, "10/s"),
            [1, 3, 0, 0, 4, 10, 1_000_000, 1]
        );
        assert_eq!(
            of(Algorithm::SlidingWindowLog, "10/s"),
            [1, 3, 0, 0, 5, 10, 1_000_000]
        );

        let two = [
            limit(Algorithm::FixedWindow, "1/s"),
            limit(Algorithm::SlidingWindowLog, "9/h"),
        ];
        let two = Limit::all_of(two).unwrap();
        let refund = Operation::Refund { cost: 2, taken_at: 5 };

        assert_eq!(
            arguments(&two, refund, Some(7)).unwrap(),
            [4, 2, 7, 5, 3, 1, 1_000_000, 5, 9, 3_600_000_000]
        );
        assert_eq!(Script::of(&two), Script::All);
    }

    #[test]
    fn limits_too_large_for_lua_and_a_zero_cost_are_refused() {
        let refused = |limit: &Limit| {
            arguments(limit, Operation::Ask(Request::Take(1)), None)
                .unwrap_err()
                .kind()
        };

        for algorithm in [Algorithm::FixedWindow, Algorithm::SlidingWindowLog] {
            assert_eq!(
                // More than `MAX_TOKENS`.
                refused(&limit(algorithm, "31536000000000000/365day")),
                ErrorKind::Config
            );
        }

        assert_eq!(
            // 285 years to fill the bucket, plus one period, exceed 2^53 microseconds.
            refused(&limit(Algorithm::TokenBucket, "1/365day burst 285")),
            ErrorKind::Config
        );

        // One more than `MAX_PARTS`.
        let many = Limit::all_of((0..256).map(|_| limit(Algorithm::FixedWindow, "1/s"))).unwrap();
        assert_eq!(refused(&many), ErrorKind::Config);

        let zero = arguments(
            &limit(Algorithm::Gcra, "1/s"),
            Operation::Ask(Request::Peek(0)),
            None,
        );
        assert_eq!(zero.unwrap_err().kind(), ErrorKind::Invalid);
    }
}
