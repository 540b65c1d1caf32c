//! The position of a subscription, from which another one can continue.

use std::{collections::BTreeMap, fmt, str::FromStr, sync::Arc};

use backends::{Error, ErrorKind, Result};

/// How far a subscription has acknowledged the logs of a backend that stores messages. On Kafka, a log is a
/// partition, such as `orders/0`. `Display` and `FromStr` convert it to and from text for storage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position(BTreeMap<Arc<str>, u64>);

impl Position {
    /// Iterates over the logs, each with the offset of its first unacknowledged message.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(log, &offset)| (&**log, offset))
    }
}

impl<S: Into<Arc<str>>> FromIterator<(S, u64)> for Position {
    fn from_iter<I: IntoIterator<Item = (S, u64)>>(offsets: I) -> Self {
        Self(
            offsets
                .into_iter()
                .map(|(log, offset)| (log.into(), offset))
                .collect(),
        )
    }
}

/// The format is `log=offset,log=offset`.
impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.iter().enumerate().try_for_each(|(i, (log, offset))| {
            let comma = if i == 0 { "" } else { "," };
            write!(f, "{comma}{log}={offset}")
        })
    }
}

impl FromStr for Position {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let offsets = text.split(',').filter(|part| !part.is_empty()).map(parse_entry);
        offsets.collect::<Option<_>>().map(Self).ok_or_else(|| {
            Error::new(
                ErrorKind::Invalid,
                "pubsub",
                "parse",
                "a position is a list of log=offset",
            )
        })
    }
}

/// Parses one `log=offset`.
fn parse_entry(text: &str) -> Option<(Arc<str>, u64)> {
    let (log, offset) = text.rsplit_once('=')?;
    Some((Arc::from(log), offset.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_survives_as_text() {
        let position: Position = [("orders/0", 7), ("orders/1", 0)].into_iter().collect();
        assert_eq!(position.to_string().parse::<Position>().unwrap(), position);
        assert_eq!("".parse::<Position>().unwrap(), Position::default());
        assert!("orders".parse::<Position>().is_err() && "orders=x".parse::<Position>().is_err());
    }
}
