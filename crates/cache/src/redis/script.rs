//! The Lua scripts and their calls.

use ::redis::{Cmd, RedisError};

/// A Lua script. Each implements the method of `Store` with its name, except `Touch`, which postpones an
/// expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Script {
    Lease,
    Fill,
    Renew,
    Release,
    Invalidate,
    Put,
    Touch,
}

/// Concatenates files of `lua/` into one script.
macro_rules! lua {
    ($($file:literal)+) => {
        concat!($(include_str!(concat!("lua/", $file, ".lua"))),+)
    };
}

impl Script {
    pub(super) const ALL: [Self; 7] = [
        Self::Lease,
        Self::Fill,
        Self::Renew,
        Self::Release,
        Self::Invalidate,
        Self::Put,
        Self::Touch,
    ];

    pub(super) const fn text(self) -> &'static str {
        match self {
            Self::Lease => lua!("prelude" "head" "lease"),
            Self::Fill => lua!("prelude" "head" "fill"),
            Self::Renew => lua!("prelude" "head" "renew"),
            Self::Release => lua!("prelude" "head" "release"),
            Self::Invalidate => lua!("prelude" "head" "invalidate"),
            Self::Put => lua!("prelude" "put"),
            Self::Touch => lua!("prelude" "head" "touch"),
        }
    }

    /// Returns the name of the operation in errors.
    pub(super) const fn op(self) -> &'static str {
        match self {
            Self::Lease => "lease",
            Self::Fill => "fill",
            Self::Renew => "renew",
            Self::Release => "release",
            Self::Invalidate => "invalidate",
            Self::Put => "put",
            Self::Touch => "touch",
        }
    }

    /// Returns the hash that identifies the script on a server.
    pub(super) fn hash(self) -> String {
        ::redis::Script::new(self.text()).get_hash().to_owned()
    }
}

/// Creates a call on one key. `name` is `EVALSHA` with the hash as `script`, or `EVAL` with the text. `now`
/// is the time in milliseconds, or 0 for the clock of the server.
pub(super) fn command(name: &str, script: &str, key: &[u8], now: u64, arguments: impl Fn(&mut Cmd)) -> Cmd {
    let mut command = Cmd::new();
    // The 1 is the number of keys.
    command.arg(name).arg(script).arg(1).arg(key).arg(now);
    arguments(&mut command);
    command
}

/// Returns whether the key holds a list or another type that is not a string.
pub(super) fn is_wrong_type(error: &RedisError) -> bool {
    error.code() == Some("WRONGTYPE")
}
