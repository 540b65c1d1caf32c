//! The position of a subscription, from which another one can continue.

use std::{collections::BTreeMap, fmt, str::FromStr, sync::Arc};

use backends::{Error, ErrorKind, Result};

/// The point up to which a subscription has acknowledged messages. Use it to resume from there later.
///
/// A position holds one offset per log. On Kafka, a log is a partition, such as `orders/0`. To store a position,
/// convert it to and from a string with `Display` and `FromStr`.
///
/// ```
/// use pubsub::{Options, Position, Start};
///
/// # fn main() -> pubsub::Result<()> {
/// let saved: Position = "orders/0=7,orders/1=12".parse()?;
/// let options = Options::new().start(Start::After(saved));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position(BTreeMap<Arc<str>, u64>);

impl Position {
    /// Iterates over the logs (partitions, on Kafka), yielding each one's name and the offset of its first
    /// unacknowledged message.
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
        for (index, (log, offset)) in self.iter().enumerate() {
            let separator = if index == 0 { "" } else { "," };
            write!(f, "{separator}{log}={offset}")?;
        }
        Ok(())
    }
}

impl FromStr for Position {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let mut offsets = BTreeMap::new();
        for entry in text.split(',').filter(|entry| !entry.is_empty()) {
            let Some((log, offset)) = parse_entry(entry) else {
                let reason = "a position must be a comma-separated list of log=offset pairs";
                return Err(Error::new(ErrorKind::Invalid, "pubsub", "parse", reason));
            };
            offsets.insert(log, offset);
        }

        Ok(Self(offsets))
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
