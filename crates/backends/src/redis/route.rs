//! Determines where a command goes in a Redis Cluster: finds its first key, and computes the hash slot of
//! that.
//!
//! The key is the first argument, except for the commands in the lists below.

use redis::{Arg, Cmd};

/// The number of hash slots. Each key belongs to one, and each slot to one master.
pub(super) const SLOTS: u16 = 16_384;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// To the master of this slot.
    Slot(u16),
    /// To all masters, because the command concerns each of them.
    Masters,
    /// To any master, because there is no key.
    Any,
}

/// Sent to every master, with all subcommands.
const FOR_MASTERS: [&str; 3] = ["PING", "SCRIPT", "FUNCTION"];
/// Commands without a key.
const KEYLESS: [&str; 26] = [
    "ACL",
    "ASKING",
    "AUTH",
    "CLIENT",
    "CLUSTER",
    "COMMAND",
    "CONFIG",
    "DBSIZE",
    "DEBUG",
    "ECHO",
    "INFO",
    "KEYS",
    "LASTSAVE",
    "LATENCY",
    "MODULE",
    "PUBLISH",
    "PUBSUB",
    "RANDOMKEY",
    "READONLY",
    "READWRITE",
    "ROLE",
    "SCAN",
    "SLOWLOG",
    "TIME",
    "WAIT",
    "WAITAOF",
];
/// Commands of the form `EVAL script numkeys key..`.
const KEY_COUNT_AFTER_SCRIPT: [&str; 6] = ["EVAL", "EVALSHA", "EVAL_RO", "EVALSHA_RO", "FCALL", "FCALL_RO"];
/// Commands of the form `ZUNION numkeys key..`.
const KEY_COUNT_FIRST: [&str; 7] = [
    "LMPOP",
    "SINTERCARD",
    "ZDIFF",
    "ZINTER",
    "ZINTERCARD",
    "ZMPOP",
    "ZUNION",
];
/// Commands of the form `BLMPOP timeout numkeys key..`.
const KEY_COUNT_AFTER_TIMEOUT: [&str; 2] = ["BLMPOP", "BZMPOP"];
/// Commands whose key follows a subcommand.
const KEY_AFTER_SUBCOMMAND: [&str; 5] = ["BITOP", "MEMORY", "OBJECT", "XGROUP", "XINFO"];
/// Commands whose keys follow the word `STREAMS`.
const KEYS_AFTER_STREAMS: [&str; 2] = ["XREAD", "XREADGROUP"];

pub(super) fn route(command: &Cmd) -> Route {
    route_of(command.args_iter().map(|argument| match argument {
        Arg::Simple(bytes) => bytes,
        // The cursor of a scan, which is no key.
        _ => &[],
    }))
}

/// The route of a command, from its name and arguments.
pub(super) fn route_of<'a>(mut arguments: impl Iterator<Item = &'a [u8]>) -> Route {
    let Some(name) = arguments.next() else {
        return Route::Any;
    };

    // Scripts come first, because they are the most frequent.
    let key = if is_one_of(name, &KEY_COUNT_AFTER_SCRIPT) {
        // Skips the script, and reads the number of keys.
        match arguments.nth(1) {
            None | Some(b"0") => None,
            Some(_key_count) => arguments.next(),
        }
    } else if is_one_of(name, &KEYLESS) {
        None
    } else if is_one_of(name, &FOR_MASTERS) {
        return Route::Masters;
    } else if is_one_of(name, &KEY_COUNT_FIRST) || is_one_of(name, &KEY_AFTER_SUBCOMMAND) {
        arguments.nth(1)
    } else if is_one_of(name, &KEY_COUNT_AFTER_TIMEOUT) {
        arguments.nth(2)
    } else if is_one_of(name, &KEYS_AFTER_STREAMS) {
        arguments
            .skip_while(|word| !word.eq_ignore_ascii_case(b"STREAMS"))
            .nth(1)
    } else {
        arguments.next()
    };

    key.map_or(Route::Any, |key| Route::Slot(hash_slot(key)))
}

