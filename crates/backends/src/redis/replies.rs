//! Selects what the caller expects among the replies to a pipeline, or among the fields of one reply.

use redis::Value;

use super::{error::Failure, resp::Reply};

/// The last of some replies.
pub(super) fn last_value(mut replies: Vec<Reply>) -> Value {
    replies.pop().map_or(Value::Nil, Reply::into_value)
}

/// Drops the first `offset` replies, which the driver does not expect: in a transaction, those to `MULTI` and
/// to the queued commands. If the transaction was aborted, returns the reason, which is among them.
pub(super) fn expected_replies(mut replies: Vec<Value>, offset: usize) -> Result<Vec<Value>, Failure> {
    let is_transaction = offset > 0;
    if is_transaction && matches!(replies.last(), Some(Value::ServerError(_))) {
        for reply in replies {
            if let Value::ServerError(error) = reply {
                return Err(Failure::from_server(&error.into()));
            }
        }
        return Err(Failure::broken());
    }

    replies.drain(..offset.min(replies.len()));
    Ok(replies)
}

/// The text of `name` in a list of names and values.
pub(super) fn field<'a>(reply: &'a Value, name: &str) -> Option<&'a str> {
    let Value::Array(items) = reply else { return None };
    items.as_chunks::<2>().0.iter().find_map(|pair| match pair {
        [Value::BulkString(key), Value::BulkString(value)] if key == name.as_bytes() => {
            str::from_utf8(value).ok()
        }
        _ => None,
    })
}
