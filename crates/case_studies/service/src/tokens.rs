use std::{collections::HashMap, fmt, str::FromStr, sync::Arc};

use backends::{Error, ErrorKind, Result};

/// The secret tokens of a service, each with the name and the roles of its owner.
#[derive(Clone, Default)]
pub struct Tokens(Arc<HashMap<Box<str>, Caller>>);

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
    /// `Config` with the number of the invalid line, and never with its token.
    pub fn parse(text: &str) -> Result<Self> {
        let mut tokens = HashMap::new();
        for (number, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
            let wrong = |why: &str| {
                let message = format!(
                    "line {}: {why}; write a name and a token of 16 or more",
                    number + 1
                );
                Error::new(ErrorKind::Config, "any", "tokens", message)
            };

            let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
            let (name, token) = match (words.next(), words.next()) {
                (None, _) => continue,
                (Some(name), Some(token)) => (name, token),
                _ => return Err(wrong("not two words")),
            };

            let mut roles = 0;
            for role in words {
                let role = role.parse::<Role>().map_err(|error| wrong(&error.to_string()))?;
                roles |= role.bit();
            }

            // The characters that a cookie may contain.
            let is_fit = |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b',' | b';' | b'\\');
            if token.len() < 16 || !token.bytes().all(is_fit) {
                return Err(wrong(
                    "the token is too short, or has characters that a cookie cannot have",
                ));
            }

            let caller = Caller {
                name: name.into(),
                roles: if roles == 0 { u8::MAX } else { roles },
            };

            if tokens.insert(token.into(), caller).is_some() {
                return Err(wrong("the token is listed twice"));
            }
        }

        if tokens.is_empty() {
            return Err(Error::new(
                ErrorKind::Config,
                "any",
                "tokens",
                "there is no owner",
            ));
        }

        Ok(Self(Arc::new(tokens)))
    }

    /// Whether there are no tokens, so that anyone who can reach the service may do everything.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.0.is_empty()
    }

    /// The owner of a token. The table is seeded at random, so the time of a look-up reveals nothing about
    /// other tokens.
    #[must_use]
    pub fn of(&self, token: &str) -> Option<&Caller> {
        self.0.get(token)
    }
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tokens({})", self.0.len())
    }
}

impl Caller {
    /// The caller of a service without tokens: it has no name, and all roles.
    pub(super) fn anyone() -> Self {
        Self {
            name: "".into(),
            roles: u8::MAX,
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

/// In any case of letters.
impl FromStr for Role {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        match &*text.to_ascii_lowercase() {
            "read" => Ok(Self::Read),
            "write" | "send" => Ok(Self::Write),
            "operate" => Ok(Self::Operate),
            _ => {
                let why = format!("{text:?} is not one of the roles read, write and operate");
                Err(Error::new(ErrorKind::Config, "any", "role", why))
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

        let error = Tokens::parse("ann 0123456789abcdef root")
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("line 1") && error.contains("\"root\"") && !error.contains("0123"),
            "{error}"
        );
    }
}