fn is_one_of(name: &[u8], names: &[&str]) -> bool {
    names
        .iter()
        .any(|candidate| name.eq_ignore_ascii_case(candidate.as_bytes()))
}

/// Returns the Redis Cluster slot of a key or a sharded channel, from 0 to 16,383. The slot is computed from
/// the CRC16 of the key. If the key has a non-empty hash tag (the part in its first pair of braces), only the
/// tag is hashed.
#[must_use]
pub fn hash_slot(key: &[u8]) -> u16 {
    crc16(hash_tag(key).unwrap_or(key)) % SLOTS
}

/// The text between the first `{` and the next `}`, unless it is empty.
fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let open = key.iter().position(|&byte| byte == b'{')?;
    let after_open = &key[open + 1..];
    let len = after_open.iter().position(|&byte| byte == b'}')?;

    (len > 0).then_some(&after_open[..len])
}

/// The XMODEM variant of CRC16.
fn crc16(bytes: &[u8]) -> u16 {
    let mut crc = 0_u16;
    for byte in bytes {
        let high_byte = (crc >> 8) as u8;
        crc = (crc << 8) ^ CRC16_TABLE[usize::from(high_byte ^ byte)];
    }
    crc
}

const CRC16_POLYNOMIAL: u16 = 0x1021;

/// The checksum of each single byte.
const CRC16_TABLE: [u16; 256] = {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 8 {
            let has_top_bit = crc & 0x8000 != 0;
            crc <<= 1;
            if has_top_bit {
                crc ^= CRC16_POLYNOMIAL;
            }
            bit += 1;
        }

        table[byte] = crc;
        byte += 1;
    }

    table
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_the_servers() {
        // Values from the cluster specification and from CLUSTER KEYSLOT.
        assert_eq!(crc16(b"123456789"), 0x31c3);
        assert_eq!(
            (hash_slot(b"foo"), hash_slot(b"bar"), hash_slot(b"")),
            (12_182, 5_061, 0)
        );
        assert_eq!(
            hash_slot(b"{user1000}.following"),
            hash_slot(b"{user1000}.followers")
        );
        assert_eq!(hash_slot(b"{user1000}.following"), hash_slot(b"user1000"));
        assert_eq!(hash_slot(b"foo{}{bar}"), crc16(b"foo{}{bar}") % SLOTS);
        assert_eq!(hash_slot(b"foo{{bar}}zap"), hash_slot(b"{bar"));
        assert_eq!(hash_slot(b"foo{bar}{zap}"), hash_slot(b"bar"));
        assert_eq!(hash_slot(b"a}{b"), crc16(b"a}{b") % SLOTS);
    }

    #[test]
    fn keys_are_found() {
        let check = |words: &str, expected: Route| {
            let mut command = Cmd::new();
            words.split(' ').for_each(|word| {
                command.arg(word);
            });
            assert_eq!(route(&command), expected, "{words}");
        };

        let foo = Route::Slot(hash_slot(b"foo"));
        for words in [
            "get foo",
            "SET foo bar",
            "MGET foo bar",
            "evalsha 0123 2 foo bar 1",
            "EVAL script 1 foo",
            "FCALL f 1 foo",
            "XREAD COUNT 1 STREAMS foo 0",
            "XREADGROUP GROUP g c streams foo >",
            "XGROUP CREATE foo g $",
            "OBJECT ENCODING foo",
            "BITOP AND foo bar",
            "LMPOP 1 foo LEFT",
            "BLMPOP 0 1 foo LEFT",
        ] {
            check(words, foo);
        }

        for words in ["PING", "script LOAD x", "FUNCTION LOAD x"] {
            check(words, Route::Masters);
        }

        for words in ["EVAL script 0 foo", "CLUSTER INFO", "TIME", "GET"] {
            check(words, Route::Any);
        }
        assert_eq!(route(&Cmd::new()), Route::Any);
    }
}
