//! The file of tokens: who may use a service, and in which roles.

use std::{collections::HashMap, fmt, str::FromStr, sync::Arc};

use backends::{Error, ErrorKind, Result};

use crate::logins::fingerprint;

const MIN_TOKEN_LENGTH: usize = 16;
const ALL_ROLES: u8 = u8::MAX;
/// Editors on Windows may begin a file with it.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// The secret tokens of a service, each with the name and the roles of its owner.
///
/// ```
/// use service::{Role, Tokens};
///
/// let tokens = Tokens::parse("ann 6fd1c0a8f1e94d0b read")?;
/// assert!(tokens.of("6fd1c0a8f1e94d0b").is_some_and(|ann| ann.may(Role::Read) && !ann.may(Role::Write)));
/// # Ok::<(), backends::Error>(())
/// ```
#[derive(Clone, Default)]
pub struct Tokens {
    callers: Arc<HashMap<Box<str>, Caller>>,
    /// The tokens, by what a cookie says of them.
    by_fingerprint: Arc<HashMap<u64, Box<str>>>,
}

/// The owner of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The name of the owner. It may have several tokens.
    pub name: Arc<str>,
    /// One bit for each role.
    roles: u8,
}

/// What the owner of a token may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// See data: `read`.
    Read,
    /// Change and send data: `write`, or `send`.
    Write,
    /// Operate the service: `operate`.
    Operate,
}

impl Tokens {
    /// Parses lines like `ann 6fd1c0a8f1e94d0b`: a name, and a token of at least 16 characters. The roles of
    /// the token may follow: `read`, `write` (or `send`) and `operate`. Without them, it has all roles. An
    /// owner may have several tokens, each on its own line. Text after `#` is a comment.
    ///
    /// # Errors
    ///
    /// [`Config`](ErrorKind::Config) with the number of the invalid line, and never with its token.
    pub fn parse(text: &str) -> Result<Self> {
        let mut tokens = HashMap::<Box<str>, _>::new();

        let text = text.trim_start_matches(BYTE_ORDER_MARK);
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.split('#').next().unwrap_or_default();
            if line.trim().is_empty() {
                continue;
            }

            let (token, caller) = parse_line(line).map_err(|reason| invalid_line(number, reason))?;
            if tokens.insert(token.into(), caller).is_some() {
                return Err(invalid_line(number, "the token is listed twice"));
            }
        }

        if tokens.is_empty() {
            return Err(Error::new(
                ErrorKind::Config,
                "any",
                "tokens",
                "there is no owner in the list of tokens, because the list is empty; add a line with a name and a token",
            ));
        }

        let by_fingerprint = tokens.keys().map(|token| (fingerprint(token), token.clone()));
        Ok(Self {
            by_fingerprint: Arc::new(by_fingerprint.collect()),
            callers: Arc::new(tokens),
        })
    }

    /// Whether there are no tokens, as in the default.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.callers.is_empty()
    }

    /// The owner of a token. The `HashMap` hashes with a random seed, so the time of a look-up reveals
    /// nothing about other tokens.
    #[must_use]
    pub fn of(&self, token: &str) -> Option<&Caller> {
        self.callers.get(token)
    }

    /// The token with this [`fingerprint`].
    pub(crate) fn with_fingerprint(&self, fingerprint: u64) -> Option<&str> {
        self.by_fingerprint.get(&fingerprint).map(|token| &**token)
    }
}

/// Parses `NAME TOKEN [ROLE]..`. An error repeats no word of the line, since any of them may be the token.
fn parse_line(line: &str) -> Result<(&str, Caller), &'static str> {
    let mut words = line.split_whitespace();
    let (Some(name), Some(token)) = (words.next(), words.next()) else {
        return Err("not two words (a name and a token)");
    };

    if token.len() < MIN_TOKEN_LENGTH || !token.bytes().all(is_cookie_byte) {
        return Err(
            "the token (the second word) is too short, or has characters that are not allowed in a cookie",
        );
    }

    let mut roles = 0;
    for word in words {
        let role: Role = word
            .parse()
            .map_err(|_| "each word after the token must be one of the roles read, write and operate")?;
        roles |= role.bit();
    }

    let caller = Caller {
        name: name.into(),
        roles: if roles == 0 { ALL_ROLES } else { roles },
    };
    Ok((token, caller))
}

/// Whether the value of a cookie may have this byte (RFC 6265).
const fn is_cookie_byte(byte: u8) -> bool {
    byte.is_ascii_graphic() && !matches!(byte, b'"' | b',' | b';' | b'\\')
}

fn invalid_line(number: u64, reason: &str) -> Error {
    let message =
        format!("line {number}: {reason}; write a name without spaces, and a token of 16 or more characters");
    Error::new(ErrorKind::Config, "any", "tokens", message)
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tokens({})", self.callers.len())
    }
}

impl Caller {
    /// The caller of a service without tokens: it has no name, and all roles.
    pub(super) fn anyone() -> Self {
        Self {
            name: "".into(),
            roles: ALL_ROLES,
        }
    }

    /// Whether the token has this role.
    #[must_use]
    pub const fn may(&self, role: Role) -> bool {
        self.roles & role.bit() != 0
    }
}

impl Role {
    const fn bit(self) -> u8 {
        1 << self as u8
    }

    /// Its name in a file of tokens.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Operate => "operate",
        }
    }
}

/// Parses the name of a role, in upper or lower case.
impl FromStr for Role {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        match &*text.to_ascii_lowercase() {
            "read" => Ok(Self::Read),
            "write" | "send" => Ok(Self::Write),
            "operate" => Ok(Self::Operate),
            _ => {
                let message = format!(
                    "{} is not one of the roles read, write and operate",
                    crate::quote(text)
                );
                Err(Error::new(ErrorKind::Config, "any", "role", message))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_has_its_roles_or_all() {
        let text = "\u{feff}ann 0123456789abcdef Read SEND\r\nben 0123456789abcdeg # all\r\n";
        let tokens = Tokens::parse(text).unwrap();

        let roles = |token| {
            let caller = tokens.of(token).unwrap();
            [Role::Read, Role::Write, Role::Operate].map(|role| caller.may(role))
        };

        assert_eq!(roles("0123456789abcdef"), [true, true, false]);
        assert_eq!(roles("0123456789abcdeg"), [true; 3]);
        assert!(tokens.of("0123456789abcde").is_none());
    }

    #[test]
    fn an_error_names_the_line_and_the_cause_but_never_the_token() {
        for (line, cause) in [
            ("ann 0123456789abcdef root", "roles read, write and operate"),
            ("Ann Smith 0123456789abcdef", "a name without spaces"),
            ("ann 0123456789abcdef 0123456789abcdeg", "roles"),
            ("0123456789abcdef", "not two words"),
        ] {
            let error = Tokens::parse(line).unwrap_err().to_string();
            assert!(
                error.contains("line 1") && error.contains(cause) && !error.contains("0123"),
                "{error}"
            );
        }
    }
}
